//! Tests the archive's decisions against a model, and its parsers.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::credentials::{Variables, client, with_credentials};
use super::location::Bucket;
use super::schedule::BaseReason;
use super::*;
use crate::etcd::ids::{RaftIndex, Revision};
use crate::etcd::pb::archivepb::Record;
use crate::etcd::version::Version;
use crate::pipeline::VersionRange;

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

fn log(line: u64, after: u64, last: u64, patch: u32) -> Object<Segment> {
    let content = Segment {
        after: RaftIndex(after),
        time: Timestamp(line * 100 + last),
        last: RaftIndex(last),
        versions: VersionRange::exactly(Version::new(3, 6, patch)),
    };
    Object::of(timeline(line), content, b"segment")
}

/// A listing with gaps and overlaps, and the times that it can restore.
fn random_catalog(random: &mut fastrand::Rng) -> (Catalog, BTreeSet<u64>) {
    let (mut catalog, mut entries, mut times) =
        (Catalog::default(), BTreeSet::new(), BTreeSet::new());
    for _ in 0..random.usize(1..6) {
        let base = base(random.u64(..2), random.u64(..40));
        catalog.add(&base.to_string(), 1);
        times.insert(base.content.time.0);
    }
    for _ in 0..random.usize(..40) {
        let (line, after, length) = (random.u64(..2), random.u64(..40), random.u64(..8));
        catalog.add(&log(line, after, after + length, 0).to_string(), 1);
        entries.extend((1..=length).map(|it| line * 100 + after + it));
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
    times
        .filter(|it| catalog.choose(Target::Time(Timestamp(*it))).is_ok())
        .collect()
}

#[test]
fn a_time_is_restorable_or_in_a_gap_and_retention_keeps_its_window() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut catalog, mut times) = random_catalog(&mut random);
        assert_eq!(restorable(&catalog), times, "seed {seed}");
        let (gaps, newest) = (catalog.gaps(), *times.last().unwrap());
        for time in *times.first().unwrap()..=newest {
            let is_gap = gaps.iter().any(|it| it.from.0 < time && time < it.until.0);
            assert_ne!(is_gap, times.contains(&time), "seed {seed} at {time}");
        }
        let has_later = catalog.segments.iter().any(|it| it.content.time.0 > newest);
        assert_eq!(
            catalog.choose(Target::Latest).is_err(),
            has_later,
            "seed {seed}"
        );

        let since = random.u64(..200);
        let expired = catalog.expired(Timestamp(since));
        catalog.bases = &catalog.bases - &expired.bases;
        catalog.segments = &catalog.segments - &expired.segments;
        assert!(
            times
                .split_off(&since.min(newest))
                .is_subset(&restorable(&catalog)),
            "seed {seed}"
        );
        let old = catalog.bases.iter().filter(|it| it.content.time.0 < since);
        assert!(old.count() <= 1, "seed {seed}");
    }
}

#[test]
fn entries_that_arrive_again_keep_their_first_times() {
    let (first, mut again) = ([log(0, 4, 8, 0), log(0, 8, 12, 0)], log(0, 2, 15, 0));
    again.content.time = Timestamp(90);
    let catalog = Catalog {
        bases: [base(0, 4)].into(),
        segments: [first[0], first[1], again].into(),
        unknown: Vec::new(),
    };
    assert_eq!(catalog.ranges()[0].segments, [&first[0], &first[1], &again]);
}

#[test]
fn a_base_is_due_after_a_gap_an_upgrade_a_day_or_a_long_log() {
    use BaseReason::{Age, Gap, LogSize, Upgrade};
    let day = 24 * 3600 * 1000;
    for (next, now, expected) in [
        (log(0, 20, 30, 0), day, None),
        (log(0, 21, 30, 0), 0, Some(Gap)),
        (log(0, 21, 21, 0), 0, Some(Gap)),
        (log(1, 20, 30, 0), 0, Some(Gap)),
        (log(0, 20, 30, 1), 0, Some(Upgrade)),
        (log(0, 20, 30, 0), day + 11, Some(Age)),
        (log(0, 20, 3_000_000, 0), 0, Some(LogSize)),
    ] {
        let catalog = Catalog {
            bases: [base(0, 10)].into(),
            segments: [log(0, 5, 20, 0), next].into(),
            unknown: Vec::new(),
        };
        let due = catalog.why_base_is_due(
            next.timeline,
            Duration::from_millis(7 * day),
            Timestamp(now),
        );
        assert_eq!(due, expected, "{next}");
    }
}

#[test]
fn a_torn_or_changed_frame_is_no_record() {
    let frame = Record {
        time: 5,
        after: 7,
        ..Record::default()
    }
    .framed();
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
    let parsed = |text| Timestamp::parse(text).ok().map(|it| it.to_string());
    for text in ["2026-03-01T14:05:00Z", "2026-03-01 15:05:00.0+01:00"] {
        assert_eq!(parsed(text).unwrap(), "2026-03-01T14:05:00.000Z");
    }
    for text in [
        "2026-03-01T14:05:00",
        "14:05",
        "1772373900",
        "5M",
        "1960-01-01T00:00:00Z",
        "",
    ] {
        assert_eq!(parsed(text), None, "{text}");
    }
    let earlier = Timestamp::parse("10m ago").unwrap();
    assert_eq!(Timestamp::now().since(earlier).as_secs() / 60, 10);
}

fn variables(pairs: &[(&str, &str)]) -> Variables {
    pairs
        .iter()
        .map(|it| (it.0.to_owned(), it.1.to_owned()))
        .collect()
}

#[test]
fn instance_metadata_is_used_only_on_request() {
    let has = |pair| with_credentials(&Bucket::default(), &variables(&[pair])).is_ok();
    assert!(has(("AWS_EC2_METADATA_DISABLED", "false")));
    for name in [
        "AWS_EC2_METADATA_DISABLED",
        "AWS_ROLE_ARN",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_SHARED_CREDENTIALS_FILE",
    ] {
        assert!(!has((name, "/dev/null")), "{name}");
    }
}

#[test]
fn a_profile_is_read_from_a_file_as_windows_saves_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}[own]\r\n# note\r\naws_access_key_id = id\r\naws_secret_access_key=a=b\r\n\
                [default]\r\naws_access_key_id=other\r\n";
    std::fs::write(&file, text).unwrap();
    let given = [
        ("AWS_SHARED_CREDENTIALS_FILE", file.path().to_str().unwrap()),
        ("AWS_PROFILE", "own"),
    ];
    let found = with_credentials(&Bucket::default(), &variables(&given)).unwrap();
    assert_eq!(
        [&found["AWS_ACCESS_KEY_ID"], &found["AWS_SECRET_ACCESS_KEY"]],
        ["id", "a=b"]
    );
}

#[test]
fn errors_show_no_credentials() {
    for (id, endpoint) in [
        ("SECRET\n.", "http://127.0.0.1:1"),
        ("id", "http://a:SECRET@127.0.0.1:1"),
    ] {
        let given = [
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_SECRET_ACCESS_KEY", "SECRET"),
            ("AWS_ENDPOINT_URL", endpoint),
        ];
        assert!(
            !client(&Bucket::default(), &variables(&given))
                .unwrap_err()
                .contains("SECRET")
        );
    }
    let response = "403: <?xml?><Error><Code>ExpiredToken</Code><Token-0>SECRET</Token-0></Error>";
    assert_eq!(store::without_response_body(response), "403: ExpiredToken");
}
