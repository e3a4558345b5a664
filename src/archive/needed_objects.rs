//! Decides which part of an archive a command must list to read one target. Pure.

use etcd_syncer_base::etcd::ids::RaftIndex;

use super::catalog::Catalog;
use super::object::{Base, Object, Timeline};
use super::restore_point::Target;

/// The part of a timeline from one base on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needed {
    pub(super) first_base: Object<Base>,
    /// Segments sort by their first entry, so the one that contains the index of `first_base`
    /// begins at an unknown index. The listing therefore starts one base earlier.
    pub(super) list_after: RaftIndex,
}

impl Catalog {
    /// Needs only the bases and notes. `None` if the whole timeline is needed, as it is wherever
    /// the dates of all ranges must show which of several histories a target means.
    pub(super) fn needed_for(
        &self,
        timeline: Timeline,
        target: Target,
        has_key: impl Fn(&Object<Base>) -> bool,
    ) -> Option<Needed> {
        let timelines = self.timelines();
        let has_one_history = timelines.iter().any(|end| {
            let ancestry = self.ancestry(*end);
            timelines.iter().all(|other| ancestry.contains(other))
        });
        let early = self.bases_of(timeline).take_while(|base| match target {
            Target::Latest => true,
            Target::Time(time) => base.content.time < time,
            Target::Revision(revision) => base.content.revision <= revision,
        });
        let usable = early.filter(|base| {
            self.is_readable(base.id()) && !self.is_doubted(base.id()) && has_key(base)
        });
        // The spare base stands in if the last one turns out to be damaged.
        let [.., earlier, spare, _last] = Vec::from_iter(usable)[..] else {
            return None;
        };
        has_one_history.then_some(Needed { first_base: *spare, list_after: earlier.content.index })
    }
}
