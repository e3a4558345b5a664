//! The ledger of a standby that gets all of a state at once. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::rebase::Rebase;
use super::roll::Sizes;
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::PrimaryState;

/// The records of a ledger that says `state`, with their keys, and the place that a checkpoint
/// beside them must name. The standby has every user's password.
#[must_use]
pub fn whole(stream: &str, state: &PrimaryState) -> (Vec<(Bytes, Bytes)>, LedgerExtent) {
    let mut place = LedgerExtent::empty(*state.digest_key().random());
    let mut base = Rebase::new(place.generation, place.first_journal, 0);
    let mut records = Vec::new();
    let (not_carried, chunk_bytes) = (BTreeSet::new(), Sizes::default().chunk_bytes);
    while let Some((number, record)) = base.next_chunk(state, &not_carried, chunk_bytes) {
        let key = reserved::ledger_chunk(stream, place.generation, number);
        records.push((key, record));
    }
    place.base_chunks = base.chunks;
    (records, place)
}
