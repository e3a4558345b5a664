//! Limits the padding that an aligned standby may owe, and describes its effect on a move. Pure.
//!
//! After a long outage, the standby has the primary's keys within minutes, but etcd creates only
//! one revision for each write. A promotion must first write all revisions that are still missing.

use etcd_syncer_base::text::{Message, message};

/// Revisions per second, for the estimates in messages.
const PADDING_RATE: i64 = 4_000;
/// More missing revisions than this delay a failover by about a minute, and cause a warning.
const UNREPORTED_MAX: i64 = 200_000;
/// The most missing revisions that a move or a rejoin writes. More would take over ten minutes.
pub const RAISED_MAX: i64 = 2_000_000;
/// With more missing revisions, a standby stops being aligned, because padding would take most of a
/// day. A restore of the primary typically skips a billion revisions.
pub(super) const ALIGNED_GAP_MAX: i64 = 200_000_000;

/// The warning for an aligned standby that has yet to write `missing` padding revisions.
pub fn padding_warning(missing: i64) -> Option<Message> {
    if missing <= UNREPORTED_MAX {
        return None;
    }
    let minutes = (missing / PADDING_RATE).unsigned_abs().div_ceil(60);
    let failover = if missing > RAISED_MAX {
        "after a failover, ALL CLIENTS MUST BE RESTARTED"
    } else {
        "a failover has to write the rest first"
    };
    let warning = message![
        "the standby must still write {missing} padding revisions, which takes about {minutes} \
         min. Until then, a switchover cannot start, and {failover}",
        hint = "a running instance keeps writing those of the writes that it has replicated, and \
                the status shows how many remain"
    ];
    Some(warning.with_id("padding-owed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_has_the_time_and_the_effect_on_a_failover() {
        assert_eq!(padding_warning(-5), None);
        assert_eq!(padding_warning(200_000), None);
        for (missing, time, needs_restart) in [
            (200_001, "about 1 min", false),
            (2_000_000, "about 9 min", false),
            (2_000_001, "about 9 min", true),
            (60_000_000, "about 250 min", true),
        ] {
            let warning = padding_warning(missing).unwrap();
            assert!(warning.cause().contains(time), "{missing}");
            assert_eq!(warning.cause().contains("RESTARTED"), needs_restart);
        }
    }
}
