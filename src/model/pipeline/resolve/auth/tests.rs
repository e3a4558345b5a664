//! Tests the permission tree against results from etcd's own, and the stored order of permissions.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::interval::{Interval, cover};
use super::interval_tree::{Ties, Tree};
use super::permission_order::{grant, revoke};
use super::*;
use crate::pipeline::resolve::error::ResolveProblem;

fn interval((key, end): (&'static str, &'static str)) -> Interval {
    Interval::of(&key.into(), &end.into())
}

fn search(tree: &Tree, wanted: &Interval, is_point: bool) -> bool {
    if is_point { tree.intersects(wanted) } else { tree.contains(wanted) }
}

/// Permissions, a request, and the results of etcd's tree up to 3.6 and from 3.7.
type Answered = (&'static [(&'static str, &'static str)], (&'static str, &'static str), [bool; 2]);

/// Results from the trees of etcd 3.6.14 and 3.7.1. In each case, the request or a permission is
/// inverted or starts at the empty key.
const ANSWERED: &[Answered] = &[
    (&[], ("a", "a"), [false, false]),
    (&[("a", "")], ("a", "a"), [true, true]),
    (&[("a", ""), ("a", "d")], ("b", "a"), [false, false]),
    (&[("a", ""), ("a", "g")], ("f", "a"), [false, false]),
    (&[("", "")], ("a", ""), [false, false]),
    (&[("", "\0")], ("a", "f"), [false, false]),
    (&[("", "\0")], ("c", "c"), [false, false]),
    (&[("", ""), ("b", "\0")], ("b", "g"), [true, true]),
    (&[("", ""), ("b", "f")], ("d", "b"), [true, true]),
    (&[("a", "\0"), ("a", "c"), ("h", "")], ("f", "a"), [false, true]),
    (&[("a", "\0"), ("b", ""), ("a", "b")], ("c", "a"), [false, true]),
    (&[("a", "h"), ("f", "a"), ("a", "")], ("e", "a"), [false, true]),
    (&[("a", "d"), ("a", "\0"), ("a", "d")], ("h", "a"), [true, false]),
    (&[("b", "d"), ("d", "\0"), ("d", "")], ("h", "b"), [true, false]),
    (&[("a", ""), ("f", "h"), ("f", "d"), ("c", "")], ("g", "f"), [true, false]),
];

#[test]
fn inverted_ranges_are_checked_as_in_etcd() {
    for (permissions, request, answers) in ANSWERED {
        for (ties, answer) in [Ties::Right, Ties::ByEnd].into_iter().zip(answers) {
            let tree = Tree::build(permissions.iter().copied().map(interval), ties);
            let found = search(&tree, &interval(*request), request.1.is_empty());
            assert_eq!(found, *answer, "{permissions:?} {request:?} {ties:?}");
        }
    }
}

fn any_regular() -> impl Strategy<Value = (Interval, bool)> {
    let key = || prop::sample::select(vec!["a", "b", "c", "cc", "d", "e", "f"]);
    let end = prop_oneof![Just(""), Just("\0"), key(), key()];
    (key(), end)
        .prop_map(|pair| (interval(pair), pair.1.is_empty()))
        .prop_filter("is regular", |(interval, _)| interval.is_regular())
}

proptest! {
    /// This is why the tree is only needed for inverted ranges.
    #[test]
    fn for_ordinary_ranges_the_shape_of_the_tree_does_not_matter(
        permissions in prop::collection::vec(any_regular(), 0..20),
        (wanted, is_point) in any_regular(),
    ) {
        let permissions: Vec<_> =
            permissions.into_iter().map(|(permission, _)| permission).collect();
        for ties in [Ties::Right, Ties::ByEnd] {
            let tree = Tree::build(permissions.clone(), ties);
            prop_assert_eq!(
                search(&tree, &wanted, is_point),
                cover(&permissions, &wanted)
            );
        }
    }
}

fn permission(kind: i32, key: &'static str, range_end: &'static str) -> Permission {
    Permission { kind, key: key.into(), range_end: range_end.into() }
}

fn granted(permissions: &[Permission]) -> Role {
    let mut role = Role::default();
    for permission in permissions {
        grant(&mut role, permission.clone(), None).expect("is decided");
    }
    role
}

#[test]
fn grant_replaces_only_the_first_permission_of_its_key() {
    let role = granted(&[
        permission(2, "k", ""),
        permission(2, "k", "z"),
        permission(0, "a", ""),
        // Does not match the first permission for k, so it is added and the stronger one remains.
        permission(1, "k", "z"),
        // Matches the first permission for k, and replaces it.
        permission(0, "k", ""),
    ]);
    assert_eq!(
        role,
        Role::new(vec![
            permission(0, "a", ""),
            permission(0, "k", ""),
            permission(2, "k", "z"),
            permission(1, "k", "z"),
        ])
    );
}

#[test]
fn revoke_removes_all_permissions_for_its_range() {
    let mut role =
        granted(&[permission(2, "k", ""), permission(2, "k", "z"), permission(1, "k", "z")]);
    assert!(!revoke(&mut role, &"k".into(), &"y".into()));
    assert!(revoke(&mut role, &"k".into(), &"z".into()));
    assert_eq!(role, Role::new(vec![permission(2, "k", "")]));
}

/// Two permissions for k and four for other keys. A seventh activates Go's Shell sort pass.
fn six() -> Vec<Permission> {
    let mut all = vec![permission(0, "k", ""), permission(0, "k", "z")];
    all.extend(["l", "m", "n", "o"].map(|key| permission(0, key, "")));
    all
}

#[test]
fn order_of_seven_permissions_depends_on_the_go_version() {
    let unordered = |new: &'static str| {
        let mut all = six();
        all.push(permission(0, new, ""));
        granted(&all).unordered
    };
    // The seventh permission is compared with the first, which is for k, and they are swapped only
    // if the seventh is less.
    assert_eq!(unordered("a"), [Bytes::from("k")].into());
    assert_eq!(unordered("p"), [].into());

    let mut all = six();
    all.push(permission(0, "a", ""));
    let mut role = granted(&all);
    let problem = grant(&mut role, permission(1, "k", "z"), None);
    assert_eq!(problem, Err(ResolveProblem::PermissionOrder));
    // This range matches neither of the two, so their order is irrelevant.
    assert_eq!(grant(&mut role, permission(1, "k", "y"), None), Ok(()));
    assert_eq!(role.permissions().len(), 8);
    assert!(revoke(&mut role, &"k".into(), &"y".into()));
    assert!(revoke(&mut role, &"k".into(), &"".into()));
    assert!(role.unordered().is_empty(), "only one is left");
    assert_eq!(grant(&mut role, permission(1, "k", "z"), None), Ok(()));
}

#[test]
fn order_of_more_than_twelve_permissions_is_not_predicted() {
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "l"];
    let mut all = vec![permission(0, "x", ""), permission(0, "x", "z")];
    all.extend(keys.map(|key| permission(0, key, "")));
    // Grant in ascending order, so that no order is uncertain before the thirteenth permission.
    all.sort_by(|a, b| a.key.cmp(&b.key));
    let role = granted(&all);
    assert_eq!(role.permissions().len(), 13);
    assert_eq!(role.unordered, [Bytes::from("x")].into());
}

/// The access to each range, as bits for reading and writing.
fn access(permissions: &[Permission]) -> BTreeMap<(Bytes, Bytes), i32> {
    let mut access = BTreeMap::new();
    for permission in permissions {
        let range = (permission.key.clone(), permission.range_end.clone());
        *access.entry(range).or_default() |= permission.kind + 1;
    }
    access
}

/// etcd's grant, with a sort that leaves the permissions of one key in any order once the list is
/// too long to be predicted.
fn grant_in_etcd(stored: &mut Vec<Permission>, new: &Permission, random: &mut fastrand::Rng) {
    let first = stored.iter_mut().find(|old| old.key == new.key);
    if let Some(first) = first.filter(|old| old.range_end == new.range_end) {
        first.kind = new.kind;
        return;
    }
    stored.push(new.clone());
    if stored.len() > 12 {
        random.shuffle(stored);
    }
    stored.sort_by(|a, b| a.key.cmp(&b.key));
}

#[test]
fn access_equals_the_primarys_in_every_order_of_permissions() {
    let mut lookups = 0;
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut role = Role::default();
        let mut stored = Vec::new();
        for _ in 0..100 {
            let key = ["a", "b", "c", "d"][random.usize(..4)];
            let new = permission(random.i32(0..3), key, ["", "y", "z"][random.usize(..3)]);
            if random.u8(..5) == 0 {
                let count = stored.len();
                stored.retain(|old: &Permission| old.key != key || old.range_end != new.range_end);
                assert_eq!(revoke(&mut role, &new.key, &new.range_end), stored.len() < count);
            } else {
                let before = access(&stored);
                grant_in_etcd(&mut stored, &new, &mut random);
                if grant(&mut role, new.clone(), None).is_err() {
                    let earlier = before[&(new.key.clone(), new.range_end.clone())];
                    assert_ne!(earlier & !(new.kind + 1), 0, "seed {seed}: no access is removed");
                    grant(&mut role, new, Some(&stored)).unwrap();
                    lookups += 1;
                }
            }
            assert_eq!(access(role.permissions()), access(&stored), "seed {seed}");
        }
    }
    assert!(lookups > 100, "{lookups}");
}
