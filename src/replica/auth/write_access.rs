//! Grants or withholds the write permissions of a cluster that no stream writes: a fenced standby,
//! or an old primary.

use etcd_syncer_model::pipeline::plan::auth::{AuthCall, Store, WriteAccess};

use crate::standby::{Auth, Failure, read_roles};

const ROUNDS_MAX: usize = 5;

/// The calls that the cluster's roles still need for `access`.
pub async fn access_changes<S: Auth>(
    cluster: &mut S,
    access: WriteAccess,
) -> Result<Vec<AuthCall>, Failure> {
    Ok(access.plan(&Store { roles: read_roles(cluster).await?, ..Store::default() }))
}

/// Changes the roles until a reading finds nothing left to change, because an instance that was
/// just fenced may still have been withholding them. True if any role was changed.
pub async fn set_write_access<S: Auth>(
    cluster: &mut S,
    access: WriteAccess,
) -> Result<bool, Failure> {
    for round in 0..ROUNDS_MAX {
        let calls = access_changes(cluster, access).await?;
        if calls.is_empty() {
            return Ok(round > 0);
        }
        for calls in calls.chunk_by(AuthCall::can_run_with) {
            cluster.change_auth(calls).await.into_iter().collect::<Result<(), _>>()?;
        }
    }
    Err(Failure::NotApplied("another client keeps changing the roles".into()))
}
