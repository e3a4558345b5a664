//! Opens the archive for a failover, and describes what the operator should know beforehand.

use std::io::ErrorKind;
use std::time::Duration;

use super::recover_state::{accepts_state, candidates, index_in_primary};
use crate::archive::read::{LaterWrites, Successor, timeline_of};
use crate::archive::write::has_spooled_after;
use crate::archive::{Head, Store, Timeline};
use crate::command::switchover::context::clusters::Clusters;
use crate::etcd::ids::Revision;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::text::{Command, Message, message};

/// The time limit for each response of the archive. It is short, because clients are waiting.
const RESPONSE_WITHIN: Duration = Duration::from_secs(3);
const PREFLIGHT_RESPONSE_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// Reports the store's own error at once.
    Preflight,
    /// Retries a failing store until the time limit.
    Recovery,
}

pub(super) struct OpenArchive {
    pub(super) writes: LaterWrites,
    pub(super) successor: Option<Successor>,
}

fn store_of(clusters: &Clusters) -> Result<Option<Store>, Fatal> {
    let url = clusters.recovery.archive.clone();
    Ok(url.map(|url| url.open(&clusters.stream)).transpose()?)
}

/// `None` if no archive is configured.
pub(super) async fn open(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
    purpose: Purpose,
) -> Result<Option<OpenArchive>, Fatal> {
    let Some(store) = store_of(clusters)? else {
        return Ok(None);
    };
    let (store, response_within) = match purpose {
        Purpose::Preflight => (store, PREFLIGHT_RESPONSE_WITHIN),
        Purpose::Recovery => (store.retrying(), RESPONSE_WITHIN),
    };
    let writes = LaterWrites::open(store, checkpoint, response_within).await?;
    let successor = writes.restored_successor(checkpoint.revision).await?;
    Ok(Some(OpenArchive { writes, successor }))
}

/// The warning about archived writes that a failover would lose. It is shown in advance, because
/// nothing can be recovered once the standby is open.
pub(crate) async fn archive_warning(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
) -> Option<Message> {
    match open(clusters, checkpoint, Purpose::Preflight).await {
        Ok(opened) => Some(successor_warning(clusters, opened?.successor?)),
        Err(error) => Some(unavailable_warning(&error)),
    }
}

fn unavailable_warning(error: &Fatal) -> Message {
    message![
        "writes that only the archive has may be lost: ",
        error.message.cause(),
        hint = "if the standby was not in sync, repair the access to the archive first"
    ]
}

/// Like `archive_warning`, for a fenced standby, to which nothing can be recovered. Fails if the
/// archive is ahead of it, and an abort would allow a recovery.
pub(crate) async fn check_before_resuming(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
) -> Result<Vec<Message>, Fatal> {
    let archive = match open(clusters, checkpoint, Purpose::Preflight).await {
        Ok(Some(archive)) => archive,
        Ok(None) => return Ok(Vec::new()),
        Err(error) => return Ok(vec![unavailable_warning(&error)]),
    };
    let restored = archive
        .successor
        .map(|successor| successor_warning(clusters, successor));
    let mut warnings = Vec::from_iter(restored);
    let cause = "an earlier command has ended replication without the archive's later entries";
    match archive.timeline_ahead_of(checkpoint).await {
        Ok(Some(_)) if !clusters.recovery.accepts_loss && clusters.group.can_abort() => {
            let text = message![
                "{cause}",
                hint = "to recover them, run ",
                Command::syncer("promote --abort"),
                ", and then this command again",
                hint = "to continue without them, pass --accept-loss"
            ];
            return Err(Fatal::new(Cause::Failed, text).with_id("archive-ahead"));
        }
        Ok(Some(timeline)) => {
            warnings.push(message!["{cause}", restore_hint(clusters, Some(timeline))]);
        }
        Ok(None) => {}
        Err(error) => warnings.push(unavailable_warning(&error)),
    }
    Ok(warnings)
}

/// The warning about writes that have reached neither the standby nor the store.
pub(crate) fn spool_warning(clusters: &Clusters, checkpoint: &Checkpoint) -> Option<Message> {
    clusters.recovery.archive.as_ref()?;
    let data_dir = clusters.instance_data_dir.as_ref()?;
    let head = Head {
        cluster: checkpoint.primary,
        index: index_in_primary(checkpoint),
        revision: checkpoint.revision,
    };
    let shown = data_dir.display();
    match has_spooled_after(data_dir, head) {
        Ok(true) => Some(message![
            "THE STANDBY LACKS ENTRIES that {shown} has not uploaded to the archive yet",
            hint = "to recover them, first run the instance until its status shows no pending \
                    upload"
        ]),
        Err(error) if error.kind() != ErrorKind::NotFound => Some(message![
            "cannot check {shown} for pending uploads: {error}"
        ]),
        Ok(false) | Err(_) => None,
    }
}

/// True if the archive has a state with which a half-installed snapshot can be completed.
pub(crate) async fn archive_can_complete(clusters: &Clusters, checkpoint: &Checkpoint) -> bool {
    if clusters.recovery.accepts_loss || !accepts_state(checkpoint) {
        return false;
    }
    let finding = async {
        match open(clusters, checkpoint, Purpose::Recovery).await? {
            Some(archive) if !archive.is_abandoned() => {
                candidates(&archive.writes, checkpoint).await
            }
            Some(_) | None => Ok(Vec::new()),
        }
    };
    match finding.await {
        Ok(found) => found
            .iter()
            .any(|candidate| candidate.is_related && candidate.state.is_some()),
        Err(error) => {
            tracing::warn!("cannot complete the snapshot from the archive: {error}");
            false
        }
    }
}

impl OpenArchive {
    /// A timeline from which a new failover would try to recover writes.
    async fn timeline_ahead_of(&self, checkpoint: &Checkpoint) -> Result<Option<Timeline>, Fatal> {
        if self.is_abandoned() {
            return Ok(None);
        }
        let next = Revision(checkpoint.revision.0 + 1);
        if let Some(watched) = self.writes.watches_after(next).await?.first() {
            return Ok(Some(watched.timeline));
        }
        if checkpoint.source.traits().has_raft_index
            && let Some(log) = self.writes.log_after(checkpoint.index).await?
        {
            return Ok(Some(log.timeline));
        }
        let later = candidates(&self.writes, checkpoint).await?;
        Ok(later.first().map(|candidate| candidate.remainder.timeline))
    }

    /// True if the later writes may include the accident that a restore has undone.
    pub(super) fn is_abandoned(&self) -> bool {
        self.successor
            .is_some_and(|successor| successor.has_diverged)
    }
}

pub(super) fn successor_warning(clusters: &Clusters, successor: Successor) -> Message {
    let cluster = successor.timeline.cluster;
    message![
        "THE STANDBY LACKS ALL WRITES of cluster {cluster}, which was restored from the primary's \
         data",
        restore_hint(clusters, Some(successor.timeline))
    ]
}

pub(super) fn unchecked_warning(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
    error: &Fatal,
) -> Message {
    let has_log = checkpoint.source.traits().has_raft_index;
    message![
        "cannot tell whether the archive has writes that the standby lacks: ",
        error.message.cause(),
        restore_hint(clusters, has_log.then(|| timeline_of(checkpoint)))
    ]
}

/// The hint is empty if the archive's options are invalid, which the warning then says.
pub(super) fn restore_hint(clusters: &Clusters, timeline: Option<Timeline>) -> Message {
    let Ok(Some(store)) = store_of(clusters) else {
        return Message::default();
    };
    match timeline {
        Some(timeline) => message![
            hint = "get the primary's last state with ",
            Command::syncer("restore")
                .arg("archived.db")
                .option("archive", &store.location)
                .option("stream", &clusters.stream)
                .option("timeline", timeline)
        ],
        None => message![
            hint = "find the primary's last timeline for a restore with ",
            Command::syncer("archive")
                .option("archive", &store.location)
                .option("stream", &clusters.stream)
        ],
    }
}
