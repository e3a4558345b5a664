//! Tests scopes, partly against a reference model that maps one key at a time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use proptest::prelude::*;

use super::*;
use crate::pipeline::reserved;

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn prefixes(include: &[&str], exclude: &[&str], rewrite: &[&str]) -> Prefixes {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    parse(&texts(include), &texts(exclude), &texts(rewrite)).unwrap()
}

fn scope(include: &[&str], exclude: &[&str], rewrite: &[&str]) -> Scope {
    Scope::new(prefixes(include, exclude, rewrite)).unwrap()
}

fn refused(include: &[&str], exclude: &[&str], rewrite: &[&str]) -> String {
    let error = Scope::new(prefixes(include, exclude, rewrite)).expect_err("it is wrong");
    error.to_string()
}

fn range(start: &str, end: &str) -> KeyRange {
    KeyRange::between(key(start), key(end)).unwrap()
}

/// The reference model: the standby name of one key.
fn model(prefixes: &Prefixes, name: &Bytes) -> Option<Bytes> {
    let begins = |prefix: &&Bytes| name.starts_with(prefix);
    let is_included = prefixes.include.is_empty() || prefixes.include.iter().any(|p| begins(&p));
    let is_excluded = prefixes.exclude.iter().any(|p| begins(&p));
    let is_ours = name.starts_with(reserved::PREFIX.as_bytes());
    if !is_included || is_excluded || is_ours {
        return None;
    }
    let fitting = prefixes.rewrite.iter().filter(|r| begins(&&r.from));
    Some(match fitting.max_by_key(|rewrite| rewrite.from.len()) {
        Some(Rewrite { from, to }) => [to, &name[from.len()..]].concat().into(),
        None => name.clone(),
    })
}

#[test]
fn default_scope_is_everything_except_reserved_keys() {
    let all = Scope::all();
    assert_eq!(all.prefixes(), &Prefixes::default());
    assert_eq!(all.prefixes().to_string(), "every key");
    assert_eq!(
        all.standby_ranges(),
        [range("\0", reserved::PREFIX), KeyRange::from(key("-etcd-syncer-meta-0"))]
    );
    assert_eq!(all.to_standby(&key("a")), Some(key("a")));
    assert!(!all.contains(b"-etcd-syncer-meta-/s/checkpoint"));
    let same = scope(&[], &[], &[]);
    assert_eq!(same.standby_ranges(), all.standby_ranges());
}

#[test]
fn example_in_the_module_docs_is_correct() {
    let scope = scope(&["a/", "c/"], &["a/tmp/"], &["c/=b/"]);
    let everything = KeyRange::from(key("\0"));
    let expected = [range("a/", "a/tmp/"), range("a/tmp0", "a0"), range("b/", "b0")];
    assert_eq!(scope.ranges_to_standby(&everything), expected);
    assert_eq!(scope.standby_ranges(), expected);
    let cut = scope.ranges_to_standby(&range("a/z", "c/k"));
    assert_eq!(cut, [range("a/z", "a0"), range("b/", "b/k")]);
    assert_eq!(scope.ranges_to_standby(&range("a/tmp/", "a/tmp/z")), []);
    assert_eq!(scope.to_standby(&key("c/k")), Some(key("b/k")));
    assert_eq!(scope.to_primary(&key("b/k")), Some(key("c/k")));
    assert_eq!(scope.to_primary(&key("c/k")), None);
    let single = scope.ranges_to_standby(&KeyRange::single(&key("c/k")));
    assert_eq!(single, [KeyRange::single(&key("b/k"))]);
}

#[test]
fn longest_matching_rewrite_wins() {
    let scope = scope(&["a/"], &[], &["a/=x/", "a/b/=y/", "a/b/c=a/b/c"]);
    for (name, expected) in [
        ("a/", "x/"),
        ("a/k", "x/k"),
        ("a/b/", "y/"),
        ("a/b/k", "y/k"),
        ("a/b/c/k", "a/b/c/k"),
        ("a/b0", "x/b0"),
    ] {
        assert_eq!(scope.to_standby(&key(name)), Some(key(expected)), "{name}");
    }
    assert_eq!(
        scope.ranges_to_standby(&range("a/", "a0")),
        [
            range("a/b/c", "a/b/d"),
            range("x/", "x/b/"),
            range("x/b0", "x0"),
            range("y/", "y/c"),
            range("y/d", "y0"),
        ],
        "ascending on the standby, whatever the order on the primary"
    );
}

#[test]
fn every_key_can_be_put_under_a_prefix() {
    let scope = scope(&[], &[], &["=copy/"]);
    assert_eq!(scope.to_standby(&key("a")), Some(key("copy/a")));
    assert_eq!(scope.to_primary(&key("copy/")), None, "no key is empty");
    let ours = format!("copy/{}", reserved::PREFIX);
    assert_eq!(
        scope.standby_ranges(),
        [range("copy/\0", &ours), range("copy/-etcd-syncer-meta-0", "copy0")]
    );
}

#[test]
fn prefix_of_0xff_bytes_is_an_unbounded_range() {
    let top = "\\xff\\xff";
    let low = "a";
    let up = scope(&[low], &[], &["a=\\xff\\xff"]);
    let end = KeyRange::from(Bytes::from_static(&[0xff, 0xff]));
    assert_eq!(up.standby_ranges(), std::slice::from_ref(&end));
    let down = scope(&[top], &[], &["\\xff\\xff=a"]);
    assert_eq!(down.standby_ranges(), [range("a", "b")]);
    assert_eq!(down.ranges_to_standby(&end), [range("a", "b")]);
    let part = KeyRange::from(Bytes::from_static(&[0xff, 0xff, 0xff]));
    let cut = [KeyRange::between(Bytes::from_static(b"a\xff"), key("b")).unwrap()];
    assert_eq!(down.ranges_to_standby(&part), cut);
}

#[test]
fn invalid_prefixes_are_rejected_with_the_option_name() {
    let long = "x".repeat(4097);
    type Case<'a> = (&'a [&'a str], &'a [&'a str], &'a [&'a str], &'a str);
    let cases: &[Case<'_>] = &[
        (&[""], &[], &[], "--include-prefix: an empty prefix"),
        (&[], &[""], &[], "--exclude-prefix: an empty prefix"),
        (&[&long], &[], &[], "4097 bytes, but the limit is 4096"),
        (
            &["-etcd-syncer-meta-/s"],
            &[],
            &[],
            "--include-prefix -etcd-syncer-meta-/s: these keys are reserved for etcd-syncer",
        ),
        (&["a/"], &["b/"], &[], "--exclude-prefix b/: no included key has this prefix"),
        (&[], &["-etcd-syncer-meta-/"], &[], "no included key has this prefix"),
        (
            &["a/", "b/"],
            &["a"],
            &[],
            "--include-prefix a/: --exclude-prefix excludes all of these keys",
        ),
        (&["a/"], &[], &["b/=c/"], "--rewrite-prefix b/=c/: no key in scope starts with \"b/\""),
        (&["a/"], &["a/b/"], &["a/b/=c/"], "no key in scope"),
        (&["a/b"], &[], &["a/=c/", "a/b=d"], "--rewrite-prefix a/=c/: no key in scope"),
        (&[], &[], &["a="], "--rewrite-prefix a=: the key \"a\" itself"),
        (&[], &[], &["="], "would have an empty name"),
        (&["a/"], &[], &["a/=b/", "a/=c/"], "--rewrite-prefix a/=b/ and a/=c/ conflict"),
        (
            &["a/"],
            &[],
            &["a/=-etcd-syncer-meta-/x"],
            "the primary's key a/ would be -etcd-syncer-meta-/x on the standby",
        ),
        (
            &["a/"],
            &[],
            &["a/=-etcd-sync"],
            "the primary's key a/er-meta-/ would be -etcd-syncer-meta-/ on the standby",
        ),
        (
            &[],
            &[],
            &["a/=b/"],
            "the primary's keys a/ and b/ would both be b/ on the standby; hint: exclude",
        ),
        (
            &["a/", "b/"],
            &[],
            &["a/=c/", "b/=c/d/"],
            "the primary's keys a/d/ and b/ would both be c/d/",
        ),
        (&["a/", "b/"], &[], &["a/=c", "b/=c"], "would both be c on"),
    ];
    for (include, exclude, rewrite, expected) in cases {
        let message = refused(include, exclude, rewrite);
        assert!(message.contains(expected), "{message:?} lacks {expected:?}");
    }
    let all: Vec<String> = (1..=255).map(|byte| format!("\\x{byte:02x}")).collect();
    let mut all: Vec<&str> = all.iter().map(String::as_str).collect();
    all.push("\\x00");
    assert!(refused(&[], &all, &[]).contains("nothing to replicate"));
}

#[test]
fn rewrites_may_swap_two_prefixes() {
    let swapped = scope(&["a/", "b/"], &[], &["a/=b/", "b/=a/"]);
    assert_eq!(swapped.to_standby(&key("a/1")), Some(key("b/1")));
    assert_eq!(swapped.to_standby(&key("b/1")), Some(key("a/1")));
    assert_eq!(swapped.standby_ranges(), [range("a/", "a0"), range("b/", "b0")]);
}

#[test]
fn equivalent_prefixes_have_one_canonical_form() {
    let first = prefixes(&["b/", "a/", "a/x"], &["a/1/2", "a/1"], &["b/=d/", "a/=c/"]);
    let other = prefixes(&["a/", "b/", "b/"], &["a/1"], &["a/=c/", "b/=d/"]);
    let first = Scope::new(first).unwrap();
    let other = Scope::new(other).unwrap();
    assert_eq!(first.prefixes(), other.prefixes());
    assert_eq!(
        first.prefixes().to_string(),
        "--include-prefix=a/ --include-prefix=b/ --exclude-prefix=a/1 --rewrite-prefix=a/=c/ \
         --rewrite-prefix=b/=d/"
    );
    let another = scope(&["a/", "b/"], &["a/1"], &["a/=c/"]);
    assert_ne!(first.prefixes(), another.prefixes());
}

#[test]
fn escapes_in_prefixes_are_parsed_and_formatted() {
    let odd = prefixes(&["\\x00\\xFF\\\\é"], &["a b\\x20"], &["\\x3d\\x2c=b=c"]);
    assert_eq!(odd.include, [Bytes::from_static(b"\0\xff\\\xc3\xa9")]);
    assert_eq!(odd.exclude, [Bytes::from_static(b"a b ")]);
    let rewrite = Rewrite { from: key("=,"), to: key("b=c") };
    assert_eq!(odd.rewrite, [rewrite]);
    assert_eq!(
        odd.to_string(),
        "--include-prefix='\\x00\\xff\\\\\\xc3\\xa9' --exclude-prefix='a\\x20b\\x20' \
         --rewrite-prefix='\\x3d\\x2c=b\\x3dc'"
    );
    for (text, words) in [
        (" a", "whitespace"),
        ("a\t", "whitespace"),
        ("\\", "\\xHH"),
        ("\\x1", "\\xHH"),
        ("\\xg0", "\\xHH"),
        ("\\n", "\\xHH"),
    ] {
        let text = [text.to_owned()];
        for (option, (include, exclude)) in
            [("include-prefix", (&text[..], &[][..])), ("exclude-prefix", (&[], &text))]
        {
            let (named, value, why) = parse(include, exclude, &[]).unwrap_err();
            assert_eq!((named, &value), (option, &text[0]));
            assert!(why.contains(words), "{why}");
        }
    }
    let (option, _, why) = parse(&[], &[], &["a".to_owned()]).unwrap_err();
    assert_eq!(option, "rewrite-prefix");
    assert!(why.contains("FROM=TO"), "{why}");
}

/// Bytes that are likely to trigger edge cases.
const BYTES: [u8; 4] = [0, b'a', b'b', 0xff];

/// All keys of 1 to `length` of those bytes, plus some keys near the reserved prefix.
fn keys(length: usize) -> Vec<Bytes> {
    let mut keys: Vec<Vec<u8>> = vec![Vec::new()];
    let mut from = 0;
    for _ in 0..length {
        let longer: Vec<_> = keys[from..]
            .iter()
            .flat_map(|key| BYTES.map(|byte| [key.as_slice(), &[byte]].concat()))
            .collect();
        from = keys.len();
        keys.extend(longer);
    }
    let ours = ["-", "-etcd", "-etcd-syncer-meta-/", "-etcd-syncer-meta-/s", "-etcd-syncer-meta-0"];
    let mut keys: Vec<Bytes> = keys.into_iter().skip(1).map(Bytes::from).collect();
    keys.extend(ours.map(key));
    keys
}

fn any_prefix(from: usize) -> impl Strategy<Value = Bytes> {
    let short = prop::collection::vec(prop::sample::select(&BYTES[..]), from..=2);
    let near = prop::sample::select(vec![key("-"), key("-etcd-syncer-meta-/"), key("-e")]);
    prop_oneof![12 => short.prop_map(Bytes::from), 1 => near]
}

fn any_prefixes() -> impl Strategy<Value = Prefixes> {
    let rewrite = (any_prefix(0), any_prefix(0)).prop_map(|(from, to)| Rewrite { from, to });
    (
        prop::collection::vec(any_prefix(1), 0..4),
        prop::collection::vec(any_prefix(1), 0..3),
        prop::collection::vec(rewrite, 0..3),
    )
        .prop_map(|(include, exclude, rewrite)| Prefixes {
            mode: Mode::Exclusive,
            include,
            exclude,
            rewrite,
        })
}

fn any_range() -> impl Strategy<Value = Option<KeyRange>> {
    let bound = || prop::sample::select(keys(2));
    let end = prop_oneof![bound(), Just(Bytes::new()), Just(Bytes::from_static(&[0])),];
    (bound(), end).prop_map(|(key, end)| KeyRange::of_request(&key, &end))
}

/// The standby names of all test keys, according to the model.
fn names(prefixes: &Prefixes) -> BTreeMap<Bytes, Bytes> {
    let all = keys(3).into_iter();
    all.filter_map(|key| Some((key.clone(), model(prefixes, &key)?))).collect()
}

fn assert_ascending(ranges: &[KeyRange]) {
    for pair in ranges.windows(2) {
        let end = pair[0].end().expect("only the last has no end");
        assert!(end <= pair[1].start(), "{ranges:?}");
    }
}

fn assert_is_the_rule(prefixes: &Prefixes, scope: &Scope, ranges: &[KeyRange]) {
    let names = names(prefixes);
    for key in keys(3) {
        assert_eq!(scope.to_standby(&key), names.get(&key).cloned(), "{key:?}");
        assert_eq!(scope.contains(&key), names.contains_key(&key));
    }
    let distinct: BTreeSet<&Bytes> = names.values().collect();
    assert_eq!(distinct.len(), names.len(), "two keys have one name");
    for (key, name) in &names {
        assert_eq!(scope.to_primary(name).as_ref(), Some(key), "{name:?}");
        assert!(!reserved::range().contains(name), "{name:?}");
    }
    assert_ascending(scope.standby_ranges());
    let holds = |ranges: &[KeyRange], key: &Bytes| ranges.iter().any(|range| range.contains(key));
    // Longer than the names of the keys above, so some of these names have no primary key.
    for name in keys(4) {
        let origin = scope.to_primary(&name);
        assert_eq!(holds(scope.standby_ranges(), &name), origin.is_some());
        if let Some(origin) = &origin {
            assert_eq!(model(prefixes, origin), Some(name.clone()), "{origin:?}");
        }
        for range in ranges {
            let expected = origin.as_ref().is_some_and(|origin| range.contains(origin));
            let cut = scope.ranges_to_standby(range);
            assert_eq!(holds(&cut, &name), expected, "{range:?}: {cut:?}, {name:?}");
        }
    }
    for range in ranges {
        let cut = scope.ranges_to_standby(range);
        assert_ascending(&cut);
        if let Some(key) = range.as_single() {
            let name = scope.to_standby(key);
            let single: Vec<_> = name.iter().map(KeyRange::single).collect();
            assert_eq!(cut, single);
        }
    }
}

/// Asserts that the model confirms the reason for a rejection.
fn assert_is_wrong(prefixes: &Prefixes, error: &Fatal) {
    let in_scope = |key: &Bytes| model(prefixes, key).is_some();
    let begins = |prefix: &Bytes| {
        let mut all = keys(3);
        all.retain(|key| key.starts_with(prefix));
        all.into_iter()
    };
    let text = error.message.cause();
    let word_after = |words| text.split_once(words).unwrap().1.split(' ').next().unwrap();
    let key_after = |words| parse_key(word_after(words)).unwrap();
    // Most messages start with the option and its value.
    let value = || word_after(" ").strip_suffix(':').unwrap();
    let rewrite = |text: &str| prefixes.rewrite.iter().find(|r| r.to_string() == text).unwrap();
    if text.contains("would both be") {
        let (first, other) = (key_after(" keys "), key_after(" and "));
        assert_ne!(first, other);
        for key in [first, other] {
            assert_eq!(model(prefixes, &key), Some(key_after(" both be ")), "{key:?}");
        }
    } else if text.contains("which is reserved") {
        let name = key_after(" would be ");
        assert!(reserved::range().contains(&name));
        assert_eq!(model(prefixes, &key_after(" key ")), Some(name));
    } else if text.contains("no key in scope starts with") {
        let rewrite = rewrite(value());
        let mut others = prefixes.rewrite.clone();
        others.retain(|other| other != rewrite);
        let without = Prefixes { rewrite: others, ..prefixes.clone() };
        for key in begins(&rewrite.from) {
            assert_eq!(model(prefixes, &key), model(&without, &key));
        }
    } else if text.contains("no included key has this prefix") {
        let without = Prefixes { exclude: Vec::new(), ..prefixes.clone() };
        assert!(begins(&parse_key(value()).unwrap()).all(|key| model(&without, &key).is_none()));
    } else if text.starts_with("--include-prefix ") {
        assert!(!begins(&parse_key(value()).unwrap()).any(|key| in_scope(&key)));
    } else if text.contains("every key is excluded") {
        assert!(!keys(3).iter().any(in_scope));
    } else if text.contains("would have an empty name") {
        assert!(rewrite(value()).to.is_empty());
    } else {
        assert!(text.ends_with(" conflict"), "{error}");
        assert_eq!(rewrite(word_after(" ")).from, rewrite(word_after(" and ")).from);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn scope_matches_the_model_for_every_key_and_range(
        prefixes in any_prefixes(),
        ranges in prop::collection::vec(any_range(), 1..4),
    ) {
        let ranges: Vec<KeyRange> = ranges.into_iter().flatten().collect();
        match Scope::new(prefixes.clone()) {
            Ok(scope) => {
                assert_is_the_rule(&prefixes, &scope, &ranges);
                // The stored prefixes rebuild the same scope.
                let again = Scope::new(scope.prefixes().clone()).unwrap();
                prop_assert_eq!(again.prefixes(), scope.prefixes());
                prop_assert_eq!(again.standby_ranges(), scope.standby_ranges());
            }
            Err(error) => assert_is_wrong(&prefixes, &error),
        }
    }
}

/// Enough of the random scopes must be valid for the property test to be meaningful.
#[test]
fn enough_random_scopes_are_valid_and_have_rewrites() {
    use proptest::strategy::ValueTree as _;
    use proptest::test_runner::TestRunner;

    let mut runner = TestRunner::deterministic();
    let mut good = 0;
    let mut rewriting = 0;
    for _ in 0..500 {
        let prefixes = any_prefixes().new_tree(&mut runner).unwrap().current();
        if let Ok(scope) = Scope::new(prefixes) {
            good += 1;
            rewriting += usize::from(!scope.prefixes().rewrite.is_empty());
        }
    }
    assert!(good > 100 && rewriting > 25, "{good} good, {rewriting} rewriting");
}

#[test]
fn wildcards_and_quotes_are_refused_unless_escaped() {
    let include = |text: &str| parse(&[text.to_owned()], &[], &[]);
    for mistyped in ["/app/*", "*", "\"/app/\"", "'/app/'"] {
        assert!(include(mistyped).is_err(), "{mistyped}");
        assert!(parse(&[], &[mistyped.to_owned()], &[]).is_err(), "{mistyped}");
        assert!(parse(&[], &[], &[format!("{mistyped}=/to/")]).is_err(), "{mistyped}");
    }
    assert_eq!(include("/app/\\x2a").unwrap().include, ["/app/*"]);
}
