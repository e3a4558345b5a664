//! The results of the lookups for one entry. Pure.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use super::auth::Permission;

/// What was fetched for an entry that the primary state alone cannot decide.
#[derive(Clone, Default)]
pub struct Values {
    /// The values of the keys that the entry compares by order.
    values: BTreeMap<Bytes, Option<Bytes>>,
    /// For a grant: the role's permissions on the primary, which for the granted range are as the
    /// grant has left them.
    pub(in crate::pipeline) permissions: Option<Vec<Permission>>,
}

impl Values {
    /// Records the fetched value of `key`, or `None` if the key does not exist there.
    pub fn insert(&mut self, key: Bytes, value: Option<Bytes>) {
        self.values.insert(key, value);
    }

    /// True if the value or the absence of `key` has been recorded.
    pub fn knows(&self, key: &[u8]) -> bool {
        self.values.contains_key(key)
    }

    /// The recorded keys, in ascending order.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.values.keys()
    }

    /// The outer `None` means that `key` has not been fetched.
    pub(super) fn of(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        self.values.get(key).map(Option::as_ref)
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}
