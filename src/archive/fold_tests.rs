//! Tests that a folded catalog decides as the one with every segment does.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::VersionRange;
use fastrand::Rng;
use itertools::Itertools as _;

use super::fold::UNFOLDED_SEGMENTS;
use super::note::SummaryName;
use super::object::Tag;
use super::retention::Retention;
use super::run::count_segments;
use super::span::Span;
use super::*;

const START: u64 = 1_800_000_000_000;

/// Adds each object to two catalogs, and folds one of them now and then.
struct Recording {
    exact: Catalog,
    folded: Catalog,
    timeline: Timeline,
    index: u64,
    time: u64,
    patch: u32,
    /// The clock or the index may step back. A new segment may then sort within an earlier run, and
    /// the catalogs agree only once that run has been listed again.
    steps_back: bool,
}

impl Recording {
    fn new() -> Self {
        let mut recording = Self {
            exact: Catalog::default(),
            folded: Catalog::default(),
            timeline: Timeline::parse("c1-1").unwrap(),
            index: 10,
            time: START,
            patch: 0,
            steps_back: false,
        };
        recording.add_base();
        recording
    }

    fn add(&mut self, name: &str) {
        for catalog in [&mut self.exact, &mut self.folded] {
            catalog.add(name, 10, Tag(self.time));
        }
    }

    fn add_base(&mut self) {
        let content = Base {
            index: RaftIndex(self.index),
            time: Timestamp(self.time + 1),
            revision: Revision(self.index.cast_signed()),
            is_first: false,
        };
        self.add(&Object::of(self.timeline, content, b"").to_string());
    }

    fn add_segment(&mut self, entries: u64) -> Object<Segment> {
        self.time += 4000;
        let content = Segment {
            after: RaftIndex(self.index),
            time: Timestamp(self.time),
            last: RaftIndex(self.index + entries),
            versions: Some(VersionRange::exactly(Version::new(3, 6, self.patch))),
        };
        self.index += entries;
        let segment = Object::of(self.timeline, content, b"");
        self.add(&segment.to_string());
        segment
    }

    /// `rarity` is the number of segments for each kind of incident.
    fn random(random: &mut Rng, segments: usize, rarity: u32) -> Self {
        let mut recording = Self::new();
        recording.steps_back = random.bool();
        let mut is_idle = false;
        let mut committed = recording.index;
        for _ in 0..segments {
            // An instance that receives entries again is not idle before it has caught up.
            let entries = match (recording.index < committed, is_idle) {
                (true, _) => random.u64(1..4),
                (false, true) => 0,
                (false, false) => random.u64(..4),
            };
            let segment = recording.add_segment(entries);
            committed = committed.max(recording.index);
            match random.u32(..rarity) {
                0 | 1 => recording.add_base(),
                2 => recording.index += 2,
                3 if recording.steps_back => recording.index -= 2,
                4 => recording.time += 500_000,
                5 if recording.steps_back => recording.time -= 300_000,
                6 => recording.patch += 1,
                7 => is_idle = !is_idle,
                8 => {
                    let damage = recording.exact.damage_of(segment.id());
                    recording.exact.notes.insert(damage);
                    recording.folded.notes.insert(damage);
                }
                9..20 => recording.folded.fold(),
                _ => {}
            }
        }
        recording.folded.fold();
        recording
    }

    /// The catalog after each of its runs has been listed again.
    fn relisted(&self) -> Catalog {
        let mut catalog = self.exact.clone();
        catalog.fold();
        catalog
    }

    /// The folded catalog, which is relisted only if new segments may sort within its runs.
    fn settled(&self) -> Catalog {
        if self.steps_back { self.relisted() } else { self.folded.clone() }
    }

    fn segments_in(&self, span: Span) -> impl Iterator<Item = Object<Segment>> {
        let segments = self.exact.unfolded_segments();
        segments.filter(move |segment| span.contains(segment))
    }

    /// Omits an overlapping segment that has arrived after the folding, and stands on its own.
    fn members_of(&self, run: &Object<Run>, folded: &Catalog) -> Vec<Object<Run>> {
        let listed = self.segments_in(run.span()).map(Object::from);
        let members = listed.filter(|other| other == run || !folded.segments.contains(other));
        members.collect()
    }

    fn expired(&self, catalog: &Catalog, period: Duration) -> Catalog {
        let retention = Retention {
            policy: Policy::of_period(period),
            now: Timestamp(self.time),
            stalled_for: Duration::ZERO,
        };
        catalog.expired(self.timeline, retention)
    }
}

fn describe_ranges(catalog: &Catalog) -> Vec<String> {
    let ranges = catalog.usable_ranges().into_iter();
    let described = ranges.map(|range| {
        let bases = range.bases.iter().join(" ");
        format!("{bases}: {} to {} at {}", range.from(), range.until, range.last)
    });
    described.collect()
}

#[test]
fn folding_changes_no_range_gap_choice_or_schedule() {
    for seed in 0..100 {
        let mut random = Rng::with_seed(seed);
        let recording = Recording::random(&mut random, 500, 250);
        let exact = &recording.exact;
        let relisted = recording.relisted();
        for (by_runs, by_segments) in
            recording.folded.usable_ranges().iter().zip_eq(exact.usable_ranges())
        {
            assert_eq!(by_runs.bases, by_segments.bases, "seed {seed}");
            assert_eq!(by_runs.last, by_segments.last, "seed {seed}");
            // A base that has come to lie within a run may only delay the start of its range.
            let starts_earlier = by_runs.start_time() < by_segments.start_time();
            assert!(recording.steps_back || !starts_earlier, "seed {seed}");
        }
        let folded = &relisted;
        assert!(recording.steps_back || folded.segments.len() < 150, "seed {seed}");
        assert_eq!(folded.segments_of_changed_runs(exact), [], "seed {seed}");
        for run in folded.segments.iter().filter(|run| run.is_folded()) {
            assert_eq!(
                recording.members_of(run, folded).len(),
                count_segments([run]),
                "seed {seed}"
            );
        }
        assert_eq!(folded.count_objects(), exact.count_objects(), "seed {seed}");
        assert_eq!(describe_ranges(folded), describe_ranges(exact), "seed {seed}");
        for (by_runs, by_segments) in folded.gaps().into_iter().zip_eq(exact.gaps()) {
            // After a step back of the clock, a gap may begin within a run, and then includes it.
            let may_be_wider = recording.steps_back;
            assert_eq!(by_runs.until, by_segments.until, "seed {seed}");
            assert!(
                by_runs == by_segments || may_be_wider && by_runs.from < by_segments.from,
                "seed {seed}"
            );
        }
        let now = Timestamp(recording.time);
        let [by_runs, by_segments] = [folded, exact]
            .map(|catalog| catalog.why_base_is_due(recording.timeline, Policy::OFF, now));
        assert_eq!(by_runs, by_segments, "seed {seed}");
        for _ in 0..20 {
            let time = Timestamp(START - 100_000 + 1000 * random.u64(..3000));
            let [by_runs, by_segments] = [folded, exact].map(|catalog| {
                let choice = catalog.choose(Target::Time(time)).ok()?;
                let is_recorded = choice.moment?.is_recorded;
                // Beside overlaps, a run may add the warning that a time is ambiguous.
                let is_ambiguous = choice.is_time_ambiguous || recording.steps_back && !is_recorded;
                Some((*choice.base, is_recorded, is_ambiguous))
            });
            assert_eq!(by_runs, by_segments, "seed {seed} at {time}");
        }
    }
}

#[test]
fn folding_expires_the_same_bases_and_no_further_segment() {
    for seed in 0..100 {
        let mut random = Rng::with_seed(seed);
        let recording = Recording::random(&mut random, 500, 250);
        for _ in 0..5 {
            let period = Duration::from_secs(random.u64(1..2000));
            let relisted = recording.relisted();
            let folded = &recording.settled();
            let by_runs = recording.expired(folded, period);
            let by_segments = recording.expired(&recording.exact, period);
            assert!(by_runs.bases.is_subset(&by_segments.bases), "seed {seed}");
            // A base may come to lie within a run, and then waits for the next listing of that run.
            let oldest_kept = |expired: &Catalog| {
                let mut kept = recording.exact.bases.difference(&expired.bases);
                kept.next().map(|base| base.content.index)
            };
            let by_relisted = recording.expired(&relisted, period);
            assert_eq!(oldest_kept(&by_relisted), oldest_kept(&by_segments), "seed {seed}");
            for run in &by_runs.segments {
                let has_expired = |segment| by_segments.segments.contains(segment);
                let members = recording.members_of(run, folded);
                assert!(members.iter().all(has_expired), "seed {seed}: {run:?}");
            }
        }
    }
}

#[test]
fn a_summary_and_the_listing_around_it_have_each_segment_once() {
    let mut summarised = 0;
    for seed in 0..20 {
        let mut random = Rng::with_seed(seed);
        let recording = Recording::random(&mut random, 4000, 3000);
        let Recording { exact, timeline, .. } = &recording;
        let folded = &recording.settled();
        let chains = folded.chains_to_store(*timeline, random.bool());
        let content = folded.encode_summary(*timeline, &chains).unwrap();
        let name = SummaryName::default().successor(&content);
        let summary = Catalog::decode_summary(*timeline, name, &content).unwrap();
        let mut listed = Catalog {
            bases: exact.bases.clone(),
            notes: exact.notes.clone(),
            ..Catalog::default()
        };
        let spans = listed.take_chains(*timeline, &summary, |_| false);
        summarised += count_segments(&listed.segments);
        for segment in spans.into_iter().flat_map(|span| recording.segments_in(span)) {
            listed.add(&segment.to_string(), 10, exact.tag_of(segment.id()));
        }
        assert_eq!(listed.count_objects(), exact.count_objects(), "seed {seed}");
        let ends =
            |catalog: &Catalog| Vec::from_iter(catalog.ranges().iter().map(|range| range.last));
        assert_eq!(ends(&listed), ends(exact), "seed {seed}");
        let is_unchanged = listed.segments_of_changed_runs(exact).is_empty();
        assert!(recording.steps_back || is_unchanged, "seed {seed}");

        let mut damaged = content.clone();
        damaged[random.usize(..content.len())] ^= 1;
        assert!(Catalog::decode_summary(*timeline, name, &damaged).is_none());
    }
    assert!(summarised > 20_000, "{summarised}");
}

#[test]
fn a_day_adds_a_few_runs_and_an_overwritten_segment_changes_its_run() {
    let mut recording = Recording::new();
    for _ in 0..2 {
        for _ in 0..21_600 {
            recording.add_segment(1);
        }
        recording.add_base();
        recording.folded.fold();
    }
    let runs = recording.folded.segments.len() - UNFOLDED_SEGMENTS;
    assert_eq!(runs, 8);

    let overwritten = *recording.exact.segments.iter().nth(21_000).unwrap();
    recording.exact.tags.insert(overwritten.id(), Tag(1));
    let suspects = recording.folded.segments_of_changed_runs(&recording.exact);
    assert!(suspects.len() < 2000 && suspects.contains(&overwritten));
}

/// A large base takes so long to upload that its index already lies within a run.
#[test]
fn a_run_across_a_base_neither_extends_its_range_nor_calls_for_another_base() {
    let mut recording = Recording::new();
    for _ in 0..500 {
        recording.add_segment(1);
    }
    recording.folded.fold();
    let mut catalog = recording.folded;
    let first = catalog.bases.pop_first().unwrap();
    let content =
        Base { index: RaftIndex(300), time: Timestamp(START + 290 * 4000 + 1), ..first.content };
    catalog.bases.insert(first.with_content(content));
    let mut long = catalog.segments.extract_if(.., Object::is_folded).next().unwrap();
    long.bytes = 1 << 40;
    catalog.segments.insert(long);
    assert_eq!(catalog.ranges()[0].from(), content.time);
    let now = Timestamp(recording.time);
    assert_eq!(catalog.why_base_is_due(first.timeline, Policy::OFF, now), None);
    assert!(catalog.choose(Target::Time(Timestamp(content.time.0 - 1))).is_err());
    let later = catalog.choose(Target::Time(Timestamp(content.time.0 + 9000)));
    assert!(!later.unwrap().is_time_ambiguous);
}
