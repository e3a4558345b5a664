//! Encodes a complete ledger in one go, for a standby that already has the whole state: a seed, or
//! a former primary that rejoins as a standby. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::base_writer::BaseWriter;
use super::manifest::LedgerSizes;
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::PrimaryState;

/// Returns the keys and records of a ledger for `state`, and the extent to store in the checkpoint.
/// Assumes that every user's password is replicated to the standby.
pub fn initial_ledger(stream: &str, state: &PrimaryState) -> (Vec<(Bytes, Bytes)>, LedgerExtent) {
    let mut extent = LedgerExtent::empty(*state.digest_key().random());
    let mut base = BaseWriter::new(extent.generation, extent.first_journal, 0);
    let mut records = Vec::new();
    let unreplicated_passwords = BTreeSet::new();
    let chunk_bytes = LedgerSizes::default().chunk_bytes;
    while let Some((number, record)) = base.next_chunk(state, &unreplicated_passwords, chunk_bytes)
    {
        let key = reserved::ledger_chunk(stream, extent.generation, number);
        records.push((key, record));
    }
    extent.base_chunks = base.chunks;
    (records, extent)
}
