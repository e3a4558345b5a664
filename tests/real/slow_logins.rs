//! Tests that logins do not pile up on a member that needs long for each password hash.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use etcd_syncer_harness::{Cluster, Link, PASSWORD, PATIENCE, Version};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{self, ClusterOptions, Role};
use futures_util::future::try_join_all;
use tokio::time::timeout;

const LOGINS: &str = "grpc_server_started_total{grpc_method=\"Authenticate\"";
const GIVE_UP_AFTER: Duration = Duration::from_millis(100);

async fn cluster_with_auth() -> Result<Cluster> {
    let cluster = Cluster::builder(Version::V3_6).start().await?;
    let mut client = cluster.client().await?;
    client.user_add("root", PASSWORD, None).await?;
    client.user_grant_role("root", "root").await?;
    client.auth_enable().await?;
    Ok(cluster)
}

/// The client logs in before its first request.
fn client_without_token(endpoint: &str) -> client::Cluster {
    let session = AuthSession::new(Some(Credentials {
        name: "root".to_owned(),
        password: Secret::new(PASSWORD),
    }));
    session.note_refused();
    let options = ClusterOptions {
        role: Role::STANDBY,
        endpoints: vec![endpoint.to_owned()],
        timeout: PATIENCE,
        retry_timeout: Duration::ZERO,
        needs_leader: true,
    };
    client::Cluster::new(options, session)
}

#[tokio::test]
async fn concurrent_and_retried_requests_share_one_login() -> Result<()> {
    let mut cluster = cluster_with_auth().await?;
    let first = client_without_token(&cluster.endpoints());
    let clients = Vec::from_iter((0..8).map(|_| first.another_connection()));
    let read_all = || try_join_all(clients.iter().map(|client| client.read_header_via_key(b"key")));
    cluster.pause(0)?;
    for _ in 0..3 {
        ensure!(timeout(GIVE_UP_AFTER, read_all()).await.is_err());
    }
    cluster.resume(0)?;
    read_all().await?;
    let logins = cluster.metric(0, LOGINS).await?;
    ensure!(logins == 1.0, "{logins} logins");
    Ok(())
}

#[tokio::test]
async fn a_hanging_login_does_not_delay_another_endpoint() -> Result<()> {
    let cluster = cluster_with_auth().await?;
    let link = Link::to(&cluster.endpoints()).await?;
    link.pause();
    let hanging = client_without_token(&link.url);
    let healthy = hanging.member(&cluster.endpoints());
    tokio::select! {
        biased;
        read = hanging.read_header_via_key(b"key") => bail!("the hanging login ended: {read:?}"),
        read = healthy.read_header_via_key(b"key") => read?,
    };
    Ok(())
}
