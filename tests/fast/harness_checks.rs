//! Tests the harness itself: that its comparison of two clusters, on which the other suites rely,
//! finds differences, and that its workload is deterministic.

use etcd_syncer_harness::{
    Keys, LeaseInfo, Leases, Stored, Workload, key_differences, lease_differences,
};

fn keys(pairs: &[(&str, &str, i64)]) -> Keys {
    let stored = |value: &str, lease| Stored {
        value: value.into(),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        lease,
    };
    let keys = pairs.iter();
    keys.map(|(key, value, lease)| (key.as_bytes().to_vec(), stored(value, *lease))).collect()
}

#[test]
fn a_difference_between_keys_is_found() {
    let primary = keys(&[("both", "1", 7), ("other", "1", 0), ("missing", "1", 0)]);
    let ours = ("-etcd-syncer-meta-/test/checkpoint", "own", 0);
    let same = keys(&[("both", "1", 0), ("other", "1", 0), ("missing", "1", 0), ours]);
    assert_eq!(key_differences(&primary, &same), [""; 0]);

    let standby = keys(&[("both", "1", 7), ("other", "2", 0), ("added", "", 0), ours]);
    let found = key_differences(&primary, &standby);
    let expected = [
        "\"added\": only on the standby: \"\"",
        "\"both\": primary \"1\"",
        "\"missing\": missing on the standby; primary \"1\"",
        "\"other\": primary \"1\"",
    ];
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn a_difference_between_leases_is_found() {
    let lease = |id, granted_ttl, keys: &[&str]| {
        let keys = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        (id, LeaseInfo { granted_ttl, keys })
    };
    let primary = Leases::from([lease(1, 60, &["a"]), lease(2, 60, &[]), lease(3, 60, &["b"])]);
    assert_eq!(lease_differences(&primary, &primary), [""; 0]);
    let known = Leases::from([lease(1, 60, &["a", "c"]), lease(2, 50, &[]), lease(4, 60, &[])]);
    let expected = [
        "lease 1: primary 60 s on [\"a\"], known 60 s on [\"a\", \"c\"]",
        "lease 2: primary 60 s on [], known 50 s on []",
        "lease 3: primary 60 s on [\"b\"], known none",
        "lease 4: primary none, known 60 s on []",
    ];
    assert_eq!(lease_differences(&primary, &known), expected);
}

#[test]
fn same_seed_generates_the_same_workload() {
    let of = |seed: u64, client: usize| {
        let stream = Workload::new(seed).stream(client);
        stream.take(300).collect::<Vec<_>>()
    };
    assert_eq!(of(1, 2), of(1, 2));
    assert_ne!(of(1, 2), of(1, 3));
    assert_ne!(of(1, 2), of(2, 2));
}
