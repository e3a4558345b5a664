//! Microsoft's emulator of Azure Blob Storage on the loopback address, with one container.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::hmac;

use super::certificates::{Authority, CertificateSpec};
use super::command_output::Capture as _;
use super::poll::{PATIENCE, eventually};
use super::ports::free_port;
use super::process::Process;
use super::test_dir::TestDir;
use crate::tools;

const ACCOUNT: &str = "tester";
pub const AZURE_KEY: &str = "c2VjcmV0LW9mLXRoZS10ZXN0LWNvbnRhaW5lcg==";

pub struct Azurite {
    process: Process,
    server: Server,
}

struct Server {
    port: u16,
    /// Azurite accepts OAuth tokens only with TLS.
    has_tls: bool,
    directory: TestDir,
}

impl Azurite {
    pub async fn start() -> Result<Self> {
        Self::start_with(false).await
    }

    /// Also accepts OAuth tokens, of which it checks everything but the signature.
    pub async fn start_with_tls() -> Result<Self> {
        Self::start_with(true).await
    }

    async fn start_with(has_tls: bool) -> Result<Self> {
        let server = Server { port: free_port()?, has_tls, directory: TestDir::new("azurite")? };
        let authority = Authority::new("azurite-ca")?;
        authority.write(&server.path("ca.crt"))?;
        let certificate = CertificateSpec::new("azurite", &["127.0.0.1"]);
        authority.issue(&certificate, server.directory.path(), "server")?;
        let azurite = Self { process: server.serve().await?, server };
        azurite.set_credentials(&format!("AZURE_STORAGE_ACCOUNT_KEY={AZURE_KEY}"))?;
        azurite.put("?restype=container", &[]).await?;
        Ok(azurite)
    }

    /// Unlike a real store, Azurite loses its last uploads if it is killed.
    pub async fn stop(&mut self) -> Result<()> {
        self.process.terminate(PATIENCE).await.map(drop)
    }

    pub async fn restart(&mut self) -> Result<()> {
        self.process = self.server.serve().await?;
        Ok(())
    }

    pub fn endpoint(&self) -> String {
        self.server.endpoint()
    }

    /// Replaces the content of the URL's credentials file.
    pub fn set_credentials(&self, lines: &str) -> Result<()> {
        Ok(std::fs::write(self.server.path("credentials"), lines)?)
    }

    /// The value of `--archive`.
    pub fn url_via(&self, endpoint: &str) -> String {
        format!(
            "az://bucket/etcd?account={ACCOUNT}&endpoint={endpoint}/{ACCOUNT}&ca-file={}\
             &credentials-file={}",
            self.server.path("ca.crt").display(),
            self.server.path("credentials").display()
        )
    }

    /// A shared access signature for the whole account.
    pub fn sas_token(&self) -> Result<String> {
        let permissions = "rwdlac";
        let expiry = "2099-01-01T00:00:00Z";
        let version = "2019-12-12";
        let signed = format!("{ACCOUNT}\n{permissions}\nb\nsco\n\n{expiry}\n\n\n{version}\n");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64_STANDARD.decode(AZURE_KEY)?);
        let signature = BASE64_STANDARD.encode(hmac::sign(&key, signed.as_bytes()));
        let signature = signature.replace('+', "%2B").replace('=', "%3D");
        Ok(format!("sv={version}&ss=b&srt=sco&sp={permissions}&se={expiry}&sig={signature}"))
    }

    /// Moves an object, whose name is relative to the URL, to a tier such as Hot or Archive.
    pub async fn set_tier(&self, name: &str, tier: &str) -> Result<()> {
        let header = format!("x-ms-access-tier: {tier}");
        self.put(&format!("/etcd/{name}?comp=tier"), &["--header", &header]).await
    }

    async fn put(&self, resource: &str, args: &[&str]) -> Result<()> {
        let endpoint = self.endpoint();
        let url = format!("{endpoint}/{ACCOUNT}/bucket{resource}&{}", self.sas_token()?);
        let mut curl = self.server.curl();
        curl.args(["--fail-with-body", "--request", "PUT", &url]);
        curl.args(args).capture().await?.assert_success()
    }
}

impl Server {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn endpoint(&self) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{}", self.port)
    }

    fn curl(&self) -> tokio::process::Command {
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--cacert"]);
        curl.arg(self.path("ca.crt"));
        curl
    }

    async fn serve(&self) -> Result<Process> {
        tools::require(&["curl"])?;
        let mut azurite = Command::new(tools::run_script("tests/tools/azure/install.sh", &[])?);
        azurite
            .args(["--blobHost", "127.0.0.1", "--blobPort", &self.port.to_string()])
            .args(["--disableTelemetry", "--silent"])
            .env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{AZURE_KEY}"))
            .current_dir(self.directory.path());
        if self.has_tls {
            azurite.args(["--oauth", "basic", "--cert", "server.crt", "--key", "server.key"]);
        }
        let process = Process::spawn("Azurite", azurite, &self.path("log"))?;
        eventually("Azurite is ready", PATIENCE, async || {
            let output = self.curl().arg(self.endpoint()).capture().await?;
            ensure!(output.is_success(), "{}", process.log_excerpt());
            Ok(())
        })
        .await?;
        Ok(process)
    }
}
