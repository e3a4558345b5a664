//! Limits the padding that a standby may owe, and describes its effect on a move. Pure.
//!
//! After a merge, the standby has the primary's keys but not its revision, because etcd creates
//! only one revision for each write. A move must first write all that are still missing.

use etcd_syncer_base::text::{Command, Message, message};

/// Revisions per second, for estimates.
pub(crate) const PADDING_RATE: i64 = 4_000;
/// More missing revisions than this delay a move by about a minute.
pub(crate) const QUICK_MAX: i64 = 200_000;
/// The most missing revisions that a move writes. More would take about ten minutes.
pub const RAISED_MAX: i64 = 2_000_000;
/// The most revisions of a snapshot that are written one by one. More would take over an hour.
pub const FIRST_GAP_MAX: i64 = 20_000_000;
/// With more missing revisions, a standby stops being aligned, because padding would take most of a
/// day. A restore of the primary typically skips a billion revisions.
pub(super) const ALIGNED_GAP_MAX: i64 = 200_000_000;

/// What more than [`RAISED_MAX`] missing revisions mean for the operator.
pub const OUT_OF_REACH: &str = "a move refuses until ALL CLIENTS ARE STOPPED";

/// An estimate of the time that `missing` padding revisions take.
pub fn padding_time(missing: i64) -> String {
    let minutes = (missing / PADDING_RATE).unsigned_abs().div_ceil(60).max(1);
    if minutes < 120 { format!("about {minutes} min") } else { format!("about {} h", minutes / 60) }
}

/// The warning for an aligned standby that has yet to write `missing` padding revisions.
pub fn padding_warning(missing: i64) -> Option<Message> {
    if missing <= QUICK_MAX {
        return None;
    }
    let time = padding_time(missing);
    let effect =
        if missing > RAISED_MAX { OUT_OF_REACH } else { "a move has to wait for the rest" };
    let warning = message![
        "the standby must still write {missing} padding revisions, which takes {time}. Until then, \
         {effect}",
        hint = "a running instance keeps writing those of the writes that it has replicated, and \
                the status shows how many remain"
    ];
    Some(warning.with_id("padding-owed"))
}

/// The command that seeds a standby. `source` is set unless the stream has a learner.
pub fn seed_command(source: Option<&str>) -> Command {
    let seed = Command::syncer("seed seed.db");
    match source {
        Some(source) => seed.option("source", source),
        None => seed,
    }
}

/// The refusal of an empty standby that lacks more than [`FIRST_GAP_MAX`] revisions.
pub fn seed_needed(missing: i64, source: Option<&str>) -> Message {
    let time = padding_time(missing);
    message![
        "an empty standby would have to write {missing} revisions to reach the primary's, which \
         takes {time}",
        hint = "seed the standby: ",
        seed_command(source),
        " writes a copy of the primary and prints the next steps"
    ]
    .with_id("seed-needed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_has_the_time_and_the_effect_on_a_move() {
        assert_eq!(padding_warning(-5), None);
        assert_eq!(padding_warning(200_000), None);
        for (missing, time, needs_stop) in [
            (200_001, "about 1 min", false),
            (2_000_000, "about 9 min", false),
            (2_000_001, "about 9 min", true),
            (60_000_000, "about 4 h", true),
        ] {
            let warning = padding_warning(missing).unwrap();
            assert!(warning.cause().contains(time), "{missing}");
            assert_eq!(warning.cause().contains(OUT_OF_REACH), needs_stop);
        }
    }
}
