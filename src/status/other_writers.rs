//! Reports the keys that other writers have in a shared scope. Pure.

use super::json_schema::Page;
use super::source::SourceRow;
use crate::standby::shared::SurveyCounts;
use crate::text::{Escape as _, message};

impl Page {
    pub(super) fn add_neighbours(&mut self, counts: &SurveyCounts) {
        let SurveyCounts {
            foreign,
            shadowed,
            stopped_owner,
        } = counts;
        if let Some(stream) = stopped_owner {
            let remedy = match self.source.traits().can_take_keys {
                true => "take them with `etcd-syncer check --repair --take`",
                false => "delete them, so that this stream puts its own",
            };
            let stream = stream.in_quotes();
            self.not_in_sync.get_or_insert(message![
                "stream {stream} has no process, and its keys stand in the place of this stream's: \
                 start it, or {remedy}"
            ]);
        }
        for (name, keys, place) in [
            ("foreign", foreign, "beside"),
            ("shadowed", shadowed, "in the place of"),
        ] {
            self.source
                .figures
                .insert(format!("{name}_keys"), keys.count);
            if keys.count > 0 {
                let text = format!("other writers have {keys} {place} this stream's");
                self.source.rows.push(SourceRow::new(name, text, false));
            }
        }
    }
}
