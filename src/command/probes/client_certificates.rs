//! Refuses a standby that admits anyone, if only client certificates protect its primary, as under
//! Kubernetes. `attach` and `run` both check this.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Cluster, Role};

/// A cluster that does not respond is left to the caller's other checks. With auth in the primary,
/// the replica protects the standby.
pub async fn check(primary: &ClusterConfig, standby: &ClusterConfig) -> Result<(), Fatal> {
    if !primary.session.tls().is_some_and(|tls| tls.has_certificate()) {
        return Ok(());
    }
    let standby = standby.cluster(Role::STANDBY, Duration::ZERO);
    if standby.find_reachable_endpoint().await.is_err() || !admits_anyone(&standby).await? {
        return Ok(());
    }
    let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
    let needs_nothing = primary.find_reachable_endpoint().await.is_err()
        || admits_anyone(&primary).await?
        || primary.is_auth_enabled().await != Ok(false);
    if needs_nothing {
        return Ok(());
    }
    Err(fatal![
        Cause::StandbyRefuses,
        "the primary admits only clients with a certificate, but the standby is open to anyone",
        hint = "start the standby's members with TLS and --client-cert-auth, or enable auth there"
    ]
    .with_id("standby-without-client-certificates"))
}

/// True if a client without a certificate and without a login can read.
async fn admits_anyone(cluster: &Cluster) -> Result<bool, Fatal> {
    let tls = cluster.session().tls().map(|tls| tls.without_certificate()).transpose();
    let tls = tls.map_err(|error| Fatal::new(Cause::Failed, error))?;
    let stranger = cluster.member(cluster.endpoint());
    let stranger = stranger.with_session(cluster.session().without_login().with_tls(tls));
    Ok(stranger.read(b"-").await.is_ok())
}
