//! Tests the archive's decisions against a model, and its parsers.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::VersionRange;
use itertools::Itertools as _;

use super::base_schedule::BaseReason;
use super::note::{Note, Verdict};
use super::object::Tag;
use super::retention::Retention;
use super::*;

fn timeline(number: u64) -> Timeline {
    Timeline::parse(&format!("c1-{number}")).unwrap()
}

/// Each entry takes a millisecond, and each timeline starts after the previous one.
fn base(line: u64, index: u64) -> Object<Base> {
    let content = Base {
        index: RaftIndex(index),
        time: Timestamp(line * 100 + index),
        revision: Revision(index.cast_signed()),
        is_first: true,
    };
    Object::of(timeline(line), content, b"base")
}

fn log(line: u64, after: u64, last: u64, patch: u32) -> Object<Run> {
    let content = Segment {
        after: RaftIndex(after),
        time: Timestamp(line * 100 + last),
        last: RaftIndex(last),
        versions: Some(VersionRange::exactly(Version::new(3, 6, patch))),
    };
    Object::of(timeline(line), content, b"segment").into()
}

fn link(line: u64, relation: Relation, predecessor: u64) -> Note {
    let link = Link {
        relation,
        predecessor: timeline(predecessor),
        time: Timestamp(line * 100),
        course: Course::Continues,
    };
    Note::Link { timeline: timeline(line), origin: Origin::Follows(link) }
}

/// A listing with gaps and overlaps, and the times that it can restore.
fn random_catalog(random: &mut fastrand::Rng) -> (Catalog, BTreeSet<u64>) {
    let mut catalog = Catalog::default();
    let mut entries = BTreeSet::new();
    let mut times = BTreeSet::new();
    for _ in 0..random.usize(1..6) {
        let base = base(random.u64(..2), random.u64(..40));
        catalog.add(&base.to_string(), 1, Tag(0));
        times.insert(base.content.time.0);
    }
    for _ in 0..random.usize(..40) {
        let line = random.u64(..2);
        let after = random.u64(..40);
        let length = random.u64(..8);
        catalog.add(&log(line, after, after + length, 0).to_string(), 1, Tag(0));
        entries.extend((1..=length).map(|offset| line * 100 + after + offset));
    }
    for entry in entries {
        if times.contains(&(entry - 1)) {
            times.insert(entry);
        }
    }
    (catalog, times)
}

fn restorable(catalog: &Catalog) -> BTreeSet<u64> {
    let times = (0..50).chain(100..150);
    times.filter(|time| catalog.choose(Target::Time(Timestamp(*time))).is_ok()).collect()
}

#[test]
fn a_time_is_restorable_or_in_a_gap_and_retention_keeps_its_window() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut catalog, mut times) = random_catalog(&mut random);
        assert_eq!(restorable(&catalog), times, "seed {seed}");
        let gaps = catalog.gaps();
        let newest = *times.last().unwrap();
        for time in *times.first().unwrap()..=newest {
            let is_gap = gaps.iter().any(|gap| gap.from.0 < time && time < gap.until.0);
            assert_ne!(is_gap, times.contains(&time), "seed {seed} at {time}");
        }
        let has_later = catalog.segments.iter().any(|segment| segment.content.time.0 > newest);
        assert_eq!(catalog.choose(Target::Latest).is_err(), has_later, "seed {seed}");

        let since = random.u64(..200);
        catalog.notes.insert(link(1, Relation::SameCluster, 0));
        let retention = Retention {
            policy: Policy::of_period(Duration::from_millis(200 - since)),
            now: Timestamp(200),
            stalled_for: Duration::ZERO,
        };
        catalog.remove(&catalog.expired(timeline(1), retention));
        assert!(
            times.split_off(&since.min(newest)).is_subset(&restorable(&catalog)),
            "seed {seed}"
        );
        let old = catalog.bases.iter().filter(|base| base.content.time.0 < since);
        // The horizon is the end of a segment, which has up to eight entries.
        assert!(old.filter(|base| base.content.time.0 + 8 < since).count() <= 1, "seed {seed}");
    }
}

#[test]
fn entries_that_arrive_again_keep_their_first_times() {
    let first = [log(0, 4, 8, 0), log(0, 8, 12, 0)];
    let mut again = log(0, 2, 15, 0);
    again.content.time = Timestamp(90);
    again.content.first_time = Timestamp(90);
    let catalog = Catalog {
        bases: [base(0, 4)].into(),
        segments: [first[0], first[1], again].into(),
        ..Catalog::default()
    };
    assert_eq!(catalog.ranges()[0].segments, [&first[0], &first[1], &again]);
}

#[test]
fn a_base_is_due_after_a_gap_an_upgrade_a_day_or_a_long_log() {
    use BaseReason::{Age, Gap, LogSize, Upgrade};
    let day = 24 * 3600 * 1000;
    let of_size = |bytes| {
        let mut segment = log(0, 20, 30, 0);
        segment.bytes = bytes;
        segment
    };
    for (next, now, expected) in [
        (log(0, 20, 30, 0), day, None),
        (log(0, 21, 30, 0), 0, Some(Gap)),
        (log(0, 21, 21, 0), 0, Some(Gap)),
        (log(1, 20, 30, 0), 0, Some(Gap)),
        (log(0, 20, 30, 1), 0, Some(Upgrade)),
        (log(0, 20, 30, 0), day + 11, Some(Age)),
        (log(0, 20, 3_000_000, 0), 0, Some(LogSize)),
        (of_size(60 << 20), 0, None),
        (of_size(70 << 20), 0, Some(LogSize)),
    ] {
        let catalog = Catalog {
            bases: [base(0, 10)].into(),
            segments: [log(0, 5, 20, 0), next].into(),
            ..Catalog::default()
        };
        let due =
            catalog.why_base_is_due(next.timeline, Duration::from_millis(7 * day), Timestamp(now));
        assert_eq!(due, expected, "{next}");
    }
}

#[test]
fn a_torn_or_changed_frame_is_no_record() {
    let frame = segment::framed(&Record { time: 5, after: 7, ..Record::default() });
    let take = |bytes: &[u8]| segment::take_frame(&mut Bytes::copy_from_slice(bytes));
    assert!(take(&frame).is_some() && take(&[0; 64]).is_none());
    for place in 0..frame.len() {
        let mut changed = frame.clone();
        changed[place] ^= 0x80;
        assert_eq!((take(&frame[..place]), take(&changed)), (None, None));
    }
}

#[test]
fn a_time_needs_its_zone() {
    let parsed = |text| Timestamp::parse(text).ok().map(|time| time.to_string());
    for text in ["2026-03-01T14:05:00Z", "2026-03-01 15:05:00.0+01:00"] {
        assert_eq!(parsed(text).unwrap(), "2026-03-01T14:05:00.000Z");
    }
    for text in ["2026-03-01T14:05:00", "14:05", "1772373900", "5M", "1960-01-01T00:00:00Z", ""] {
        assert_eq!(parsed(text), None, "{text}");
    }
    let earlier = Timestamp::parse("10m ago").unwrap();
    assert_eq!(Timestamp::now().since(earlier).as_secs() / 60, 10);
}

#[test]
fn a_promoted_branch_wins_and_any_other_fork_is_ambiguous() {
    use Relation::{Promoted, Restored, SameCluster};
    // Timeline 0 continues until `last`, and timeline 1 starts at 100.
    for (links, last, expected) in [
        (vec![(Restored, 0)], 50, Some(1)),
        (vec![(Restored, 0)], 500, None),
        (vec![(Promoted, 0)], 500, Some(1)),
        (vec![(Promoted, 0), (SameCluster, 0)], 50, Some(1)),
        (vec![(Promoted, 0), (Promoted, 1)], 500, Some(2)),
        (vec![(Promoted, 0), (Promoted, 0)], 50, None),
        (vec![(Restored, 0), (SameCluster, 0)], 50, None),
    ] {
        let mut catalog = Catalog {
            bases: [base(0, 1)].into(),
            segments: [log(0, 1, last, 0)].into(),
            ..Catalog::default()
        };
        for (line, (relation, predecessor)) in (1..).zip(&links) {
            catalog.bases.insert(base(line, 1));
            catalog.notes.insert(link(line, *relation, *predecessor));
        }
        let chosen = catalog.choose(Target::Latest).ok().map(|choice| choice.range.timeline());
        assert_eq!(chosen, expected.map(timeline), "{links:?} {last}");
    }
}

#[test]
fn a_replaced_branch_stops_losing_once_it_is_chosen() {
    let mut catalog = Catalog {
        bases: [base(0, 1), base(2, 5), base(3, 9)].into(),
        notes: [link(2, Relation::SameCluster, 0), link(3, Relation::SameCluster, 2)].into(),
        ..Catalog::default()
    };
    let correction =
        |catalog: &Catalog, opened| catalog.link_of_chosen_primary(timeline(3), Revision(opened));
    assert_eq!(correction(&catalog, 6), None);

    catalog.bases.insert(base(1, 1));
    catalog.notes.insert(link(1, Relation::Promoted, 0));
    assert_eq!(correction(&catalog, 5), None);
    assert!(catalog.replaces(timeline(1), timeline(3)));

    catalog.notes.insert(correction(&catalog, 6).unwrap());
    assert_eq!(correction(&catalog, 6), None);
    let refusal = catalog.choose(Target::Latest).unwrap_err();
    assert_eq!(refusal.message.id(), Some("timeline-ambiguous"));
}

#[test]
fn an_emptied_primary_loses_against_its_restore_unless_it_continues() {
    let ends = |catalog: &Catalog| {
        let ranges = catalog.ranges();
        Vec::from_iter(catalog.ends(&ranges).iter().map(|end| end.timeline()))
    };
    let [emptied, restored] = [timeline(2), timeline(3)];
    let mut catalog = Catalog::default();
    for line in 1..=3 {
        catalog.bases.insert(base(line, 0));
        catalog.segments.insert(log(line, 0, 5, 0));
    }
    let restore = link(3, Relation::Restored, 1);
    let Note::Link { origin: Origin::Follows(to_lost), .. } = restore else { unreachable!() };
    let with_new_id = Timeline::parse("c2-3").unwrap();
    assert_eq!(catalog.links_of_returned_primary(with_new_id, to_lost).len(), 1);
    assert_eq!(catalog.links_of_returned_primary(restored, to_lost), []);
    catalog.notes.insert(Note::Link { timeline: emptied, origin: Origin::Unrelated });
    let forks = catalog.links_of_returned_primary(restored, to_lost);
    catalog.notes.extend(forks.into_iter().chain([restore]));
    assert_eq!(ends(&catalog), [restored]);
    catalog.bases.remove(&base(1, 0));
    catalog.segments.remove(&log(1, 0, 5, 0));
    assert_eq!(ends(&catalog), [restored]);
    catalog.segments.insert(log_at(2, 5, 6, 400));
    assert_eq!(ends(&catalog).len(), 2);
}

#[test]
fn joined_timelines_that_start_at_one_revision_show_no_false_gap() {
    for lines in (1..=3).permutations(3) {
        let mut catalog = Catalog::default();
        // Two instances start together, and the third continues the one that has lasted longer.
        for (line, times) in lines.iter().zip([10..11, 12..30, 30..40]) {
            let mut first = base(*line, 0);
            first.content.time = Timestamp(times.start);
            catalog.bases.insert(first);
            catalog.segments.insert(log_at(*line, 0, 0, times.end));
        }
        for line in [2, 3] {
            let join = catalog.join_of(timeline(line), timeline(1));
            catalog.notes.insert(join);
        }
        assert!(catalog.gaps().iter().all(|gap| gap.until.0 <= 12), "{lines:?}");
    }
}

fn watch_base(revision: u64, time: u64) -> Object<Base> {
    let content = Base { time: Timestamp(time), ..base(0, revision).content };
    Object::of(Timeline::parse("c1-w1").unwrap(), content, b"base")
}

fn log_at(line: u64, after: u64, last: u64, time: u64) -> Object<Run> {
    let mut segment = log(line, after, last, 0);
    segment.content.time = Timestamp(time);
    segment.content.first_time = Timestamp(time);
    segment
}

/// A log with one segment, and a joined watch that ends at revision 20.
fn log_and_watch(segment: Object<Run>) -> Catalog {
    let watch = watch_base(20, 1_000);
    let mut catalog = Catalog {
        bases: [base(0, 1), watch].into(),
        segments: [segment].into(),
        ..Catalog::default()
    };
    let join = catalog.join_of(timeline(0), watch.timeline);
    catalog.notes.insert(join);
    catalog
}

#[test]
fn the_fast_clock_of_a_log_does_not_hide_a_watch() {
    let catalog = log_and_watch(log_at(0, 1, 50, 600_000));
    let choices = catalog.choices(Target::Latest).unwrap();
    assert!(choices[1..].iter().any(|other| other.base.timeline.is_watch()));
}

#[test]
fn a_log_with_a_gap_is_stranded_once_it_outlasts_the_watch() {
    for (time, is_stranded) in [(30_000, false), (60_000, true)] {
        let catalog = log_and_watch(log_at(0, 30, 50, time));
        assert_eq!(catalog.choose(Target::Latest).is_err(), is_stranded);
    }
    let mut catalog = log_and_watch(log_at(0, 30, 50, 30_000));
    let mut watched = log_at(0, 20, 20, 1_000);
    watched.timeline = watch_base(20, 0).timeline;
    catalog.segments.insert(watched);
    watched.content.time = Timestamp(3_000);
    catalog.segments.insert(watched);
    let mut handover = base(0, 20);
    handover.content.time = Timestamp(2_000);
    catalog.bases.insert(handover);
    assert!(catalog.choose(Target::Latest).is_err());
}

#[test]
fn a_log_beside_a_watch_does_not_continue_another_history() {
    let catalog = Catalog {
        bases: [base(0, 1), watch_base(20, 600_000)].into(),
        segments: [log_at(2, 30, 50, 601_000)].into(),
        ..Catalog::default()
    };
    for range in catalog.ranges() {
        catalog.check_is_end(&range).unwrap();
    }
}

#[test]
fn a_note_is_read_from_its_name_and_a_folder_marker_is_ignored() {
    let object = base(0, 1).id();
    let verdicts = [
        Verdict::Damaged(Tag(7)),
        Verdict::Undecidable,
        Verdict::Matches,
        Verdict::Differs,
        Verdict::Confirmed,
        Verdict::Contradicted,
        Verdict::Unconfirmed,
        Verdict::Rotated,
        Verdict::Distrusted(etcd_syncer_base::etcd::ids::MemberId(7)),
        Verdict::Cleared(etcd_syncer_base::etcd::ids::MemberId(7)),
        Verdict::TakenFrom(etcd_syncer_base::etcd::ids::MemberId(7)),
    ];
    let verdicts = verdicts.map(|verdict| Note::Verdict { object, verdict });
    for note in verdicts.into_iter().chain([link(1, Relation::Promoted, 0)]) {
        assert_eq!(Note::parse(&note.to_string()), Some(note));
        assert_eq!(Note::parse(&format!("{note}_more")), None);
    }
    let mut catalog = Catalog::default();
    catalog.add(&format!("{}/log", timeline(0)), 0, Tag(0));
    catalog.add("notes.txt", 1, Tag(0));
    assert_eq!(catalog.unknown, ["notes.txt"]);
}

#[test]
fn times_are_accepted_as_people_and_tools_write_them() {
    for text in [
        "2026-03-01 14:05:00 UTC",
        "2026-03-01 14:05 utc",
        "2026-03-01T14:05Z",
        "2026-03-01T15:05:00+0100",
        "2026-03-01 15:05 +01",
        "2026-03-01 15:05:00.000 +0100 CET",
        "Sun Mar  1 14:05:00 UTC 2026",
        "Sun Mar  1 02:05:00 PM UTC 2026",
        "Sun 2026-03-01 14:05:00 UTC",
        "Sun, 01 Mar 2026 09:05:00 -0500",
    ] {
        assert_eq!(Timestamp::parse(text), Timestamp::parse("2026-03-01T14:05:00Z"), "{text}");
    }
    for text in ["2026-03-01 14:05:00 CST", "2026-03-01 14:05:00 UTC+1", "2026-03-01 14:05"] {
        assert!(Timestamp::parse(text).is_err(), "{text}");
    }
}

#[tokio::test]
async fn a_command_lists_the_same_segments_however_long_the_history_is() {
    use object_store::ObjectStoreExt as _;
    let mut listed = Vec::new();
    for days in [7, 70] {
        let objects = std::sync::Arc::new(object_store::memory::InMemory::new());
        let bases = (0..days).map(|day| base(0, day * 100 + 1).to_string());
        let segments = (0..days * 50).map(|step| log(0, step * 2, step * 2 + 2, 0).to_string());
        for name in bases.chain(segments) {
            objects.put(&format!("v1/{name}").into(), "x".into()).await.unwrap();
        }
        let store = Store::of_objects(objects, &Location::parse("/memory").unwrap(), "default");
        let whole = store.list().await.unwrap();
        for target in
            [Target::Latest, Target::Time(Timestamp(350)), Target::Revision(Revision(401))]
        {
            let part = store.list_for(target).await.unwrap().catalog;
            let [whole, part] = [&whole, &part].map(|catalog| catalog.choose(target).unwrap());
            assert_eq!((whole.base, whole.range.last), (part.base, part.range.last));
        }
        let latest = store.list_for(Target::Latest).await.unwrap().catalog;
        let ends = store.list_ends().await.unwrap();
        assert_eq!(ends.ranges().pop().unwrap().until, whole.ranges()[0].until);
        listed.push([latest.segments.len(), ends.segments.len()]);
    }
    assert_eq!(listed, [[149, 81]; 2]);
}

/// Each letter is a base: Agreed, Matches, Differs, Confirmed, Rotated and not compared, a First
/// one, or an Unconfirmed first one. The number is its member, which a `!` distrusts.
fn judged(bases: &str) -> Catalog {
    let mut catalog = Catalog::default();
    catalog.segments.insert(log(0, 0, 9, 0));
    for (index, word) in (1..).zip(bases.split(' ')) {
        let mut base = base(0, index);
        base.content.is_first = word.starts_with(['A', 'F', 'U']);
        let member = etcd_syncer_base::etcd::ids::MemberId(word[1..2].parse().unwrap());
        let verdicts = match &word[..1] {
            "M" => &[Verdict::Matches][..],
            "D" => &[Verdict::Differs],
            "C" => &[Verdict::Differs, Verdict::Confirmed],
            "R" => &[Verdict::Rotated],
            "U" => &[Verdict::Unconfirmed],
            _ => &[],
        };
        let distrust = word.ends_with('!').then_some(Verdict::Distrusted(member));
        let verdicts = verdicts.iter().copied().chain([Verdict::TakenFrom(member)]).chain(distrust);
        let object = base.id();
        catalog.notes.extend(verdicts.map(|verdict| Note::Verdict { object, verdict }));
        catalog.bases.insert(base);
    }
    catalog
}

#[test]
fn only_a_further_member_settles_a_dispute() {
    for (bases, is_open, is_first_doubted) in [
        ("A1 M1", false, false),
        ("A1 D1", true, true),
        ("A1 D1 D1", true, true),
        ("A1 D1 M1", false, false),
        ("A1 D1 M2", false, false),
        ("A1 D2 M1", true, true),
        ("A1 D2 M1 M3", false, false),
        ("A1 C2 C3", false, true),
        ("A1 D1 F1", false, true),
    ] {
        let catalog = judged(bases);
        assert_eq!(catalog.dispute(timeline(0)).is_some(), is_open, "{bases}");
        let choice = catalog.choose(Target::Latest).unwrap();
        assert!(!catalog.is_doubted(choice.base.id()), "{bases}");
        let doubt = |base| catalog.standings()[base].doubt().is_some();
        assert_eq!(doubt(choice.base), is_open, "{bases}");
        assert_eq!(doubt(choice.range.first), is_first_doubted, "{bases}");
    }
}

#[test]
fn each_base_has_the_standing_that_its_verdicts_show() {
    for (bases, expected) in [
        ("U1", "Unconfirmed"),
        ("U1!", "Distrusted"),
        ("U1 M1", "Unconfirmed Trusted"),
        ("U1 M2 R3", "Trusted Trusted Unconfirmed"),
        ("U1 U2 M3", "Unconfirmed Trusted Trusted"),
        ("U1 D2", "Tied Doubted"),
        ("U1! D2", "Distrusted Doubted"),
        ("U1 D2 U3", "Tied Doubted Unconfirmed"),
        ("A1 D1!", "Disputed Doubted"),
        ("U1 M2 D3! R1", "Disputed Disputed Doubted Unconfirmed"),
        ("U1 M2 D3! M1", "Trusted Trusted Doubted Trusted"),
        ("U1! C2 C3", "Contradicted Trusted Trusted"),
        ("A1 C2 M1 C3", "Contradicted Contradicted Contradicted Trusted"),
    ] {
        let standings = judged(bases).standings().into_values();
        let names = standings.map(|standing| format!("{standing:?}"));
        let names = names.map(|name| name.split('(').next().unwrap().to_owned());
        assert_eq!(Vec::from_iter(names).join(" "), expected, "{bases}");
    }
}
