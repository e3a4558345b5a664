//! Reads and validates a snapshot on a blocking thread, and sends the resulting updates to the
//! installation loop.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin};
use etcd_syncer_model::pipeline::resolve::{
    AuthState, Change, DisplayKey, Position, PrimaryState, ResolverSettings,
};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, LeaseRecord};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::diff::{Diff, InstallCounts, remaining_change};
use super::error::InstallError;
use super::history_check::{DivergentWrite, contradiction, never_written};
use super::replay_history;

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

/// The state that a snapshot is compared with.
pub(super) struct Baseline {
    pub(super) before: PrimaryState,
    /// The primary revision that the standby has replicated completely, if any.
    pub(super) replicated_revision: Option<Revision>,
    /// `replicated_revision` came from this primary's log, so the snapshot's history must agree
    /// with the standby up to that revision.
    pub(super) is_followed: bool,
    /// Users and leases without keys were polled, so they may be newer than the snapshot's.
    pub(super) is_polled: bool,
    pub(super) is_aligned: bool,
    /// The snapshot's history is replayed while this is true.
    pub(super) replays: Arc<AtomicBool>,
    pub(super) scope: Arc<Scope>,
    /// The keys that the ledger is certain to contain. A watch may have no permission to read the
    /// others.
    pub(super) ledger_scope: Arc<Scope>,
}

pub(super) enum ReaderEvent {
    Contents { keys: usize, revision: Revision, auth: Box<AuthState> },
    Update(Box<Update>, InstallCounts),
    End(Box<FinalUpdate>),
}

/// The update that completes an installation, with the snapshot's state.
pub(super) struct FinalUpdate {
    pub(super) update: Update,
    pub(super) state: PrimaryState,
    pub(super) tally: InstallCounts,
}

pub(super) fn start(
    target: &SnapshotFile,
    baseline: Baseline,
    settings: ResolverSettings,
    bytes_max: usize,
) -> (JoinHandle<Result<(), InstallError>>, mpsc::Receiver<ReaderEvent>) {
    let (sender, events) = mpsc::channel(QUEUE_LEN);
    let target = target.clone();
    let reader =
        tokio::task::spawn_blocking(move || read(&target, baseline, settings, bytes_max, &sender));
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
    mut baseline: Baseline,
    settings: ResolverSettings,
    bytes_max: usize,
    events: &mpsc::Sender<ReaderEvent>,
) -> Result<(), InstallError> {
    let file = DbFile::open(&target.path)
        .map_err(|error| InstallError::Other(message!["cannot open the snapshot: ", error]))?;
    let source = CancellableFile { file, events };
    let mut contents = snapshot::read(&source)?;
    check(&source, &contents, target, &baseline)?;
    if contents.is_from_client_api() {
        contents.auth = baseline.before.auth().clone();
    } else if baseline.is_polled {
        keep_polled(&mut contents, target, &baseline)?;
    }
    // Up to etcd 3.4, the database's consistent index does not advance with every entry.
    contents.raft.index = target.index;
    let keys = contents.keys.len();
    let revision = contents.revision;
    // The receiver is dropped when a write to the standby fails, and reports that error itself.
    let send = |event| events.blocking_send(event).is_ok();
    let auth = Box::new(contents.auth.clone());
    send(ReaderEvent::Contents { keys, revision, auth });
    let at = |revision| Position { revision, ..Position::START };
    let replicated = at(baseline.replicated_revision.unwrap_or_default());
    let mut last = Update::new(UpdateOrigin::History, replicated, Change::default());
    let mut tally = InstallCounts::default();
    let replays = || baseline.replays.load(Ordering::Relaxed);
    let followed = baseline.is_followed.then_some(&baseline.before);
    if replays() && replay_history::has_history_since(&contents, followed, replicated.revision) {
        replay_history::replay(&source, &contents, &mut baseline.before, &mut last, |update| {
            tally.revisions += 1;
            send(ReaderEvent::Update(Box::new(update), tally)) && replays()
        })?;
    }
    let diff = Diff {
        source: &source,
        contents: &contents,
        before: &baseline.before,
        replicated: baseline.replicated_revision,
        is_followed: baseline.is_followed,
        scope: &baseline.scope,
        bytes_max,
        is_aligned: baseline.is_aligned,
    };
    let state = diff.walk(settings, &mut tally, |change, revision, tally| {
        let update = Update::new(UpdateOrigin::Difference, at(revision), change);
        send(ReaderEvent::Update(Box::new(update), tally));
    })?;
    last.change.merge(&remaining_change(&baseline.before, &state));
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
) -> Result<(), InstallError> {
    let has_older_users = contents.auth.revision() < baseline.before.auth().revision();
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
        contents.auth = baseline.before.auth().clone();
    }
    if baseline.replicated_revision == Some(contents.revision) {
        let polled = baseline.before.leases().map(|(id, lease)| LeaseRecord {
            id,
            ttl: lease.ttl(),
            remaining: 0,
        });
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
    let digests = snapshot::digests(source, &contents.keys, baseline.before.digest_key())?;
    let before = &baseline.before;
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
