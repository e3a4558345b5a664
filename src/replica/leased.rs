//! Attaches keys to leases, or takes them off, with the values that they have: as many in one
//! transaction as a request can hold. IO, by whoever writes the transactions.

use bytes::Bytes;

use super::standby::Failure;
use super::writer;
use crate::etcd::ids::LeaseId;
use crate::pipeline::plan::Write;
use crate::pipeline::resolve::{Put, Value};

/// Keys in one transaction, and bytes of their names. So many need one level of nesting by default.
const KEYS_MAX: usize = 3_900;
const KEYS_BYTES_MAX: usize = 512 << 10;
/// What a put takes in a request beside its key.
const PUT_BYTES: usize = 40;

/// Gives keys these leases, 0 for none; `write` writes a transaction. Returns the keys that are not
/// there.
///
/// # Errors
/// Those of `write` that are not about a key or the size.
pub(super) async fn put(
    keys: Vec<(Bytes, LeaseId)>,
    mut write: impl AsyncFnMut(Vec<Write>) -> Result<(), writer::Error>,
) -> Result<Vec<Bytes>, writer::Error> {
    let mut missing = Vec::new();
    let mut parts = parts(keys);
    parts.reverse();
    while let Some(mut part) = parts.pop() {
        let puts = part.iter().map(|(key, lease)| {
            Write::Put(Put {
                key: key.clone(),
                value: Value::Kept,
                lease: *lease,
            })
        });
        match write(puts.collect()).await {
            Ok(()) => {}
            Err(writer::Error::Refused(
                Failure::Diverged(_) | Failure::TooLarge(_) | Failure::TooManyOps(_),
            )) if part.len() > 1 => {
                let second = part.split_off(part.len() / 2);
                parts.extend([second, part]);
            }
            Err(writer::Error::Refused(Failure::Diverged(_))) => {
                missing.extend(part.into_iter().map(|(key, _)| key));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(missing)
}

/// Parts that fit into one request each.
fn parts(keys: Vec<(Bytes, LeaseId)>) -> Vec<Vec<(Bytes, LeaseId)>> {
    let mut parts = vec![Vec::new()];
    let mut bytes = 0;
    for (key, lease) in keys {
        bytes += PUT_BYTES + key.len();
        let is_full = parts
            .last()
            .is_some_and(|part: &Vec<_>| part.len() >= KEYS_MAX);
        if is_full || bytes > KEYS_BYTES_MAX {
            parts.push(Vec::new());
            bytes = PUT_BYTES + key.len();
        }
        if let Some(part) = parts.last_mut() {
            part.push((key, lease));
        }
    }
    parts.retain(|part| !part.is_empty());
    parts
}
