use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_model::pipeline::resolve::{
    DEFAULT_LEASE_TTL_MIN, DigestKey, Position, ResolverSettings, Rules,
};

use super::*;

const LAST: i64 = 100;

/// A key's mod revision and version, on the primary and in the standby.
#[derive(Clone, Debug)]
struct Row {
    key: Bytes,
    modified: i64,
    version: i64,
    copy: KeyRevisions,
}

fn row(key: &str, [modified, version]: [i64; 2], in_standby: [i64; 2]) -> Row {
    let copy = KeyRevisions {
        created: Revision(1),
        modified: Revision(in_standby[0]),
        version: in_standby[1],
    };
    Row { key: key.to_owned().into(), modified, version, copy }
}

fn diff(rows: &[Row], seen: i64) -> RevisionDiff {
    let digest_key = DigestKey::new(&[0; 32]);
    let unwritten = KeyMeta::of_value(digest_key.digest(b""));
    let lease_ttl_min = DEFAULT_LEASE_TTL_MIN;
    let settings =
        ResolverSettings { digest_key, lease_ttl_min, rules: Rules::newest(), voters: 1 };
    let mut state = PrimaryState::new(settings, Position::START);
    let mut copies = Copies::new();
    for Row { key, modified, version, copy } in rows.iter().cloned() {
        let modified = Revision(modified);
        state.restore_key(&key, KeyMeta { created: Revision(1), modified, version, ..unwritten });
        if copy.modified != modified || copy.version != version {
            copies.insert(key, Some(copy));
        }
    }
    let scope = &Scope::default();
    let seen = Revision(seen);
    Comparison { copies: &copies, scope, state: &state, last: Revision(LAST), seen }.diff()
}

/// The rows after the promotion's puts. Those in order get one revision each.
fn promoted(mut rows: Vec<Row>, diff: &RevisionDiff) -> Vec<Row> {
    let bulk = diff.bulk_puts.iter().map(|key| (9_999, key));
    for (revision, key) in bulk.chain((10_000..).zip(&diff.ordered_puts)) {
        let row = rows.iter_mut().find(|row| row.key == key).unwrap();
        row.copy.modified = Revision(revision);
        row.copy.version += 1;
    }
    rows
}

#[test]
fn only_the_later_keys_of_the_same_directory_follow_a_merged_key() {
    let rows = [
        row("queue/c", [10, 1], [10, 1]),
        row("queue/b", [20, 1], [25, 1]),
        row("queue/a", [30, 1], [30, 1]),
        row("queue/inner/a", [40, 1], [40, 1]),
        row("counter", [50, 7], [50, 5]),
        row("other", [60, 1], [60, 1]),
    ];
    assert_eq!(diff(&rows, LAST).ordered_puts, ["queue/b", "queue/a", "counter", "counter"]);
}

#[test]
fn a_short_queue_keeps_its_order_beside_many_merged_keys() {
    let others = (0..=IN_ORDER_MAX).map(|number| row(&format!("cfg/{number}"), [10, 1], [2, 1]));
    let jobs = [row("queue/b", [20, 1], [2, 1]), row("queue/a", [30, 1], [2, 1])];
    let diff = diff(&Vec::from_iter(others.chain(jobs)), LAST);
    assert_eq!(diff.ordered_puts, ["queue/b", "queue/a"]);
    assert_eq!(diff.bulk_puts.len(), IN_ORDER_MAX + 1);
    assert_eq!(diff.differences.reordered_keys, diff.bulk_puts.len() as u64);
}

#[test]
fn no_key_misleads_a_client_or_the_difference_is_reported() {
    let mut rewrites = Vec::new();
    for seed in 0..2_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let seen = LAST + [0, 20][random.usize(..2)];
        let version_max = [3, 900][random.usize(..2)];
        let rows = Vec::from_iter((0..random.usize(1..8)).map(|number| {
            let on_primary = [random.i64(2..=LAST), random.i64(1..=version_max)];
            let other = [random.i64(2..LAST + 40), random.i64(1..=version_max)];
            row(&format!("queue/{number}"), on_primary, [on_primary, other][random.usize(..2)])
        }));
        let diff = diff(&rows, seen);
        let rows = promoted(rows, &diff);
        let is_in_order = diff.rewrite == Rewrite::InOrder;
        for Row { modified, copy, .. } in &rows {
            let is_known_to_clients = copy.modified.0 == *modified || copy.modified.0 > seen;
            let is_harmless = !is_in_order && (*modified..=LAST).contains(&copy.modified.0);
            assert!(is_known_to_clients || is_harmless, "{seed}: {rows:?}");
            let older = rows.iter().filter(|row| row.modified < *modified);
            let is_overtaken = older.map(|row| row.copy.modified).max() >= Some(copy.modified);
            assert!(!is_overtaken, "{seed}: {rows:?}");
        }
        let lower = rows.iter().filter(|row| row.copy.version < row.version).count();
        assert_eq!(diff.differences.lower_versions, lower as u64, "{seed}");
        assert!(lower == 0 || !is_in_order, "{seed}");
        rewrites.push(diff.rewrite);
    }
    assert!(rewrites.contains(&Rewrite::InOrder) && rewrites.contains(&Rewrite::InBulk));
}

/// The differences of keys with these create revisions on the primary and in the standby.
fn created(directory: &str, lease: i64, revisions: &[[i64; 2]]) -> KeyDifferences {
    let digest_key = DigestKey::new(&[0; 32]);
    let unwritten = KeyMeta::of_value(digest_key.digest(b""));
    let mut state =
        PrimaryState::new(ResolverSettings::new(digest_key, Rules::newest()), Position::START);
    state.restore_lease(LeaseId(7), 60);
    let mut copies = Copies::new();
    for (number, [on_primary, in_standby]) in revisions.iter().enumerate() {
        let key = Bytes::from(format!("{directory}host-{number}"));
        let (created, modified) = (Revision(*on_primary), Revision(LAST));
        let lease = LeaseId(lease);
        state.restore_key(&key, KeyMeta { created, modified, version: 2, lease, ..unwritten });
        let copy = KeyRevisions { created: Revision(*in_standby), modified, version: 2 };
        copies.insert(key, Some(copy));
    }
    let (scope, last) = (&Scope::default(), Revision(LAST));
    Comparison { copies: &copies, scope, state: &state, last, seen: last }.diff().differences
}

#[test]
fn a_create_revision_may_only_be_later_and_must_keep_the_order() {
    assert_eq!(created("a/", 0, &[[5, 4], [6, 6]]).earlier_creations, 1);
    assert!(created("a/", 7, &[[5, 6], [7, 7]]).is_empty());
    let reordered =
        |directory, lease, second| created(directory, lease, &[[5, 8], [6, second]]).reordered_keys;
    assert_eq!([7, 8, 9].map(|second| reordered("a/", 0, second)), [1, 0, 0]);
    assert_eq!([7, 8, 9].map(|second| reordered("a/", 7, second)), [1, 1, 0]);
    assert_eq!([0, 7].map(|lease| reordered("", lease, 7)), [0, 1]);
}
