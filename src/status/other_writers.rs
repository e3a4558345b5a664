//! Reports the keys that other writers have in a shared scope. Pure.

use etcd_syncer_base::text::{Command, Escape as _, message};
use etcd_syncer_replica::standby::shared::SurveyCounts;

use super::readings::Readings;
use super::source::{SourcePage, SourceRow};
use super::state::State;
use super::verdict::Finding;

impl SourcePage {
    pub(super) fn add_other_writers(&mut self, counts: &SurveyCounts) {
        for (name, keys, place) in
            [("foreign", &counts.foreign, "besides"), ("shadowed", &counts.shadowed, "in place of")]
        {
            self.figures.insert(format!("{name}_keys"), keys.count);
            if keys.count > 0 {
                let text =
                    format!("other clients or streams have {keys} {place} this stream's keys");
                self.rows.push(SourceRow::new(name, text, false));
            }
        }
    }
}

pub(super) fn why_undecided(readings: &Readings) -> Option<Finding> {
    let keys = readings.undecided_keys.as_ref()?;
    let why = message![
        "a move has left no record of whether this stream or an application wrote {keys}, so they \
         do not follow the source",
        hint = "list them and decide with ",
        Command::syncer("adopt-keys")
    ];
    Some(State::Differs.because(why.with_id("ownership-unknown")))
}

/// Finds a stopped stream whose keys keep this stream from writing its own.
pub(super) fn why_shadowed(readings: &Readings) -> Option<Finding> {
    let counts = readings.other_writers.as_ref()?;
    let stream = counts.stopped_owner.as_ref()?.in_quotes();
    let remedy = if readings.traits.can_take_keys {
        "take them over with `etcd-syncer check --repair --take`"
    } else {
        "delete them, so that this stream writes its own"
    };
    let why = message![
        "stream {stream} has no running instance, and its keys shadow keys of this stream",
        hint = "start that stream, or {remedy}"
    ];
    Some(State::Differs.because(why.with_id("keys-shadowed-by-stopped-stream")))
}
