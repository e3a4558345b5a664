//! Compares a range of the standby's keys with the ledger. Used by the audit and by the repair of
//! stray writes. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::resolve::{KeyMeta, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use itertools::EitherOrBoth::{Both, Left, Right};
use itertools::Itertools as _;

use crate::standby::KeyValue;

/// A key that the standby should have, according to the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedKey {
    /// The key's name in the standby.
    pub name: Bytes,
    /// The key's name on the primary.
    pub key: Bytes,
    pub meta: KeyMeta,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The key's name in the standby.
    pub name: Bytes,
    /// `None` if the key should not exist.
    pub expected: Option<ExpectedKey>,
    pub found: KeyMismatch,
}

impl Difference {
    /// The expected key, if a repair must fetch its value.
    pub(crate) fn needs_value(&self) -> Option<&ExpectedKey> {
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
pub fn differences(
    scope: &Scope,
    state: &PrimaryState,
    seen: &KeyRange,
    page: Vec<KeyValue>,
) -> Vec<Difference> {
    let mismatch = |expected: ExpectedKey, found| Difference {
        name: expected.name.clone(),
        expected: Some(expected),
        found,
    };
    expected_keys(scope, state, seen)
        .merge_join_by(page, |expected, stored| expected.name.cmp(&stored.key))
        .filter_map(|pair| match pair {
            Left(expected) => Some(mismatch(expected, KeyMismatch::Nothing)),
            Right(stored) => Some(Difference {
                name: stored.key,
                expected: None,
                found: KeyMismatch::OtherValue,
            }),
            Both(expected, stored)
                if state.digest_key().digest(&stored.value) != expected.meta.digest =>
            {
                Some(mismatch(expected, KeyMismatch::OtherValue))
            }
            Both(expected, stored) if stored.lease != LeaseId(0) => {
                Some(mismatch(expected, KeyMismatch::Leased(stored.value)))
            }
            Both(..) => None,
        })
        .collect()
}

/// The keys that the standby should have in a range, in ascending order.
pub fn expected_keys<'a>(
    scope: &'a Scope,
    state: &'a PrimaryState,
    range: &KeyRange,
) -> impl Iterator<Item = ExpectedKey> + 'a {
    let range = scope.range_to_primary(range);
    let rows = range.map(|range| {
        let keys = state.keys_in(&range);
        keys.map(|(key, meta)| (Bytes::copy_from_slice(key), *meta)).collect::<Vec<_>>()
    });
    let rows = rows.into_iter().flatten();
    rows.filter_map(|(key, meta)| {
        let name = scope.to_standby(&key)?;
        Some(ExpectedKey { name, key, meta })
    })
}
