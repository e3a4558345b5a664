//! The credentials and the tiers of Azure, as far as its emulator has them.

use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use axum::extract::State;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    AZURE_KEY, Archive, Azurite, Cluster, PATIENCE, STREAM, Version, eventually, flush_archive,
    free_port,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

const TENANT: &str = "00000000-0000-0000-0000-000000000000";

/// Stands in for Microsoft Entra ID, which has no emulator.
struct TokenService {
    url: String,
    /// The bodies of the requests.
    requests: Arc<Mutex<Vec<String>>>,
    _task: AbortOnDropHandle<std::io::Result<()>>,
}

impl TokenService {
    async fn start() -> Result<Self> {
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let issue = async |State(requests): State<Arc<Mutex<Vec<String>>>>, body: String| {
            requests.lock().unwrap().push(body);
            axum::Json(json!({"access_token": token(), "expires_in": 3600}))
        };
        let path = format!("/{TENANT}/oauth2/v2.0/token");
        let router = axum::Router::new()
            .route(&path, axum::routing::post(issue))
            .with_state(Arc::clone(&requests));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        Ok(Self {
            url: format!("http://{}", listener.local_addr()?),
            requests,
            _task: AbortOnDropHandle::new(tokio::spawn(
                axum::serve(listener, router).into_future(),
            )),
        })
    }

    fn has_received(&self, text: &str) -> bool {
        let requests = self.requests.lock().unwrap();
        requests.iter().any(|body| body.contains(text))
    }
}

fn token() -> String {
    let now = Timestamp::now().0 / 1000;
    let claims = json!({
        "aud": "https://storage.azure.com", "iss": format!("https://sts.windows.net/{TENANT}/"),
        "iat": now - 60, "nbf": now - 60, "exp": now + 3600,
    });
    let parts = [json!({"alg": "RS256", "typ": "JWT"}), claims, json!("unsigned")];
    parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_instance_changes_between_all_kinds_of_credentials() -> Result<()> {
    let azurite = Azurite::start_with_tls().await?;
    let tokens = TokenService::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::at(azurite.url_via(&azurite.endpoint()))?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;

    azurite.set_credentials("AZURE_STORAGE_ACCOUNT_KEY=cmV2b2tlZA==")?;
    primary.client().await?.put("key", "value", None).await?;
    let logged = syncer.wait_logged("archive-unavailable").await?;
    assert_contains_all(&logged, &["Authentication"])?;

    let assertion = archive.path("federated-token");
    std::fs::write(&assertion, "token-of-the-pod")?;
    let application = format!(
        "AZURE_CLIENT_ID=client\nAZURE_TENANT_ID={TENANT}\nAZURE_AUTHORITY_HOST={}",
        tokens.url
    );
    let sas_token = azurite.sas_token()?;
    for credentials in [
        format!("AZURE_STORAGE_SAS_TOKEN={sas_token}"),
        format!("{application}\nAZURE_FEDERATED_TOKEN_FILE={}", assertion.display()),
        format!("{application}\nAZURE_CLIENT_SECRET=secret-of-the-client"),
    ] {
        azurite.set_credentials(&credentials)?;
        flush_archive(&mut syncer, &primary).await?;
        archive.text(&["archive", "--verify"]).await?;
    }
    ensure!(tokens.has_received("client_assertion=token-of-the-pod"));
    ensure!(tokens.has_received("client_secret=secret-of-the-client"));
    let expired = sas_token.replace("se=2099", "se=2020");
    azurite.set_credentials(&format!("AZURE_STORAGE_SAS_TOKEN={expired}"))?;
    let refusal = archive.run(&["archive"]).await?.stderr;
    assert_contains_all(&refusal, &["renew the credentials", "expired at 2020-01-01"])?;
    let log = syncer.log()?;
    let signature = sas_token.split_once("sig=").context("no signature")?.1;
    for secret in [AZURE_KEY, signature, "token-of-the-pod", "secret-of-the-client"] {
        ensure!(!log.contains(secret), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_expire_and_an_archived_base_is_cold() -> Result<()> {
    let azurite = Azurite::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::at(azurite.url_via(&azurite.endpoint()))?.encrypted()?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let own_url = format!("--advertise-peer-url=http://127.0.0.1:{}", free_port()?);
    let attach = ["attach", "--dry-run", "--json", "--data-dir=data"];
    let checks = archive.text(&[&attach[..], &[&endpoints, &own_url]].concat()).await?;
    ensure!(checks.contains("is writable") && !checks.contains("never expire"), "{checks}");

    let options = ["--archive-retention=10s", "--archive-keep=monthly=1"];
    let mut syncer = archive.attach(&primary, None, &options).await?;
    let mut client = primary.client().await?;
    let point = eventually("the first base has expired", PATIENCE, async || {
        client.put("clock", "", None).await?;
        let point = archive.json(&["archive"]).await?["points"][0].clone();
        ensure!(point != Value::Null);
        Ok(point)
    })
    .await?;
    let stored = syncer.wait_logged("long-term-base-stored").await?;
    ensure!(!syncer.has_logged("archive-expiry-failed")?);
    syncer.kill()?;

    let mut words = stored.split(['=', ' ', '"']);
    let name = words.find(|word| word.ends_with(".age")).context("no name")?;
    let name = format!("{STREAM}/v4/{name}");
    let until = format!("--until-time={}", point["time"].as_str().context("no time")?);
    let restore = ["restore", "restored.db", &until];
    azurite.set_tier(&name, "Archive").await?;
    archive.run(&restore).await?.assert_error(1, "archive-object-cold")?;
    azurite.set_tier(&name, "Hot").await?;
    archive.text(&restore).await.map(drop)
}
