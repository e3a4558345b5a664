//! Loads a base from the store, and has the settings with which its log is then evaluated. IO.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::membership::Membership;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::resolve::{
    Change, Digest, DigestKey, Position, ResolverSettings, Rules, UNKNOWN_TTL,
};
use etcd_syncer_model::snapshot::{self, Contents, DbFile};
use lz4_flex::frame::FrameDecoder;
use raft::eraftpb::ConfState;
use tokio::sync::Mutex;

use super::events::events_of;
use super::past_state::PastState;
use super::value_file::ValueFile;
use crate::object::{Base, Object};
use crate::read_error::ReadError;
use crate::scratch::{Scratch, ScratchFile};
use crate::store::Store;

/// In stored bytes.
#[derive(Debug, Default)]
pub struct ReadProgress {
    pub done: AtomicU64,
    /// 0 if unknown.
    pub total: AtomicU64,
}

#[derive(Clone, Debug)]
pub(crate) struct Loader {
    pub(super) store: Store,
    pub(crate) scratch: Scratch,
    /// Held while a base is on disk twice, so that the disk needs that space only once.
    pub(crate) disk: Arc<Mutex<()>>,
    /// Decides the entries that the recorded versions apply differently.
    pub(super) version: Option<Version>,
    pub(super) progress: Arc<ReadProgress>,
    /// An instance keeps values only once an entry has needed them, since they take disk space.
    pub(super) keeps_values: Arc<AtomicBool>,
    digest_key: DigestKey,
}

impl Loader {
    pub(crate) fn for_instance(store: Store, scratch: Scratch) -> Self {
        Self {
            store,
            scratch,
            disk: Arc::default(),
            version: None,
            progress: Arc::default(),
            keeps_values: Arc::default(),
            digest_key: random_digest_key(),
        }
    }

    pub(super) fn for_command(store: Store, version: Option<Version>) -> Self {
        Self { version, ..Self::for_instance(store, Scratch::of_command()).with_values() }
    }

    pub(super) fn with_values(&self) -> Self {
        Self { keeps_values: Arc::new(AtomicBool::new(true)), ..self.clone() }
    }

    pub(crate) async fn load(&self, base: Object<Base>) -> Result<PastState, ReadError> {
        let disk = Arc::clone(&self.disk).lock_owned().await;
        let failed = |error: io::Error| self.scratch.failed(&error);
        let mut compressed = self.scratch.create().map_err(failed)?;
        let mut receive = |part: &[u8]| {
            self.progress.done.fetch_add(part.len() as u64, Ordering::Relaxed);
            compressed.write_all(part).map_err(failed)
        };
        self.store.patient().get(base, &mut receive).await?;
        let ScratchFile(compressed) =
            compressed.into_inner().map_err(|error| failed(error.into()))?;
        let loader = self.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let _disk = disk;
            loader.read(&base, compressed)
        });
        reading.await.map_err(|_| Fatal::panicked())?
    }

    fn read(&self, base: &Object<Base>, compressed: File) -> Result<PastState, ReadError> {
        let failed = |error: io::Error| self.scratch.failed(&error);
        let mut file = self.scratch.create().map_err(failed)?;
        let bytes = decompress(compressed, &mut file).map_err(failed)?;
        let database = file.get_ref().0.try_clone().and_then(DbFile::of).map_err(failed)?;
        let contents =
            snapshot::read(&database).map_err(|error| ReadError::damaged(base, &error))?;
        let digests = snapshot::digests(&database, &contents.keys, &self.digest_key);
        let digests = digests.map_err(|error| ReadError::damaged(base, &error))?;
        let mut past = state_of(&contents, &digests, &self.digest_key, &self.scratch);
        past.state.restore_position(Position { index: base.content.index, ..contents.position() });
        past.values = self.keeps_values.load(Ordering::Relaxed).then(|| {
            let places = contents.keys.iter().map(|key| key.value);
            let places = digests.into_iter().zip(places).collect();
            ValueFile::new(file, bytes, places, self.scratch.clone())
        });
        let raft_index =
            if base.timeline.is_watch() { contents.raft.index } else { base.content.index };
        past.began_with_snapshot = contents.revision.0.unsigned_abs() > raft_index.next().0;
        if base.content.revision < contents.revision {
            rewind(&mut past, &database, base)?;
        }
        Ok(past)
    }
}

/// The state of a database, without its values. `digests` is in the order of the keys.
pub(super) fn state_of(
    contents: &Contents,
    digests: &[Digest],
    digest_key: &DigestKey,
    scratch: &Scratch,
) -> PastState {
    // Each record sets the rules and the voters.
    let settings = ResolverSettings::new(digest_key.clone(), Rules::newest());
    let membership = Membership::new(contents.cluster.members.clone(), &ConfState::default());
    PastState {
        state: contents.primary_state(settings, |place, _| digests[place]),
        membership: membership.with_removed(contents.cluster.removed.clone()),
        is_of_etcd_3_4: contents.raft.term.is_none(),
        began_with_snapshot: false,
        values: None,
        pinned: None,
        lists_removed_keys: false,
        scratch: scratch.clone(),
    }
}

pub(super) fn random_digest_key() -> DigestKey {
    DigestKey::new(&std::array::from_fn(|_| fastrand::u8(..)))
}

/// Gives the keys the state that the database's history has at the base's revision.
fn rewind(past: &mut PastState, database: &DbFile, base: &Object<Base>) -> Result<(), ReadError> {
    let revision = base.content.revision;
    past.state.apply(&Change::deleting([KeyRange::from(Bytes::new())]));
    let mut applied = Ok(());
    let read = snapshot::revisions(database, Revision(0), |changes| {
        if changes.revision <= revision && applied.is_ok() {
            let mut change = Change::of_events(&events_of(changes), past.state.digest_key());
            let leases = change.puts.values().map(|row| row.meta.lease);
            let expired = leases.filter(|id| id.0 != 0 && past.state.lease(*id).is_none());
            change.leases = expired.map(|id| (id, Some(UNKNOWN_TTL))).collect();
            applied = past.apply_revision(revision, &change);
        }
    });
    read.map_err(|error| ReadError::damaged(base, &error))?;
    let leases = past.state.leases();
    let unused = leases.filter(|(_, lease)| lease.ttl() == UNKNOWN_TTL && lease.keys().len() == 0);
    let leases = unused.map(|(id, _)| (id, None)).collect();
    applied?;
    Ok(past.apply_revision(revision, &Change { leases, ..Change::default() })?)
}

fn decompress(mut compressed: File, out: &mut BufWriter<ScratchFile>) -> io::Result<u64> {
    compressed.rewind()?;
    let bytes = io::copy(&mut FrameDecoder::new(BufReader::new(compressed)), out)?;
    out.flush()?;
    Ok(bytes)
}
