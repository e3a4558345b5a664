//! Attaches keys to leases, or takes them off, with the values that they have: as many in one
//! transaction as a request can hold. Pure.

use bytes::Bytes;

use super::WriteError;
use super::standby::Failure;
use crate::etcd::ids::LeaseId;
use crate::pipeline::plan::Write;

/// Keys in one transaction, and bytes of their names. So many need one level of nesting by default.
const KEYS_MAX: usize = 3_900;
const KEYS_BYTES_MAX: usize = 512 << 10;
/// The overhead of a put in a request, on top of its key.
const PUT_BYTES: usize = 40;

/// The caller writes [`Self::next_puts`] and reports to [`Self::settle`], until no puts are left.
pub(super) struct Attaching {
    /// The next one last.
    parts: Vec<Vec<(Bytes, LeaseId)>>,
    /// Keys that the standby does not have.
    pub(super) missing: Vec<Bytes>,
}

impl Attaching {
    /// Lease 0 takes a key off its lease.
    pub(super) fn new(keys: Vec<(Bytes, LeaseId)>) -> Self {
        Self {
            parts: parts(keys).into_iter().rev().collect(),
            missing: Vec::new(),
        }
    }

    pub(super) fn next_puts(&self) -> Option<Vec<Write>> {
        let keys = self.parts.last()?.iter().cloned();
        Some(keys.map(|(key, lease)| Write::attach(key, lease)).collect())
    }

    /// Passes on an error that is not about a missing key or the size.
    pub(super) fn settle(&mut self, written: Result<(), WriteError>) -> Result<(), WriteError> {
        let mut part = self.parts.pop().unwrap_or_default();
        match written {
            Err(WriteError::Refused(
                Failure::Diverged(_) | Failure::TooLarge(_) | Failure::TooManyOps(_),
            )) if part.len() > 1 => {
                let second = part.split_off(part.len() / 2);
                self.parts.extend([second, part]);
            }
            Err(WriteError::Refused(Failure::Diverged(_))) => {
                self.missing.extend(part.into_iter().map(|(key, _)| key));
            }
            written => return written,
        }
        Ok(())
    }
}

/// Parts that fit into one request each.
fn parts(keys: Vec<(Bytes, LeaseId)>) -> Vec<Vec<(Bytes, LeaseId)>> {
    let mut parts: Vec<Vec<_>> = Vec::new();
    let mut bytes = 0;
    for (key, lease) in keys {
        bytes += PUT_BYTES + key.len();
        match parts.last_mut() {
            Some(part) if part.len() < KEYS_MAX && bytes <= KEYS_BYTES_MAX => {
                part.push((key, lease))
            }
            _ => {
                bytes = PUT_BYTES + key.len();
                parts.push(vec![(key, lease)]);
            }
        }
    }
    parts
}
