//! Chooses the base from which a past state is restored, or explains why there is none. Pure.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{ToMessage, message};
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::catalog::Catalog;
use super::find_time::Moment;
use super::lineage::latest_of;
use super::note::Course;
use super::object::{Base, Object, Timeline};
use super::range::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Latest,
    /// The entries that had arrived by this time.
    Time(Timestamp),
    /// The entries up to the one that created this revision.
    Revision(Revision),
}

fn refusal(id: &'static str, message: impl ToMessage) -> Fatal {
    Fatal::new(Cause::Failed, message).with_id(id)
}

/// How a target is restored.
#[derive(Debug)]
pub struct Choice<'a> {
    pub range: Range<'a>,
    pub base: &'a Object<Base>,
    /// Set for a time.
    pub(super) moment: Option<Moment>,
    /// The clock was set back, so the time may also mean another state.
    pub is_time_ambiguous: bool,
}

impl Catalog {
    /// Fails unless the ranges belong to one group.
    fn require_one_group(&self, ranges: &[&Range<'_>]) -> Result<(), Fatal> {
        let mut groups = ranges.iter().map(|range| self.group_of(range.timeline()));
        if groups.all_equal() {
            return Ok(());
        }
        let mut choices = ranges.iter().map(|range| {
            let revision = range.last_base().content.revision;
            format!(
                "{} ({} to {}, last base at revision {revision})",
                range.timeline(),
                range.from(),
                range.until
            )
        });
        let list = choices.join(", ");
        let text = message!["several timelines match: {list}", hint = "choose one with --timeline"];
        Err(refusal("timeline-ambiguous", text))
    }

    /// Drops the objects of all timelines that are not joined with this one. The long-term bases of
    /// its predecessors stay.
    pub fn keep_only(&mut self, timeline: Timeline) -> Result<(), Fatal> {
        let mut known = self.timelines();
        known.extend(self.long_term.iter().map(|base| base.timeline));
        if !known.contains(&timeline) {
            let known = known.iter().join(", ");
            let text = message!["the archive has no timeline {timeline}", hint = "it has {known}"];
            return Err(refusal("timeline-unknown", text));
        }
        let ancestry = self.ancestry(timeline);
        self.long_term.retain(|base| ancestry.contains(&base.timeline));
        let kept = self.members_of(timeline);
        self.bases.retain(|base| kept.contains(&base.timeline));
        self.segments.retain(|segment| kept.contains(&segment.timeline));
        Ok(())
    }

    /// The ranges, of which there is at least one.
    pub fn required_ranges(&self) -> Result<Vec<Range<'_>>, Fatal> {
        let text = message![
            "the archive has segments but no base, so nothing can be restored",
            hint = "check \
                    the status of the instance that writes it"
        ];
        let ranges = Some(self.ranges()).filter(|ranges| !ranges.is_empty());
        ranges.ok_or_else(|| refusal("archive-empty", text))
    }

    /// Whether the chosen range reaches a revision is certain only once its entries are evaluated.
    pub fn choose(&self, target: Target) -> Result<Choice<'_>, Fatal> {
        let preferred = self.choices(target)?.into_iter().next();
        preferred.ok_or_else(|| self.not_restorable(target))
    }

    /// The ways to restore a target, which lie in timelines of one group. The first is preferred,
    /// and the others are for a state that its timeline turns out not to reach.
    pub(super) fn choices(&self, target: Target) -> Result<Vec<Choice<'_>>, Fatal> {
        let ranges =
            if self.long_term.is_empty() { self.required_ranges()? } else { self.ranges() };
        let found = match target {
            Target::Latest => self.choose_latest(&ranges)?,
            Target::Time(time) => self.choose_time(&ranges, time)?,
            Target::Revision(revision) => self.choose_revision(&ranges, revision)?,
        };
        if found.is_empty() { self.choose_long_term(target) } else { Ok(found) }
    }

    /// Only the exact time or revision of a long-term base selects that base.
    fn choose_long_term(&self, target: Target) -> Result<Vec<Choice<'_>>, Fatal> {
        let matching = self.long_term.iter().filter(|base| {
            target == Target::Time(base.content.time)
                || target == Target::Revision(base.content.revision)
        });
        let ranges = matching.rev().map(Range::of_base).collect_vec();
        self.require_one_group(&ranges.iter().collect_vec())?;
        Ok(ranges.iter().map(|range| self.last_base_of(range, |_| true)).collect())
    }

    /// The long-term bases whose states no range contains, the oldest first.
    pub fn long_term_points(&self) -> Vec<&Object<Base>> {
        let ranges = self.usable_ranges();
        let is_in_range = |base: &Object<Base>| {
            ranges.iter().any(|range| {
                range.timeline() == base.timeline
                    && (range.from()..=range.until).contains(&base.content.time)
            })
        };
        let points =
            self.long_term.iter().filter(|base| self.is_readable(base.id()) && !is_in_range(base));
        points.sorted_by_key(|base| base.content.time).collect()
    }

    fn choose_latest<'a>(&self, ranges: &[Range<'a>]) -> Result<Vec<Choice<'a>>, Fatal> {
        let ends = self.ends(ranges);
        self.require_one_group(&ends)?;
        let Some(end) = ends.last() else {
            return Ok(Vec::new());
        };
        self.check_is_end(end)?;
        let group = ranges.iter().filter(|range| self.are_joined(range.timeline(), end.timeline()));
        let latest = latest_of(group).into_iter();
        Ok(latest.map(|range| self.last_base_of(range, |_| true)).collect())
    }

    /// Prefers a recorded moment, and then the later one, since most steps correct the clock.
    fn choose_time<'a>(
        &self,
        ranges: &[Range<'a>],
        time: Timestamp,
    ) -> Result<Vec<Choice<'a>>, Fatal> {
        let mut found: Vec<(&Range<'_>, Moment)> = Vec::new();
        for range in ranges {
            found.extend(range.moments(time).into_iter().map(|moment| (range, moment)));
        }
        let is_current = |range: &&Range<'_>| {
            !found.iter().any(|(later, _)| self.replaces(later.timeline(), range.timeline()))
        };
        let matching = found.iter().map(|(range, _)| *range);
        self.require_one_group(&matching.filter(is_current).collect_vec())?;
        if found.iter().any(|(_, moment)| moment.is_recorded) {
            found.retain(|(_, moment)| moment.is_recorded);
        }
        let current = found.iter().rev().filter(|(range, _)| {
            !found.iter().any(|(later, _)| self.replaces(later.timeline(), range.timeline()))
        });
        // Timelines that are joined agree about a time, but one may have been held up.
        let current = current.unique_by(|(range, _)| range.timeline());
        let current = current.sorted_by_key(|(range, moment)| range.span_at(*moment));
        let choices = current.map(|(range, moment)| {
            let mut meanings = found.iter().filter(|(other, _)| {
                other.timeline() == range.timeline()
                    || !self.are_joined(other.timeline(), range.timeline())
            });
            Choice {
                moment: Some(*moment),
                is_time_ambiguous: meanings.nth(1).is_some()
                    || !moment.is_recorded && range.has_step_back(),
                ..self.last_base_of(range, |base| range.is_before(base, *moment))
            }
        });
        Ok(choices.collect())
    }

    fn choose_revision<'a>(
        &self,
        ranges: &[Range<'a>],
        revision: Revision,
    ) -> Result<Vec<Choice<'a>>, Fatal> {
        let found = ranges.iter().filter(|range| {
            (range.first.content.revision..=range.revision_bound()).contains(&revision)
        });
        let mut found = found.collect_vec();
        let continued = found.iter().flat_map(|range| {
            let links = self.links_before(range.timeline());
            links.take_while(|link| link.course == Course::Continues && !self.is_fork(link))
        });
        let continued = continued.map(|link| link.predecessor).collect_vec();
        found.retain(|range| !continued.contains(&self.group_of(range.timeline())));
        self.require_one_group(&found)?;
        // Unlike a watch, the log has the exact users, and the leases without keys.
        let found = found.into_iter().rev().unique_by(|range| range.timeline());
        let found = found.sorted_by_key(|range| range.timeline().feed);
        let choices = found.map(|range| self.last_base_of(range, |base| base.revision <= revision));
        Ok(choices.collect())
    }

    /// The chosen base, and then the earlier ones that may stand in for it, newest first. The first
    /// base of the range is tried even if an instance could not read it.
    pub(super) fn bases_for<'a>(&self, choice: &Choice<'a>) -> Vec<&'a Object<Base>> {
        let unusable = self.unusable();
        let earlier = choice.range.bases.iter().copied().rev().filter(|base| {
            *base < choice.base && (*base == choice.range.first || !unusable.contains(&base.id()))
        });
        std::iter::once(choice.base).chain(earlier).collect()
    }

    /// An earlier base stands in for one that is known to be damaged.
    fn last_base_of<'a>(&self, range: &Range<'a>, is_early: impl Fn(Base) -> bool) -> Choice<'a> {
        let unusable = self.unusable();
        let mut bases = range.bases.iter();
        let base = bases.rfind(|base| is_early(base.content) && !unusable.contains(&base.id()));
        Choice {
            base: base.unwrap_or(&range.first),
            range: range.clone(),
            moment: None,
            is_time_ambiguous: false,
        }
    }

    /// Fails if the archive has later entries, so that a lost object cannot pass for its end.
    pub fn check_is_end(&self, newest: &Range<'_>) -> Result<(), Fatal> {
        let Some(next) = self.stranded(newest).into_iter().next() else {
            return Ok(());
        };
        let missing = if next.timeline == newest.first.timeline {
            format!("segment for entries {} to {}", newest.last.next(), next.content.after)
        } else if self.has_base(next.timeline) {
            "segment".to_owned()
        } else {
            "base".to_owned()
        };
        let text = message![
            "the archive has no {missing} before {next}, so its latest state cannot be restored",
            hint = format!("the newest restorable state is at --until-time={}", newest.until)
        ];
        Err(refusal("archive-object-missing", text))
    }

    pub(super) fn not_restorable(&self, target: Target) -> Fatal {
        let starts_earlier = |range: &Range<'_>| match target {
            Target::Latest => true,
            Target::Time(time) => range.from() <= time,
            Target::Revision(revision) => range.first.content.revision <= revision,
        };
        let mut ranges = self.usable_ranges();
        let log_begins = ranges.iter().map(Range::from).min();
        let points = self.long_term_points();
        for point in &points {
            let place = ranges.iter().position(|range| range.from() > point.content.time);
            ranges.insert(place.unwrap_or(ranges.len()), Range::of_base(point));
        }
        let (earlier, later): (Vec<_>, Vec<_>) = ranges.into_iter().partition(starts_earlier);
        // Of two joined timelines, the one that starts later may end earlier.
        let before = earlier.last().map(|last| {
            let overlapping = earlier.iter().filter(|other| {
                other.timeline() != last.timeline()
                    && self.are_joined(other.timeline(), last.timeline())
            });
            let until = overlapping.map(|other| other.until).fold(last.until, Ord::max);
            format!("{until} (earlier)")
        });
        let after = later.iter().map(Range::from).min();
        let nearest = before
            .into_iter()
            .chain(after.map(|nearest| format!("{nearest} (later)")))
            .join(" or ");
        let what = match target {
            Target::Latest => "its latest state".to_owned(),
            Target::Time(time) => format!("the state at {time}"),
            Target::Revision(revision) => format!("revision {revision}"),
        };
        let mut text = message!["the archive does not contain {what}"];
        if let Target::Revision(_) = target
            && let Some(next) = later.first()
        {
            let revision = next.first.content.revision;
            text = text.with_hint(format!("the next revision that it contains is {revision}"));
        }
        if let Some(begins) = log_begins
            && earlier.last().is_some_and(|range| range.first.is_long_term && range.until < begins)
        {
            text = text.with_hint(format!(
                "before {begins}, it has only the states of its long-term bases"
            ));
        }
        text = text.with_hint(format!("the nearest --until-time that works is {nearest}"));
        refusal("not-restorable", text)
    }
}
