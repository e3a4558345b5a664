//! Writes a new base of the ledger one chunk at a time, while replication continues to change the
//! state. Pure.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex};
use etcd_syncer_base::etcd::range::KeyRange;

use super::change_codec;
use super::envelope::{self, Kind};
use crate::pipeline::resolve::{Change, PrimaryState};

const CHUNK_LEASES_MAX: usize = 20_000;
/// The approximate encoded size of a key's metadata.
const ROW_BYTES: usize = 28;

/// The progress of writing a new base.
#[derive(Clone, Debug, Default)]
pub(super) struct BaseWriter {
    pub(super) generation: u64,
    /// The first journal to apply after the new base.
    pub(super) first_journal: u64,
    pub(super) chunks: u32,
    pub(super) bytes: u64,
    /// The total size of the journals before `first_journal`, which the new base replaces.
    pub(super) covered: u64,
    /// The state's index when the latest chunk was encoded.
    pub(super) reached: RaftIndex,
    /// The unwritten parts of the users, roles and alarms, as of the start of this base.
    auth: VecDeque<Arc<Change>>,
    cursor: Cursor,
}

/// What the next chunk starts with.
#[derive(Clone, Debug, Default)]
enum Cursor {
    /// The alarms, and the first users and roles.
    #[default]
    Beginning,
    /// More users and roles.
    Auth,
    /// The leases after this id.
    Leases(Option<LeaseId>),
    /// The keys from this key on.
    Keys(Bytes),
    End,
}

impl BaseWriter {
    pub(super) fn new(generation: u64, first_journal: u64, covered: u64) -> Self {
        Self { generation, first_journal, covered, ..Self::default() }
    }

    /// Encodes the next chunk, of about `bytes_max`, and returns it with its number. None when the
    /// base is complete.
    pub(super) fn next_chunk(
        &mut self,
        state: &PrimaryState,
        unreplicated_passwords: &BTreeSet<String>,
        bytes_max: usize,
    ) -> Option<(u32, Bytes)> {
        let (change, next) = match &self.cursor {
            Cursor::Beginning => {
                let all = state.without_keys_and_leases();
                let parts = change_codec::split(all, bytes_max, state.digest_key());
                self.auth = parts.into_iter().map(Arc::new).collect();
                self.next_auth()
            }
            Cursor::Auth => self.next_auth(),
            Cursor::Leases(after) => leases(state, *after),
            Cursor::Keys(from) => keys(state, from, bytes_max),
            Cursor::End => return None,
        };
        self.cursor = next;
        let number = self.chunks;
        let kind = Kind::Chunk { generation: self.generation, number: u64::from(number) };
        // The list of users with unreplicated passwords is stored in the chunks that contain users.
        let unreplicated_passwords = change.auth.as_ref().map(|_| unreplicated_passwords);
        let body = change_codec::encode(&change, unreplicated_passwords, state.digest_key());
        let record = envelope::seal(kind, &body);
        self.chunks += 1;
        self.bytes += u64::try_from(record.len()).unwrap_or(u64::MAX);
        self.reached = state.position().index;
        Some((number, record))
    }

    fn next_auth(&mut self) -> (Change, Cursor) {
        let change = Arc::unwrap_or_clone(self.auth.pop_front().unwrap_or_default());
        if self.auth.is_empty() { (change, Cursor::Leases(None)) } else { (change, Cursor::Auth) }
    }
}

fn leases(state: &PrimaryState, after: Option<LeaseId>) -> (Change, Cursor) {
    let mut rest = state.leases_after(after);
    let taken = rest.by_ref().take(CHUNK_LEASES_MAX);
    let change = Change::granting(taken.map(|(id, lease)| (id, lease.ttl())));
    let next = match rest.next() {
        Some(_) => Cursor::Leases(change.leases.keys().next_back().copied()),
        None => Cursor::Keys(Bytes::new()),
    };
    (change, next)
}

fn keys(state: &PrimaryState, from: &Bytes, bytes_max: usize) -> (Change, Cursor) {
    let mut change = Change::default();
    let mut bytes = 0;
    for (key, meta) in state.keys_in(&KeyRange::from(from.clone())) {
        bytes += key.len() + ROW_BYTES;
        if bytes > bytes_max && !change.puts.is_empty() {
            return (change, Cursor::Keys(Bytes::copy_from_slice(key)));
        }
        change.put(Bytes::copy_from_slice(key), (*meta).into());
    }
    (change, Cursor::End)
}
