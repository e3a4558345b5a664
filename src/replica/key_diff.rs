//! Compares a range of the standby's keys with the ledger. Used by the audit and by the repair of
//! stray writes. Pure.

use bytes::Bytes;
use itertools::EitherOrBoth::{Both, Left, Right};
use itertools::Itertools as _;

use crate::etcd::ids::LeaseId;
use crate::etcd::pager::Landmarks;
use crate::etcd::range::KeyRange;
use crate::pipeline::resolve::{KeyMeta, PrimaryState};
use crate::pipeline::scope::Scope;
use crate::standby::KeyValue;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The key's name in the standby.
    pub name: Bytes,
    /// The key's name on the primary and its metadata in the ledger. `None` if it should not exist.
    pub expected: Option<(Bytes, KeyMeta)>,
    pub found: KeyMismatch,
}

impl Difference {
    /// The key's name on the primary and its metadata, if a repair must fetch its value.
    pub(in crate::replica) fn needs_value(&self) -> Option<&(Bytes, KeyMeta)> {
        let has_value = matches!(self.found, KeyMismatch::Leased(_));
        self.expected.as_ref().filter(|_| !has_value)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyMismatch {
    Nothing,
    OtherValue,
    /// The key has the right value, but is attached to a lease, which would delete it on expiry.
    Leased(Bytes),
}

/// The landmarks of a standby that has the keys of `state`.
pub fn landmarks(scope: &Scope, state: &PrimaryState) -> Landmarks {
    Landmarks::of(state.keys().map(|(key, _)| key)).renamed(|key| scope.to_standby(key))
}

/// Compares the ledger with `page`, which must contain all standby keys in `seen`. That range must
/// lie within one part of the scope.
#[must_use]
pub fn differences(
    scope: &Scope,
    state: &PrimaryState,
    seen: &KeyRange,
    page: Vec<KeyValue>,
) -> Vec<Difference> {
    let pairs = expected_keys(scope, state, seen)
        .merge_join_by(page, |(name, ..), there| name.cmp(&there.key));
    let differences = pairs.filter_map(|pair| {
        let (name, expected, found) = match pair {
            Left((name, key, meta)) => (name, Some((key, meta)), KeyMismatch::Nothing),
            Right(there) => (there.key, None, KeyMismatch::OtherValue),
            Both((name, key, meta), there)
                if state.digest_key().digest(&there.value) != meta.digest =>
            {
                (name, Some((key, meta)), KeyMismatch::OtherValue)
            }
            Both((name, key, meta), there) if there.lease != LeaseId(0) => {
                (name, Some((key, meta)), KeyMismatch::Leased(there.value))
            }
            Both(..) => return None,
        };
        Some(Difference {
            name,
            expected,
            found,
        })
    });
    differences.collect()
}

/// The keys that the standby should have in a range, in ascending order: the name in the standby,
/// the name on the primary, and the metadata.
pub fn expected_keys<'a>(
    scope: &'a Scope,
    state: &'a PrimaryState,
    range: &KeyRange,
) -> impl Iterator<Item = (Bytes, Bytes, KeyMeta)> + 'a {
    let range = scope.range_to_primary(range);
    let rows = range.map(|range| {
        let keys = state.keys_in(&range);
        keys.map(|(key, meta)| (Bytes::copy_from_slice(key), *meta))
            .collect::<Vec<_>>()
    });
    let rows = rows.into_iter().flatten();
    rows.filter_map(|(key, meta)| Some((scope.to_standby(&key)?, key, meta)))
}
