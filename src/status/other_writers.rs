//! Reports the keys that other writers have in a shared scope. Pure.

use super::json_schema::Page;
use super::source::SourceRow;
use super::state::State;
use super::verdict::Finding;
use crate::standby::shared::SurveyCounts;
use crate::text::{Escape as _, message};

impl Page {
    pub(super) fn add_neighbours(&mut self, counts: &SurveyCounts) -> Option<Finding> {
        let SurveyCounts {
            foreign,
            shadowed,
            stopped_owner,
        } = counts;
        let shadowing = stopped_owner.as_ref().map(|stream| {
            let remedy = match self.source.traits().can_take_keys {
                true => "take them over with `etcd-syncer check --repair --take`",
                false => "delete them, so that this stream writes its own",
            };
            let stream = stream.in_quotes();
            State::Differs.because(
                message![
                    "stream {stream} has no running instance, and its keys shadow keys of this \
                     stream; hint: start that stream, or {remedy}"
                ]
                .with_id("keys-shadowed-by-stopped-stream"),
            )
        });
        for (name, keys, place) in [
            ("foreign", foreign, "besides"),
            ("shadowed", shadowed, "in place of"),
        ] {
            self.source
                .figures
                .insert(format!("{name}_keys"), keys.count);
            if keys.count > 0 {
                let text = format!(
                    "other clients or streams have {keys} {place} this stream's \
                    keys"
                );
                self.source.rows.push(SourceRow::new(name, text, false));
            }
        }
        shadowing
    }
}
