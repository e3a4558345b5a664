//! The section of the status page with the number of keys in scope. Pure.
//!
//! The number comes from the primary state, because etcd blocks all writes while it counts keys.

use serde::{Deserialize, Serialize};

use super::phase::PhaseName;

/// As of the last replicated entry, so both numbers are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysPage {
    pub primary: Option<u64>,
    pub standby: Option<u64>,
}

impl KeysPage {
    /// Only while streaming does the primary state describe the standby.
    pub(crate) fn of(keys: Option<usize>, phase: &PhaseName) -> Self {
        let keys = keys.filter(|_| *phase == PhaseName::Streaming).map(|keys| keys as u64);
        Self { primary: keys, standby: keys }
    }

    /// True if the scope matches no key, as far as is known.
    pub fn is_empty_scope(self) -> bool {
        self.standby == Some(0)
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
}
