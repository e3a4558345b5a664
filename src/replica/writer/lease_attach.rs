//! Splits the puts that attach keys to leases, or detach them, into transactions that fit a
//! request. The puts keep the keys' values. Used by promotion, rejoining, shared keys and bulk
//! deletes. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_model::pipeline::plan::Write;

use crate::WriteError;
use crate::standby::Failure;

/// Limits per transaction on the number of keys and their total bytes. With etcd's default
/// `--max-txn-ops`, this many keys need one level of nesting.
const KEYS_MAX: usize = 3_900;
const KEYS_BYTES_MAX: usize = 512 << 10;
/// Encoding overhead of a put, in addition to its key.
const PUT_BYTES: usize = 40;

/// The caller writes [`Self::next_puts`] and passes the result to [`Self::handle_result`], until no
/// puts are left.
pub(crate) struct LeaseAttacher {
    /// A stack: the next part is last.
    parts: Vec<Vec<(Bytes, LeaseId)>>,
    /// Keys that do not exist in the standby.
    pub(crate) missing: Vec<Bytes>,
}

impl LeaseAttacher {
    /// Lease 0 detaches a key.
    pub(crate) fn new(keys: Vec<(Bytes, LeaseId)>) -> Self {
        Self::in_rounds([keys])
    }

    /// No transaction has the keys of two rounds.
    pub(crate) fn in_rounds(rounds: impl IntoIterator<Item = Vec<(Bytes, LeaseId)>>) -> Self {
        let mut parts = Vec::from_iter(rounds.into_iter().flat_map(parts));
        parts.reverse();
        Self { parts, missing: Vec::new() }
    }

    pub(crate) fn next_puts(&self) -> Option<Vec<Write>> {
        self.parts.last().map(|part| puts(part))
    }

    /// The puts of up to `len_max` next parts that together are no larger than a full one.
    pub(crate) fn next_small_parts(&self, len_max: usize) -> Vec<Vec<Write>> {
        let mut keys = 0;
        let small = self.parts.iter().rev().take(len_max).take_while(|part| {
            keys += part.len();
            keys < KEYS_MAX
        });
        small.map(|part| puts(part)).collect()
    }

    /// Records that the next `count` parts were written.
    pub(crate) fn skip(&mut self, count: usize) {
        self.parts.truncate(self.parts.len() - count);
    }

    /// Takes the result of writing the current part. etcd rejects the whole transaction if one
    /// `ignore_value` put has no key, so the part is halved until that key is isolated, and also if
    /// it is too large. Other errors are returned.
    pub(crate) fn handle_result(
        &mut self,
        written: Result<(), WriteError>,
    ) -> Result<(), WriteError> {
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

fn puts(part: &[(Bytes, LeaseId)]) -> Vec<Write> {
    part.iter().map(|(key, lease)| Write::attach(key.clone(), *lease)).collect()
}

/// Splits keys into parts that each fit into one request.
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
