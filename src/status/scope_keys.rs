//! The section of the status page with the number of keys in scope in each cluster. Pure.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysPage {
    /// `None` if `--primary-endpoints` is not set, or no member responds there.
    pub primary: Option<u64>,
    pub standby: Option<u64>,
}

impl KeysPage {
    /// Drops a stale count of zero, taken before the first key in scope was replicated.
    #[must_use]
    pub(super) fn without_stale_zero(self, has_keys: bool) -> Self {
        let fresh = |count: Option<u64>| count.filter(|keys| *keys > 0 || !has_keys);
        Self {
            primary: fresh(self.primary),
            standby: fresh(self.standby),
        }
    }

    /// True if the scope matches no key, as far as is known.
    #[must_use]
    pub fn is_empty_scope(self) -> bool {
        self.standby == Some(0) && self.primary.unwrap_or_default() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_count_of_zero_is_dropped() {
        let none = KeysPage {
            primary: None,
            standby: Some(0),
        };
        assert_eq!(none.without_stale_zero(false), none);
        assert_eq!(none.without_stale_zero(true), KeysPage::default());
        let some = KeysPage {
            primary: Some(2),
            standby: Some(1),
        };
        assert_eq!(some.without_stale_zero(true), some);
    }

    #[test]
    fn a_scope_is_empty_if_neither_cluster_has_a_key() {
        for (primary, standby, expected) in [
            (Some(0), Some(0), true),
            (None, Some(0), true),
            (Some(3), Some(0), false),
            (Some(0), Some(3), false),
            (None, None, false),
            (Some(0), None, false),
        ] {
            let keys = KeysPage { primary, standby };
            assert_eq!(keys.is_empty_scope(), expected, "{keys:?}");
        }
    }
}
