//! Reads and validates a snapshot on a blocking thread, and sends the resulting updates to the
//! installation loop.

use std::io;
use std::path::PathBuf;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin};
use etcd_syncer_model::pipeline::resolve::{Change, DisplayKey, PrimaryState, ResolverSettings};
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, LeaseRecord};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::baseline::Baseline;
use super::diff::{Diff, InstallCounts, remaining_change};
use super::error::InstallError;
use super::history_check::{DivergentWrite, contradiction, never_written};
use super::reader_event::{FinalUpdate, ReaderEvent, Summary};
use super::revisions::{Revisions, history_start};
use super::steps::{ANY_REVISION, Step, Steps};

/// The number of updates to read ahead. Each may be as large as a batch.
const QUEUE_LEN: usize = 16;

/// A database file to install, with its position in the primary's log and the membership at that
/// position.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotFile {
    pub path: PathBuf,
    pub index: RaftIndex,
    pub term: Term,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
}

pub(super) fn start(
    target: &SnapshotFile,
    baseline: Baseline,
    before: PrimaryState,
    settings: ResolverSettings,
    bytes_max: usize,
) -> (JoinHandle<Result<(), InstallError>>, mpsc::Receiver<ReaderEvent>) {
    let (sender, events) = mpsc::channel(QUEUE_LEN);
    let target = target.clone();
    let reader = tokio::task::spawn_blocking(move || {
        read(&target, &baseline, before, settings, bytes_max, &sender)
    });
    (reader, events)
}

/// A database file whose reads fail once the installation is cancelled.
struct CancellableFile<'a> {
    file: DbFile,
    events: &'a mpsc::Sender<ReaderEvent>,
}

impl PageSource for CancellableFile<'_> {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if self.events.is_closed() {
            return Err(io::Error::other("the installation was cancelled"));
        }
        self.file.read_exact_at(buffer, offset)
    }
}

/// Must run on a blocking thread: it reads files and compares many keys.
fn read(
    target: &SnapshotFile,
    baseline: &Baseline,
    mut before: PrimaryState,
    settings: ResolverSettings,
    bytes_max: usize,
    events: &mpsc::Sender<ReaderEvent>,
) -> Result<(), InstallError> {
    let file = DbFile::open(&target.path)
        .map_err(|error| InstallError::Other(message!["cannot open the snapshot: ", error]))?;
    let source = CancellableFile { file, events };
    let mut contents = snapshot::read(&source)?;
    check(&source, &contents, target, baseline, &before)?;
    if contents.is_from_client_api() {
        contents.auth = before.auth().clone();
    } else if baseline.is_polled {
        keep_polled(&mut contents, target, baseline, &before)?;
    }
    // Up to etcd 3.4, the database's consistent index does not advance with every entry.
    contents.raft.index = target.index;
    let revision = contents.revision;
    // The receiver is dropped when a write to the standby fails, and reports that error itself.
    let send = |event| events.blocking_send(event).is_ok();
    let summary = Summary {
        keys: contents.keys.len(),
        revision,
        compacted: history_start(&contents),
        auth: contents.auth.clone(),
    };
    let (reply, decision) = oneshot::channel();
    send(ReaderEvent::Contents(Box::new(summary), reply));
    let replicated = baseline.replicated_revision.unwrap_or_default();
    let mut last = Step::new(UpdateOrigin::History, replicated, Change::default()).update;
    let mut tally = InstallCounts::default();
    let send_step = |step, tally| send(ReaderEvent::Step(Box::new(step), tally));
    if let Some(given_up) = decision.blocking_recv().ok().filter(|token| !token.is_cancelled()) {
        Revisions { source: &source, baseline, send: &send }.add_to(&mut Steps {
            snapshot: &contents,
            state: &mut before,
            tally: &mut tally,
            last: &mut last,
            send: &|step, tally| send_step(step, tally) && !given_up.is_cancelled(),
        })?;
    }
    let diff =
        Diff { source: &source, contents: &contents, before: baseline.before(&before), bytes_max };
    let state = diff.walk(settings, &mut tally, |change, tally| {
        send_step(Step::new(UpdateOrigin::Difference, ANY_REVISION, change), tally);
    })?;
    last.change.merge(&remaining_change(&before, &state));
    let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect::<Vec<_>>();
    let end = Update {
        // Keys may have been created and deleted in the skipped revisions.
        is_merged: last.is_merged || last.position.revision != revision,
        members: Some((ids(&target.voters), ids(&target.learners)).into()),
        frozen: state.alarms().frozen_by(),
        ..Update::new(UpdateOrigin::Installed(target.term), state.position(), last.change)
    };
    send(ReaderEvent::End(Box::new(FinalUpdate { update: end, state, tally })));
    Ok(())
}

/// Keeps polled users and leases that may be newer than the snapshot's. A partitioned member has
/// the same revision as the standby if no key has changed since. A lease that is kept in error has
/// no keys, and expires or is removed by the next poll.
fn keep_polled(
    contents: &mut Contents,
    target: &SnapshotFile,
    baseline: &Baseline,
    before: &PrimaryState,
) -> Result<(), InstallError> {
    let has_older_users = contents.auth.revision() < before.auth().revision();
    // With a term, raft replication continues from the snapshot, and needs exactly its state.
    if target.term > Term(0) {
        if has_older_users {
            return Err(InstallError::Other(message![
                "the database has older users and roles than the standby, so its member was \
                 lagging",
                hint = "use another member's database, or continue without one"
            ]));
        }
        return Ok(());
    }
    if has_older_users {
        contents.auth = before.auth().clone();
    }
    if baseline.replicated_revision == Some(contents.revision) {
        let polled =
            before.leases().map(|(id, lease)| LeaseRecord { id, ttl: lease.ttl(), remaining: 0 });
        contents.leases.extend(polled);
        // A stable sort, so that the snapshot's own record of a lease is the one kept.
        contents.leases.sort_by_key(|lease| lease.id);
        contents.leases.dedup_by_key(|lease| lease.id);
    }
    Ok(())
}

fn check(
    source: &impl PageSource,
    contents: &Contents,
    target: &SnapshotFile,
    baseline: &Baseline,
    before: &PrimaryState,
) -> Result<(), InstallError> {
    let found = contents.raft.index;
    // etcd 3.5 and later advance the consistent index with every entry; older versions only with
    // entries that change keys or users.
    let has_exact_index = contents.raft.term.is_some();
    if found > target.index || (has_exact_index && found != target.index) {
        let expected = target.index;
        return Err(InstallError::Other(message![
            "the snapshot should be at index {expected}, but its database is at {found}: it is \
             damaged or belongs to another cluster"
        ]));
    }
    let Some(replicated) = baseline.replicated_revision else {
        return Ok(());
    };
    if contents.revision < replicated {
        return Err(InstallError::older(contents.revision, replicated));
    }
    if !baseline.is_followed {
        return Ok(());
    }
    let digests = snapshot::digests(source, &contents.keys, before.digest_key())?;
    let scope = &baseline.ledger_scope;
    let keys = contents.keys.iter().zip(digests);
    let keys = keys.map(|(live, digest)| (live.key, live.meta(digest)));
    let mut found = contradiction(keys, before, replicated, scope);
    if found.is_none() {
        found = never_written(source, contents, before, scope)?;
    }
    let Some(DivergentWrite { key, revision }) = found else {
        return Ok(());
    };
    let key = DisplayKey(key);
    let why = message![
        "the snapshot differs from the standby in {key}, written at revision {revision} (the \
         standby has replicated up to revision {replicated}): the primary was restored from a \
         backup or from old files. The standby is not modified, because it may have the only copy \
         of the lost writes",
        hint = "to overwrite the standby with the primary's new history, run ",
        Command::syncer("resync")
    ]
    .with_id("history-snapshot-differs");
    Err(InstallError::NewHistory(why))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn reads_fail_once_the_receiver_is_dropped() {
        let mut written = tempfile::NamedTempFile::new().unwrap();
        written.write_all(&[7; 64]).unwrap();
        let (events, receiver) = mpsc::channel(1);
        let file = DbFile::open(written.path()).unwrap();
        let source = CancellableFile { file, events: &events };
        let mut buffer = [0; 64];
        source.read_exact_at(&mut buffer, 0).unwrap();
        assert_eq!(buffer, [7; 64]);
        drop(receiver);
        assert!(source.read_exact_at(&mut buffer, 0).is_err());
    }
}
