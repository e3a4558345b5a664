//! Writes a state down piece by piece while it moves on. Pure.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::part;
use super::record::{self, Kind};
use crate::etcd::ids::{LeaseId, RaftIndex};
use crate::etcd::range::KeyRange;
use crate::pipeline::resolve::{Change, PrimaryState};

const CHUNK_LEASES_MAX: usize = 20_000;
/// The overhead of a row, on top of its key.
const ROW_BYTES: usize = 28;

/// A base that is being written.
#[derive(Clone, Debug)]
pub(super) struct Rebase {
    pub(super) generation: u64,
    /// The first journal that is to be taken in after it.
    pub(super) first_journal: u64,
    pub(super) chunks: u32,
    pub(super) bytes: u64,
    /// Bytes of the journals before that one.
    pub(super) covered: u64,
    /// The state's index at its last chunk.
    pub(super) reached: RaftIndex,
    /// Users, roles and alarms as of the beginning, in parts.
    auth: VecDeque<Arc<Change>>,
    cursor: Cursor,
}

/// Where the next chunk begins.
#[derive(Clone, Debug)]
enum Cursor {
    /// With alarms, and the first users and roles.
    Beginning,
    /// With more users and roles.
    Auth,
    /// With the leases after this one.
    Leases(Option<LeaseId>),
    /// With this key or the first after it.
    Keys(Bytes),
    End,
}

impl Rebase {
    pub(super) fn new(generation: u64, first_journal: u64, covered: u64) -> Self {
        Self {
            generation,
            first_journal,
            chunks: 0,
            bytes: 0,
            covered,
            reached: RaftIndex(0),
            auth: VecDeque::new(),
            cursor: Cursor::Beginning,
        }
    }

    /// Writes the next chunk down, of about `bytes_max`; None if there is none.
    pub(super) fn next_chunk(
        &mut self,
        state: &PrimaryState,
        not_carried: &BTreeSet<String>,
        bytes_max: usize,
    ) -> Option<(u32, Bytes)> {
        let (change, next) = match &self.cursor {
            Cursor::Beginning => {
                let all = state.without_keys_and_leases();
                let parts = part::split(all, bytes_max, state.digest_key());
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
        let kind = Kind::Chunk {
            generation: self.generation,
            number: u64::from(number),
        };
        // With the users.
        let not_carried = change.auth.as_ref().map(|_| not_carried);
        let body = part::encode(&change, not_carried, state.digest_key());
        let record = record::seal(kind, &body);
        self.chunks += 1;
        self.bytes += u64::try_from(record.len()).unwrap_or(u64::MAX);
        self.reached = state.position().index;
        Some((number, record))
    }

    fn next_auth(&mut self) -> (Change, Cursor) {
        let change = Arc::unwrap_or_clone(self.auth.pop_front().unwrap_or_default());
        if self.auth.is_empty() {
            (change, Cursor::Leases(None))
        } else {
            (change, Cursor::Auth)
        }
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
    let (mut change, mut bytes) = (Change::default(), 0);
    for (key, meta) in state.keys_in(&KeyRange::from(from.clone())) {
        bytes += key.len() + ROW_BYTES;
        if bytes > bytes_max && !change.puts.is_empty() {
            return (change, Cursor::Keys(Bytes::copy_from_slice(key)));
        }
        change.put(Bytes::copy_from_slice(key), (*meta).into());
    }
    (change, Cursor::End)
}
