//! Checks that the stream's login may compact the standby.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_replica::standby::{EtcdStandby, Standby as _};

/// Newer etcd versions allow only role root to compact. A promotion compacts after it has fenced
/// the stream, so the permission is checked in advance.
pub async fn check_may_compact(standby: &mut EtcdStandby) -> Result<(), Fatal> {
    // This compacts nothing: etcd rejects a future revision even for a user with permission.
    match standby.compact(i64::MAX).await {
        Err(failure) if failure.is_permission_denied() => Err(fatal![
            Cause::StandbyRefuses,
            "a promotion compacts the standby, and the standby denies that: ",
            failure
        ]),
        Ok(()) | Err(_) => Ok(()),
    }
}
