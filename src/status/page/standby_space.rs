//! The section of the status page with the standby's space. It warns before the standby lacks the
//! space to follow the primary or to be promoted. Pure.

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_replica::ReplicationProgress;
use etcd_syncer_replica::standby::Space;
use indicatif::HumanBytes;
use serde::{Deserialize, Serialize};

/// The space of one member of the standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpacePage {
    pub used_bytes: u64,
    pub quota_bytes: u64,
    pub warning: Option<Message>,
}

impl SpacePage {
    /// The ledger has no sizes, so a leased key is taken to be as large as the average key.
    pub(crate) fn of(space: Space, progress: &ReplicationProgress) -> Self {
        let keys = progress.keys.max(1) as u64;
        let leased = progress.leased_keys as u64;
        let risk = if space.is_nearly_full() {
            Some("replication stops when it is full".to_owned())
        } else {
            (!space.has_room_for(space.used / keys * leased)).then(|| {
                let keys = pluralize(leased, "leased key");
                format!("a promotion stores {keys} again, which may not fit")
            })
        };
        let used = HumanBytes(space.used);
        let quota = HumanBytes(space.quota);
        Self {
            used_bytes: space.used,
            quota_bytes: space.quota,
            warning: risk.map(|risk| {
                message![
                    "the standby uses {used} of its quota of {quota}: {risk}",
                    hint = "raise its --quota-backend-bytes"
                ]
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_the_nearest_risk() {
        for (used, leased_keys, expected) in [
            (800, 0, None),
            (801, 0, Some("replication stops")),
            (700, 2, None),
            (700, 3, Some("stores 3 leased keys again")),
            (330, 10, None),
        ] {
            let progress =
                ReplicationProgress { keys: 10, leased_keys, ..ReplicationProgress::default() };
            let warning = SpacePage::of(Space { used, quota: 1_000 }, &progress).warning;
            let is_right = match (&warning, expected) {
                (Some(warning), Some(expected)) => warning.contains(expected),
                (warning, expected) => warning.is_none() && expected.is_none(),
            };
            assert!(is_right, "{used}, {leased_keys}: {warning:?}");
        }
    }
}
