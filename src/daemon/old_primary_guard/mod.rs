//! Guards the old primary after a promotion has ended replication. The daemon does this because it
//! outlives the promoting command. The submodules freeze the old primary again, and renew the
//! leases of clients that stayed there. IO.
//!
//! ```text
//! replication ends --> promoting --> promoted: guard the old primary
//!        ^                 |                         |
//!        +---- aborted ----+-------------------------+ a standby again
//! ```
//!
//! The promotion stores the guard policy in a key of the new primary; `rejoin` and `remove` end it
//! there. A restarted or second instance therefore behaves the same.

mod check_login;
mod duties;
mod examine;
mod leases_while_unreachable;
mod moved_keys_monitor;
mod protect_auth;
mod refreeze;
mod rejected_writes;
mod renew_leases;
mod replaced_site;
mod start_and_end;

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_config::{ClusterConfig, UncheckedAuth};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_status::PromotionPage;
use tokio::sync::watch;

use self::duties::GuardDuties;

pub(super) use self::start_and_end::Next;

/// The state that the guard's tasks share.
struct GuardContext<'a> {
    new_primary: ClusterConfig,
    new_id: ClusterId,
    /// The old primary's last replicated state.
    last: &'a Checkpoint,
    stream: &'a str,
    default_policy: GuardPolicy,
    unchecked_auth: UncheckedAuth,
    page: &'a watch::Sender<PromotionPage>,
    duties: watch::Sender<GuardDuties>,
}

impl GuardContext<'_> {
    fn new_cluster(&self) -> Cluster {
        self.new_primary.cluster(Role::STANDBY, Duration::ZERO)
    }
}
