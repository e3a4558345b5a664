//! Detects a user that would have more permissions in the promoted standby than on the primary.
//! `promote` and `switch` warn about it before and after the promotion.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_replica::standby::Auth as _;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::elevated_user::ElevatedUser;

/// Finds the elevated user before a promotion, using the ledger of the running stream.
pub(crate) async fn elevated_user(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<Option<ElevatedUser>, Fatal> {
    let config = &clusters.standby;
    let checkpoint = &assessment.checkpoint;
    let has_users = checkpoint.is_consistent() && !checkpoint.scope.mode.is_shared();
    if config.access != StandbyLogin::Certificate || assessment.promotion.is_some() || !has_users {
        return Ok(None);
    }
    let mut standby = clusters.standby().await?;
    if !standby.is_auth_enabled().await? {
        return Ok(None);
    }
    let ledger = clusters.ledger();
    let recorded = ledger.read(&mut standby, &clusters.stream).await?;
    let primary = recorded.state.auth();
    Ok(ElevatedUser::find(primary, &config.user, config.access))
}
