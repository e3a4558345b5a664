//! Chooses the base from which a past state is restored, or explains why there is none. Pure.

use itertools::Itertools as _;

use super::catalog::{Catalog, Range};
use super::object::{Base, Object, Timeline};
use super::time::Timestamp;
use crate::etcd::ids::Revision;
use crate::exit::{Cause, Fatal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Latest,
    /// The entries that had arrived by this time.
    Time(Timestamp),
    /// The entries up to the one that created this revision.
    Revision(Revision),
}

fn refusal(id: &'static str, message: String) -> Fatal {
    Fatal::new(Cause::Failed, message).with_id(id)
}

impl Target {
    fn is_at_or_after(self, base: Base) -> bool {
        match self {
            Self::Latest => true,
            Self::Time(time) => base.time <= time,
            Self::Revision(revision) => base.revision <= revision,
        }
    }
}

impl Catalog {
    /// Drops the objects of all other timelines.
    pub fn keep_only(&mut self, timeline: Timeline) -> Result<(), Fatal> {
        let known = self.timelines();
        if !known.contains(&timeline) {
            let known = known.iter().join(", ");
            let text = format!("the archive has no timeline {timeline}; hint: it has {known}");
            return Err(refusal("timeline-unknown", text));
        }
        self.bases.retain(|it| it.timeline == timeline);
        self.segments.retain(|it| it.timeline == timeline);
        Ok(())
    }

    /// The ranges, of which there is at least one.
    pub fn required_ranges(&self) -> Result<Vec<Range<'_>>, Fatal> {
        let text = "the archive has segments but no base, so nothing can be restored; hint: check \
                    the status of the instance that writes it";
        let ranges = Some(self.ranges()).filter(|it| !it.is_empty());
        ranges.ok_or_else(|| refusal("archive-empty", text.to_owned()))
    }

    /// The range that contains `target`, and its last base before the target. Whether the range
    /// reaches a revision is certain only once its entries are evaluated.
    pub fn choose(&self, target: Target) -> Result<(Range<'_>, &Object<Base>), Fatal> {
        let ranges = self.required_ranges()?;
        let contains = |range: &&Range<'_>| match target {
            // Timelines that were written at the same time belong to different clusters.
            Target::Latest => ranges.last().is_some_and(|it| it.from() <= range.until),
            Target::Time(time) => time <= range.until,
            Target::Revision(revision) => revision <= range.revision_bound(),
        };
        let found = ranges.iter().filter(contains);
        let found: Vec<_> = found
            .filter(|it| target.is_at_or_after(it.first.content))
            .collect();
        if !found.iter().map(|it| it.first.timeline).all_equal() {
            let describe =
                |it: &&Range<'_>| format!("{} ({} to {})", it.first.timeline, it.from(), it.until);
            let list = found.iter().map(describe).join(", ");
            let text = format!("several timelines match: {list}; hint: choose one with --timeline");
            return Err(refusal("timeline-ambiguous", text));
        }
        let range = *found.last().ok_or_else(|| self.not_restorable(target))?;
        if target == Target::Latest {
            self.check_is_end(range)?;
        }
        let base = range
            .bases
            .iter()
            .rfind(|it| target.is_at_or_after(it.content));
        Ok((range.clone(), base.copied().unwrap_or(range.first)))
    }

    /// Fails if the archive has later entries, so that a lost object cannot pass for its end.
    pub fn check_is_end(&self, newest: &Range<'_>) -> Result<(), Fatal> {
        let Some(next) = self.stranded(Some(newest)).next() else {
            return Ok(());
        };
        let missing = match next.timeline == newest.first.timeline {
            true => format!(
                "segment for entries {} to {}",
                newest.last.next(),
                next.content.after
            ),
            false => "base".to_owned(),
        };
        let text = format!(
            "the archive has no {missing} before {next}, so its latest state cannot be restored; \
             hint: the newest restorable state is at --until-time={}",
            newest.until
        );
        Err(refusal("archive-object-missing", text))
    }

    pub(super) fn not_restorable(&self, target: Target) -> Fatal {
        let (earlier, later): (Vec<_>, Vec<_>) =
            (self.ranges().into_iter()).partition(|it| target.is_at_or_after(it.first.content));
        let before = earlier.last().map(|it| format!("{} (earlier)", it.until));
        let after = later.iter().map(Range::from).min();
        let nearest = before
            .into_iter()
            .chain(after.map(|it| format!("{it} (later)")))
            .join(" or ");
        let what = match target {
            Target::Latest => "its latest state".to_owned(),
            Target::Time(time) => format!("the state at {time}"),
            Target::Revision(revision) => format!("revision {revision}"),
        };
        let text = format!(
            "the archive does not contain {what}; hint: the nearest --until-time that works is \
             {nearest}"
        );
        refusal("not-restorable", text)
    }
}
