//! Watches the primary throughout a failover: a lost primary may only have been rebooting, and a
//! frozen one may be unfrozen.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::old_primary::primary_status::{Patience, PrimaryMembers};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_status::Writability;
use tokio_util::task::AbortOnDropHandle;

use super::refuse_live_primary::unverifiable;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;

const POLL_EVERY: Duration = Duration::from_millis(500);
/// Clients wait for the last query. A member that is slower is found by the queries before it.
const LAST_QUERY: Patience = Patience::Return(Duration::from_millis(500));

pub(crate) struct LostPrimary {
    members: Arc<PrimaryMembers>,
    standby: ClusterId,
    /// Finishes once the primary is writable.
    watching: AbortOnDropHandle<()>,
}

impl LostPrimary {
    /// `None` if the operator accepts a writable primary, and the report relies on no freeze.
    pub(crate) fn watch(clusters: &Clusters, assessment: &Assessment) -> Option<Self> {
        let accepts_writable = clusters.force || assessment.moves_stopped_keys;
        if accepts_writable && assessment.checkpoint.frozen.is_none() {
            return None;
        }
        let members = PrimaryMembers::new(clusters.primary.as_ref(), &assessment.primary);
        let members = Arc::new(members);
        let watching = tokio::spawn(until_writable(Arc::clone(&members), assessment.cluster));
        Some(Self {
            members,
            standby: assessment.cluster,
            watching: AbortOnDropHandle::new(watching),
        })
    }

    /// True if any query since the start has found the primary writable.
    pub(crate) fn has_returned(&self) -> bool {
        self.watching.is_finished()
    }

    /// Fails if the primary has returned. Sends no request.
    pub(crate) fn require_not_returned(&self) -> Result<(), Fatal> {
        if self.has_returned() { Err(returned()) } else { Ok(()) }
    }

    /// Queries the primary now. Fails if it is running and not proven unable to write, or if the
    /// freeze that `last` records is not proven to have lasted.
    pub(crate) async fn require_no_writes(&self, last: &Checkpoint) -> Result<(), Fatal> {
        let primary = self.members.poll(LAST_QUERY, self.standby).await;
        self.require_not_returned()?;
        match primary.writability() {
            Writability::Writable => return Err(returned()),
            Writability::UNVERIFIABLE => return Err(unverifiable(&primary)),
            Writability::Unable(_) | Writability::Unknown(_) => {}
        }
        let has_lasted =
            |by| primary.is_frozen_by(by) && primary.revision() <= Some(last.revision.0);
        if last.frozen.is_none_or(has_lasted) {
            return Ok(());
        }
        Err(fatal![
            Cause::Failed,
            "the standby was not opened, because the primary is no longer proven to be frozen at \
             the last replicated write",
            hint = "run this command again"
        ]
        .with_id("primary-unfrozen"))
    }
}

/// Runs `work`, and abandons it with `None` if it is slow and the primary has returned.
pub(crate) async fn unless_returned<T>(
    primary: Option<&LostPrimary>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(POLL_EVERY, &mut work).await {
            Ok(done) => return Some(done),
            Err(_) if primary.is_some_and(LostPrimary::has_returned) => return None,
            Err(_) => {}
        }
    }
}

async fn until_writable(members: Arc<PrimaryMembers>, standby: ClusterId) {
    while members.poll(Patience::POLL, standby).await.writability() != Writability::Writable {
        tokio::time::sleep(POLL_EVERY).await;
    }
}

pub(crate) fn returned_warning() -> Message {
    message![
        "SPLIT BRAIN: the primary began to accept writes while the standby was being opened",
        hint = "stop its members"
    ]
}

pub(crate) fn returned_while_opening() -> Fatal {
    fatal![
        Cause::Failed,
        "the primary has begun to accept writes, and THE STANDBY MAY ALREADY BE OPEN (split brain)",
        hint = "stop the primary's members and run this command again"
    ]
    .with_id("primary-unfrozen")
}

pub(crate) fn returned() -> Fatal {
    fatal![
        Cause::Failed,
        "the standby was not opened, because the primary has begun to accept writes: clients would \
         write to both clusters (split brain)",
        hint = "roll back with ",
        Command::syncer("promote --abort"),
        ", or stop the primary's members and run this command again"
    ]
    .with_id("primary-unfrozen")
}
