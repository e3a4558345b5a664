//! The section of the status page with the number of keys in scope. Pure.
//!
//! The number comes from the primary state, because etcd blocks all writes while it counts keys.

use serde::{Deserialize, Serialize};

use super::phase::PhaseName;

/// As of the last replicated entry, so both numbers are the same. Only an earlier version counts in
/// each cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysPage {
    pub primary: Option<u64>,
    pub standby: Option<u64>,
}

impl KeysPage {
    /// Only while streaming does the primary state describe the standby.
    pub(super) fn of(keys: Option<usize>, phase: &PhaseName) -> Self {
        let keys = keys.filter(|_| *phase == PhaseName::Streaming).map(|keys| keys as u64);
        Self { primary: keys, standby: keys }
    }

    /// True if the scope matches no key, as far as is known.
    pub fn is_empty_scope(self) -> bool {
        self.standby == Some(0) && self.primary.unwrap_or_default() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_is_called_empty_only_while_streaming() {
        let is_empty = |keys, phase| KeysPage::of(keys, &phase).is_empty_scope();
        assert!(is_empty(Some(0), PhaseName::Streaming));
        assert!(!is_empty(Some(3), PhaseName::Streaming));
        assert!(!is_empty(None, PhaseName::Streaming));
        assert!(!is_empty(Some(0), PhaseName::Installing));
    }

    /// An instance of an earlier version reports two separate counts.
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
