//! What `attach` and `rejoin` do in addition where the clusters' records decide the roles.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_model::pipeline::plan::auth::ROOT;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_replica::{Claimable, ClaimedPrimary, ReplicaStatus};
use etcd_syncer_roles::{Contents, End, Survey};
use tokio_util::sync::CancellationToken;

/// Either site can become the standby, whose login is not replicated. Only `attach` refuses root,
/// so that an operator who has lost the usual login can still move the clients and rejoin.
pub fn check_logins(config: &Config) -> Result<(), Fatal> {
    let clusters = config.primary.iter().chain(&config.standby);
    let site = clusters.filter(|cluster| cluster.user == ROOT).find_map(ClusterConfig::site);
    let Some(site) = site.filter(|_| config.replica.has_users()) else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        "the login for {site} is root, so root's password would not be replicated there",
        hint = "configure a separate user with role root for that site"
    ]
    .with_id("site-login-is-root"))
}

/// `None` if the configuration fixes the direction.
pub async fn check_roles(config: &Config) -> Result<Option<Survey>, Fatal> {
    let Some(standby) = config.standby_site() else {
        return Ok(None);
    };
    let survey =
        Surveyor::new(config.primary.as_ref(), standby, &config.replica.stream).read().await;
    survey.permit_attach()?;
    Ok(Some(survey))
}

/// Claims the site as the standby. An instance never does: an empty site may be the primary, which
/// has lost its data.
pub async fn mark_standby(config: &Config) -> Result<(), Fatal> {
    let Some((survey, standby)) = check_roles(config).await?.zip(config.standby_site()) else {
        return Ok(());
    };
    let Some(primary) = survey.state(End::Source).filter(|_| survey.target.reading.is_ok()) else {
        return survey.require(false, "claim the standby");
    };
    if survey.contents(End::Target) == Some(Contents::Checkpoint) {
        return Ok(());
    }
    let never = CancellationToken::new();
    let expected = ClaimedPrimary { cluster: primary.cluster, rules: Rules::newest() };
    let inspecting =
        Claimable::inspect(standby.open(), config.replica.clone(), expected, &never, |_| {});
    if let Some(claimable) = inspecting.await? {
        claimable.take(ReplicaStatus::default(), &never).await?;
    }
    Ok(())
}
