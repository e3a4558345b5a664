//! Reports the keys that other writers have in a shared scope. Pure.

use etcd_syncer_base::text::{Command, Escape as _, message};
use etcd_syncer_replica::standby::shared::{OwnerlessSample, SurveyCounts};

use super::verdict::Finding;
use crate::facts::readings::Readings;
use crate::page::source::{SourcePage, SourceRow};
use crate::page::state::State;

impl SourcePage {
    pub(crate) fn add_other_writers(&mut self, counts: &SurveyCounts) {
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

pub(crate) fn why_ownerless(readings: &Readings) -> Option<Finding> {
    let OwnerlessSample { keys, stopped_stream } =
        readings.ownerless.as_ref().filter(|sample| sample.keys.count > 0)?;
    let why = match stopped_stream {
        Some(stream) => message![
            format!("stream {} has no running instance for its {keys}", stream.in_quotes()),
            hint = "let that stream replicate them again, or list them and decide with ",
            Command::syncer("adopt-keys")
        ]
        .with_id("keys-shadowed-by-stopped-stream"),
        None => message![
            "no record shows whether a stream or an application wrote {keys}, so they do not \
             follow the source",
            hint = "list them and decide with ",
            Command::syncer("adopt-keys")
        ]
        .with_id("ownership-unknown"),
    };
    Some(State::Differs.because(why))
}
