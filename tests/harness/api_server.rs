//! Runs a real Kubernetes API server, and sends it requests directly or through kubectl.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::certificates::{Authority, CertificateSpec};
use super::command_output::Capture as _;
use super::go_client::install;
use super::poll::{Fatal, eventually};
use super::ports::free_port;
use super::process::Process;

const READY_WITHIN: Duration = Duration::from_secs(120);
const TOKEN: &str = "of-an-administrator";

#[derive(Debug)]
pub struct ApiServer {
    // Field order is drop order: the process must exit before its directory is deleted.
    process: Process,
    directory: tempfile::TempDir,
    binaries: PathBuf,
    port: u16,
    etcd: Vec<String>,
    client: reqwest::Client,
}

impl ApiServer {
    /// The directory with the Kubernetes binaries. Unless `ETCD_SYNCER_TEST_KUBERNETES` is set, the
    /// first call builds them.
    pub async fn binaries() -> Result<PathBuf> {
        if let Some(directory) = std::env::var_os("ETCD_SYNCER_TEST_KUBERNETES") {
            return Ok(directory.into());
        }
        install("tests/kubernetes/install.sh").await
    }

    /// Starts an API server with these etcd flags, and waits until it is ready.
    pub async fn start(etcd: Vec<String>) -> Result<Self> {
        Self::start_from(Self::binaries().await?, etcd).await
    }

    /// Like `start`, with the binaries in this directory.
    pub async fn start_from(binaries: PathBuf, etcd: Vec<String>) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let authority = Authority::new("CA of Kubernetes")?;
        authority.write(&directory.path().join("ca.crt"))?;
        let spec = CertificateSpec::new("kube-apiserver", &["127.0.0.1"]);
        authority.issue(&spec, directory.path(), "api")?;
        let user = format!("{TOKEN},admin,admin,system:masters\n");
        std::fs::write(directory.path().join("tokens"), user)?;
        let port = free_port()?;
        etcd_syncer_net::tls::install_default_provider();
        let ca = reqwest::Certificate::from_pem(&std::fs::read(directory.path().join("ca.crt"))?)?;
        let mut server = Self {
            process: run(&binaries, directory.path(), port, &etcd)?,
            directory,
            binaries,
            port,
            etcd,
            client: reqwest::Client::builder().no_proxy().tls_certs_only([ca]).build()?,
        };
        server.wait_ready().await?;
        Ok(server)
    }

    pub fn kill(&mut self) -> Result<()> {
        self.process.kill().map(drop)
    }

    /// Restarts the killed API server at the same address.
    pub async fn restart(&mut self) -> Result<()> {
        self.process = run(&self.binaries, self.directory.path(), self.port, &self.etcd)?;
        self.wait_ready().await
    }

    async fn wait_ready(&mut self) -> Result<()> {
        let ready = eventually("the API server is ready", READY_WITHIN, async || {
            if let Some(status) = self.process.exit_status()? {
                return Err(Fatal::because(&anyhow::anyhow!(
                    "the API server exited with {status}"
                )));
            }
            self.send(Method::GET, "/readyz", &Value::Null).await?.map(drop).context("no /readyz")
        });
        let ready = ready.await;
        ready.with_context(|| format!("the API server's log:\n{}", self.process.log_excerpt()))
    }

    /// The flags with which a client connects and authenticates.
    pub fn access(&self, ca_flag: &str) -> Vec<String> {
        vec![
            format!("--server=https://127.0.0.1:{}", self.port),
            format!("--token={TOKEN}"),
            format!("{ca_flag}={}", self.directory.path().join("ca.crt").display()),
        ]
    }

    /// Writes the same credentials as `access` to a kubeconfig file.
    pub fn kubeconfig(&self) -> Result<PathBuf> {
        let server = format!("https://127.0.0.1:{}", self.port);
        let cluster = serde_json::json!({"server": server, "certificate-authority": "ca.crt"});
        let config = serde_json::json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": {"token": TOKEN}}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "x",
        });
        let file = self.directory.path().join("kubeconfig");
        std::fs::write(&file, config.to_string())?;
        Ok(file)
    }

    /// The curl arguments that POST this object. curl uses much less CPU than kubectl.
    pub fn curl_args(&self, path: &str, object: &str) -> Vec<String> {
        let ca = self.directory.path().join("ca.crt").display().to_string();
        let token = format!("Authorization: Bearer {TOKEN}");
        let url = format!("https://127.0.0.1:{}{path}", self.port);
        let args = ["--fail", "--cacert", &ca, "-H", &token, "--json", object, &url];
        args.map(str::to_owned).to_vec()
    }

    /// `None` if the object does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Value>> {
        let body = self.send(Method::GET, path, &Value::Null).await?;
        Ok(body.map(|body| serde_json::from_str(&body)).transpose()?)
    }

    pub async fn list(&self, path: &str) -> Result<Vec<Value>> {
        let mut list = self.get(path).await?.with_context(|| format!("{path} is not served"))?;
        Ok(serde_json::from_value(list["items"].take())?)
    }

    pub async fn create(&self, path: &str, object: &Value) -> Result<()> {
        self.send(Method::POST, path, object).await?.map(drop).context("no such collection")
    }

    /// Sends a merge patch. An object that is gone counts as patched.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        self.send(Method::PATCH, path, patch).await.map(drop)
    }

    /// Does not wait for finalizers. An object that is gone counts as deleted.
    pub async fn delete(&self, path: &str, options: &Value) -> Result<()> {
        self.send(Method::DELETE, path, options).await.map(drop)
    }

    /// Returns `None` for the status 404.
    async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Option<String>> {
        let url = format!("https://127.0.0.1:{}{path}", self.port);
        let mut request = self.client.request(method.clone(), url).bearer_auth(TOKEN);
        if !body.is_null() {
            let kind = if method == Method::PATCH { "merge-patch+json" } else { "json" };
            request = request.header("Content-Type", format!("application/{kind}"));
            request = request.body(body.to_string());
        }
        let response = request.send().await?;
        let status = response.status();
        let text = response.text().await?;
        if status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        ensure!(status.is_success(), "{method} {path}: {status}: {text}");
        Ok(Some(text))
    }

    /// Runs kubectl, which must succeed, and returns its stdout.
    pub async fn kubectl(&self, args: &[&str]) -> Result<String> {
        tokio::process::Command::new(self.binaries.join("kubectl"))
            .args(self.access("--certificate-authority"))
            .args(args)
            .env("HOME", self.directory.path())
            .env_remove("KUBECONFIG")
            .kill_on_drop(true)
            .capture()
            .await?
            .into_stdout()
    }
}

fn run(binaries: &Path, directory: &Path, port: u16, etcd: &[String]) -> Result<Process> {
    let file = |name: &str| directory.join(name).display().to_string();
    let key = file("api.key");
    let mut command = std::process::Command::new(binaries.join("kube-apiserver"));
    command.args([
        "--bind-address=127.0.0.1".to_owned(),
        format!("--secure-port={port}"),
        // The API server rejects a loopback address here. Nothing connects to this address.
        "--advertise-address=192.0.2.1".to_owned(),
        "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
        format!("--tls-cert-file={}", file("api.crt")),
        format!("--tls-private-key-file={key}"),
        "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
        format!("--service-account-key-file={}", file("api.crt")),
        format!("--service-account-signing-key-file={key}"),
        format!("--token-auth-file={}", file("tokens")),
        // No controller manager runs to create the service accounts that pods need.
        "--disable-admission-plugins=ServiceAccount".to_owned(),
        // Store JSON, so that tests can parse the values in etcd.
        "--storage-media-type=application/json".to_owned(),
    ]);
    command.args(etcd);
    Process::spawn("kube-apiserver", command, &directory.join("log"))
}
