//! The check that replaces a freeze when only some keys move: their clients are stopped, and the
//! primary keeps serving the other keys.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_command::old_primary::moved_keys::MovedKeys;
use etcd_syncer_command::stream::wait_for_stream::request_poll;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_replica::standby::{EtcdStandby, Leases as _, lock_lease_id};
use etcd_syncer_replica::{LedgerParts, state_at};

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;

/// Fails if the primary has a write to the stream's keys that the standby lacks.
pub(crate) async fn check_before_move(
    clusters: &Clusters,
    assessment: &Assessment,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    let stream = &clusters.stream;
    if assessment.promotion.is_some() {
        let last = &assessment.checkpoint;
        let state = state_at(standby, stream, last, LedgerParts::Everything).await?;
        return check_after_fence(clusters, &state, last, assessment.is_open()).await;
    }
    let recorded = clusters.recorded(standby).await?;
    let hint = "stop the clients of these keys, wait until the stream is in sync, and run this \
                command again";
    let unchanged = require_unchanged(clusters, &recorded.state, &recorded.checkpoint).await;
    unchanged.map_err(|error| error.with_hint(hint))?;
    require_current_users(standby, stream).await
}

/// Users and leases change without a revision, so only a running instance has their last changes.
async fn require_current_users(standby: &mut EtcdStandby, stream: &str) -> Result<(), Fatal> {
    let mut problem = request_poll(standby, stream).await?;
    if !standby.is_granted(lock_lease_id(stream)).await? {
        problem = Some(message![
            "no instance replicates this stream, so the standby's users may be outdated",
            hint = "start etcd-syncer, and run this command again"
        ]);
    }
    problem.map_or(Ok(()), |problem| Err(Fatal::new(Cause::Failed, problem)))
}

/// The same check once replication has ended at `last`.
pub(crate) async fn check_after_fence(
    clusters: &Clusters,
    state: &PrimaryState,
    last: &Checkpoint,
    is_open: bool,
) -> Result<(), Fatal> {
    let hint = if is_open {
        message!["stop the client that has written it, and repeat its write in the new cluster"]
    } else {
        message!["roll back with ", Command::syncer("promote --abort")]
    };
    require_unchanged(clusters, state, last).await.map_err(|error| error.with_hint(hint))
}

async fn require_unchanged(
    clusters: &Clusters,
    state: &PrimaryState,
    last: &Checkpoint,
) -> Result<(), Fatal> {
    let moved = MovedKeys::of(state, &last.checked_scope()?, last.revision);
    let primary = clusters.connect_primary().await?;
    match moved.find_change(&primary).await.map_err(|failure| primary.fatal("read", &failure))? {
        None => Ok(()),
        Some(change) => {
            Err(fatal![Cause::Failed, "the standby lacks a change of the primary: ", change]
                .with_id("keys-still-written"))
        }
    }
}
