//! How commands access a stream that another process writes, or that they write briefly. IO.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::Cluster;
use crate::config::Client;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::{Checkpoint, Phase};
use crate::pipeline::plan::CompactionPolicy;
use crate::pipeline::{HistoryPolicy, question, reserved};
use crate::replica::standby::{Etcd, Leases as _, Standby as _};
use crate::replica::{self, Revisions};

/// How long a standby may stand still before it is where the primary was.
const STILL_MAX: Duration = Duration::from_secs(10);
/// How long it may take if it moves.
const BEHIND_MAX: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The checkpoint of a stream that exists, and its revision.
pub(super) async fn checkpoint(
    standby: &mut Etcd,
    stream: &str,
) -> Result<(Checkpoint, i64), Fatal> {
    let stored = standby.read(&reserved::checkpoint_key(stream)).await;
    let gone = || {
        let message = "another process has promoted this standby just now";
        Fatal::new(Exit::Fenced, message)
    };
    let stored = stored?.ok_or_else(gone)?;
    let checkpoint = replica::following(&stored.value, Exit::Fenced)?;
    Ok((checkpoint, stored.mod_revision))
}

/// A place in the primary's history that the standby is to reach.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// The entries up to this index, or the answer to a question among them: then the standby lacks
    /// only entries without a revision.
    Entry(MemberId, RaftIndex),
    Revision(Revision),
}

impl Goal {
    /// The primary's revision now.
    pub(super) async fn revision_of(primary: &Cluster) -> Result<Self, Fatal> {
        let about = primary
            .about()
            .await
            .map_err(|failure| primary.fatal("ask", &failure))?;
        Ok(Self::Revision(Revision(about.revision)))
    }
}

/// Waits until the standby has reached the goal. Returns the reason if that takes too long.
pub(super) async fn follows(
    standby: &mut Etcd,
    stream: &str,
    goal: Goal,
) -> Result<Option<String>, Fatal> {
    let began = Instant::now();
    let mut written = (0, began);
    loop {
        let (checkpoint, revision) = checkpoint(standby, stream).await?;
        let is_reached = match goal {
            Goal::Entry(question, index) => {
                checkpoint.index >= index || standby.is_granted(question::answer(question)).await?
            }
            Goal::Revision(revision) => {
                checkpoint.phase == Phase::Streaming && checkpoint.revision >= revision
            }
        };
        if is_reached {
            return Ok(None);
        }
        // While a snapshot is installed, the index stays, and the checkpoint is written.
        if revision > written.0 {
            written = (revision, Instant::now());
        }
        if written.1.elapsed() > STILL_MAX || began.elapsed() > BEHIND_MAX {
            return Ok(Some(late(&checkpoint, goal)));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn late(checkpoint: &Checkpoint, goal: Goal) -> String {
    let places = match goal {
        Goal::Entry(_, index) => format!("index {}, and the primary at {index}", checkpoint.index),
        Goal::Revision(revision) => format!(
            "revision {}, and the primary at {revision}",
            checkpoint.revision
        ),
    };
    match checkpoint.phase {
        Phase::Streaming => format!(
            "the standby does not follow: it is at {places}. Is a \
             syncer running? See `etcd-syncer status`"
        ),
        Phase::Installing { .. } => {
            "the standby does not follow yet: a snapshot of the primary is being \
             installed. See `etcd-syncer status`"
                .to_owned()
        }
    }
}

/// The same scope and revisions as before, in batches of the default size.
pub(super) fn options(
    standby: &Client,
    stream: &str,
    checkpoint: &Checkpoint,
) -> Result<replica::ReplicaOptions, Fatal> {
    let scope = checkpoint.checked_scope()?;
    Ok(replica::ReplicaOptions {
        stream: stream.to_owned(),
        scope: Arc::new(scope),
        history: HistoryPolicy::Last,
        batch_ops_max: 1_000,
        batch_bytes_max: 1 << 20,
        compaction: CompactionPolicy::None,
        revisions: Revisions::Same,
        exact_replay_max: replica::FILES_REPLAY_LIMIT,
        check_every: None,
        stray_file: None,
        obeys_resync: false,
        user: standby.user.clone(),
        access: standby.access,
    })
}
