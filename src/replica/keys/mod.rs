//! Compares a cluster's keys with the ledger. Pure.

pub mod key_diff;
pub(crate) mod key_meta;
