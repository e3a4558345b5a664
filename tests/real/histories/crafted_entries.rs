//! Injects entries that clients cannot propose, or not reliably, into real members: catalogue rows,
//! entries that crash members, and entries whose result in etcd 3.5 depends on timing.

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_base::etcd::pb::etcdpb::compare::TargetUnion;
use etcd_syncer_base::etcd::pb::etcdpb::{self, InternalRaftRequest as Request, RequestHeader};
use etcd_syncer_harness::{Version, on};
use etcd_syncer_model::pipeline::resolve::EntryOutcome::Effect;
use etcd_syncer_model::pipeline::resolve::{Cause, ResolveProblem};

use crate::histories::inject::{Injector, LEASE_TTL_MIN, Outcome};
use crate::histories::injected_log;
use crate::histories::log_resolver::{FeedResult, LogResolver, View};
use crate::histories::requests::*;

/// The auth revision of a header.
#[derive(Clone, Copy)]
enum At {
    Now,
    /// This many auth changes ago.
    Before(u64),
    Never,
}

/// An entry, and whether it has an effect.
struct Entry {
    name: &'static str,
    user: &'static str,
    at: At,
    request: Request,
    effect: bool,
}

fn entry(name: &'static str, user: &'static str, at: At, request: Request, effect: bool) -> Entry {
    Entry { name, user, at, request, effect }
}

fn anonymous(name: &'static str, request: Request, effect: bool) -> Entry {
    entry(name, "", At::Never, request, effect)
}

fn root(name: &'static str, request: Request, effect: bool) -> Entry {
    entry(name, "root", At::Now, request, effect)
}

/// Creates root, and a user u with read and write access from k to l.
fn begin() -> Vec<Entry> {
    [
        user_add("root", "p"),
        give_role("root", "root"),
        user_add("u", "p"),
        role_add("r"),
        permit("r", 2, "k", "l"),
        give_role("u", "r"),
        grant(1, 3000),
        leased("k1", 1).into_request(),
        enable(),
    ]
    .map(|request| anonymous("a beginning", request, true))
    .into()
}

/// Catalogue rows, by number. The comments give the reason why a client cannot produce them.
fn rows(version: Version) -> Result<Vec<Entry>> {
    let is_3_4 = version == Version::V3_4;
    let is_3_7 = version == Version::V3_7;
    let old = At::Before(1);
    let both = etcdpb::PutRequest { value: "other".into(), ..same_value("k1") };
    let twice = all(vec![put("k5", "1").op(), put("k5", "2").op()]).into_request();
    let reput = all(vec![delete("k5", "").op(), put("k5", "3").op()]).into_request();
    let future = all(vec![put("k7", "").op(), range("k", 100_000).op()]).into_request();
    let unreadable = all(vec![put("k8", "").op(), range("secret", 0).op()]).into_request();
    let mut rows = begin();
    rows.extend([
        // 13 and 38: need a member that did not propose the entry.
        root("13 top-level range in the future", future, !is_3_7),
        entry("38 range that may not be read", "u", At::Now, unreadable, !is_3_7),
        // 21: the leader takes seconds to repeat a revoke.
        anonymous("corrupt", alarm(1, 1, 2), true),
    ]);
    // Up to 3.5, an alarm disables permission checks.
    rows.extend([
        root("21 expiry", revoke(1), false),
        root("21 expiry again", revoke(1), false),
        root("clear", alarm(2, 1, 2), true),
        root("21 expiry at last", revoke(1), true),
        root("21 a late one", revoke(1), false),
        // 22 and 43: need a race between an auth change and a write.
        root("a lease", grant(2, 3000), true),
        root("a key", leased("k2", 2).into_request(), true),
        root("a change", role_add("x"), true),
        entry("22 expiry, auth revision old", "root", old, revoke(2), !version.is_3_4_before(27)?),
        entry("43 put, auth revision old", "root", old, put("k2", "").into_request(), false),
        entry("43 delete, auth revision old", "root", old, delete("k1", "").into_request(), false),
        // 23: lease checkpoints are only written every five minutes, if they are enabled.
        root("a lease", grant(3, 3000), true),
        root("23 checkpoint", checkpoint(3, 1000), false),
        root("23 checkpoint of no lease", checkpoint(4, 1000), false),
        // 41: need a certificate with an empty or unknown common name.
        entry("41 put without a name", "", At::Now, put("k1", "").into_request(), false),
        entry("41 put by no user", "nobody", At::Now, put("k1", "").into_request(), false),
        entry("41 admin request without a name", "", At::Now, role_add("y"), false),
        // 28 and 27: the API accepts these, but not all of them in 3.4.
        root("28 none for a member", alarm(1, 5, 0), is_3_4),
        root("unknown action", alarm(7, 5, 1), false),
        // Requests that the API rejects before they reach the log.
        root("lease 0", grant(0, 3000), false),
        root("value and keeping the value", both.into_request(), false),
        root("a key to keep the value of", put("k1", "kept").into_request(), true),
        root("two puts of a key", twice, true),
        root("delete and put of a key", reput, true),
        root("a range alone", range("k", 0).into_request(), false),
        // Requests in the form that other versions propose.
        root("clear password", password("u", "q", ""), true),
        root("clear password and hash", password("u", "q", "JDJhJDA0JGFiYw=="), true),
    ]);
    Ok(rows)
}

/// Compares with ordering operators, mismatched operands, and undefined operators and targets.
fn compares() -> Vec<Entry> {
    let compare = |result, target, operand| etcdpb::Compare {
        result,
        target,
        key: "k1".into(),
        target_union: operand,
        range_end: bytes::Bytes::new(),
    };
    let with = |key: &str, compare| {
        txn(vec![compare], vec![put(key, "yes").op()], vec![put(key, "no").op()]).into_request()
    };
    let value = |text: &'static str| Some(TargetUnion::Value(text.into()));
    let mut entries = vec![anonymous("a key", put("k1", "b").into_request(), true)];
    let all = [
        compare(1, 3, value("a")),
        compare(2, 3, value("c")),
        compare(1, 3, value("c")),
        compare(0, 3, None),
        compare(1, 3, None),
        compare(0, 0, None),
        compare(3, 0, value("a")),
        compare(9, 0, None),
        compare(0, 9, None),
        compare(3, 9, None),
        compare(1, 9, None),
        compare(9, 9, None),
        compare(2, 4, Some(TargetUnion::Lease(1))),
        compare(2, 1, Some(TargetUnion::CreateRevision(3))),
    ];
    for compare in all {
        for key in ["k1", "none"] {
            let compare = etcdpb::Compare { key: key.into(), ..compare.clone() };
            entries.push(anonymous("a compare", with("out", compare), true));
        }
    }
    entries
}

fn requests(resolver: &mut LogResolver, entries: &[Entry]) -> Result<Vec<Request>> {
    let mut requests = Vec::new();
    for (id, entry) in (1..).zip(entries) {
        let revision = resolver.state().auth().revision();
        let auth_revision = match entry.at {
            At::Now => revision,
            At::Before(changes) => revision - changes,
            At::Never => 0,
        };
        let header = RequestHeader { id, username: entry.user.to_owned(), auth_revision };
        let request = Request { header: Some(header), ..entry.request.clone() };
        let FeedResult::Taken(resolved) =
            resolver.feed(&injected_log::committed(resolver, &request))?
        else {
            anyhow::bail!("{} is not resolved", entry.name);
        };
        let has_effect = resolved.outcome == Effect;
        ensure!(has_effect == entry.effect, "{}: {:?}", entry.name, resolved.outcome);
        requests.push(request);
    }
    Ok(requests)
}

async fn applied_alike(version: Version, entries: &[Entry]) -> Result<()> {
    let mut injector = Injector::start(version).await?;
    let mut resolver = LogResolver::new(injector.full_version()?, View::Voters(3), LEASE_TTL_MIN)?;
    resolver.feed_all(injector.head())?;
    let requests = requests(&mut resolver, entries)?;
    let (found, tally) = injected_log::check(&mut injector, &requests).await?;
    ensure!(found.is_empty(), "etcd {version}: {}", found.join("\n"));
    ensure!(tally.halts.is_empty(), "{:?}", tally.halts);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn injected_rows_are_resolved_as_etcd_applies_them() -> Result<()> {
    for version in Version::ALL {
        applied_alike(version, &rows(version)?).await?;
        applied_alike(version, &compares()).await?;
    }
    Ok(())
}

/// An entry that crashes the members of some versions.
struct Poison {
    name: &'static str,
    first: Vec<Request>,
    last: Request,
    crashing: &'static [Version],
    /// The entry has no effect in the versions that understand it, so the resolver can safely skip
    /// it. A member that crashes must be upgraded.
    is_empty: bool,
}

const ALL: &[Version] = &Version::ALL;
const NOT_3_7: &[Version] = &[Version::V3_4, Version::V3_5, Version::V3_6];
const ONLY_3_4: &[Version] = &[Version::V3_4];

fn poison() -> Vec<Poison> {
    let harmful =
        |name, first, last, crashing| Poison { name, first, last, crashing, is_empty: false };
    let with_key = || vec![put("k", "").into_request()];
    let gone = |put| all(vec![delete("a", OPEN).op(), etcdpb::PutRequest::op(put)]).into_request();
    let unsorted = |sort_order| {
        let range = etcdpb::RangeRequest { sort_order, sort_target: 9, ..range("k", 0) };
        all(vec![put("k", "").op(), all(vec![range.op()]).op()]).into_request()
    };
    let unset = etcdpb::RequestOp { request: None };
    let no_permission = Request {
        auth_role_grant_permission: Some(etcdpb::AuthRoleGrantPermissionRequest {
            name: "r".to_owned(),
            perm: None,
        }),
        ..Request::default()
    };
    let none: &[Version] = &[];
    let only_3_5: &[Version] = &[Version::V3_5];
    vec![
        harmful("value of a deleted key kept", with_key(), gone(same_value("k")), ALL),
        harmful("lease of a deleted key kept", with_key(), gone(same_lease("k")), ALL),
        harmful("undefined sort target", with_key(), unsorted(1), NOT_3_7),
        harmful("undefined sort target, no order", with_key(), unsorted(0), NOT_3_7),
        harmful("request not set", vec![], all(vec![unset]).into_request(), ALL),
        harmful("undefined alarm", vec![], alarm(1, 1, 5), only_3_5),
        harmful("undefined action", vec![], alarm(7, 1, 1), none),
        harmful("alarm of type NONE without a member", vec![], alarm(1, 0, 0), ONLY_3_4),
        harmful("no permission", vec![role_add("r")], no_permission, ONLY_3_4),
    ]
}

/// Requests that newer versions introduced and older ones do not know.
fn later() -> Vec<Poison> {
    let empty =
        |name, last, crashing| Poison { name, first: vec![], last, crashing, is_empty: true };
    let downgrade = Request {
        downgrade_info_set: Some(etcdpb::DowngradeInfoSetRequest::default()),
        ..Request::default()
    };
    let version_test = Request {
        downgrade_version_test: Some(etcdpb::DowngradeVersionTestRequest::default()),
        ..Request::default()
    };
    vec![
        empty("status", auth_status(), ONLY_3_4),
        empty("downgrade", downgrade, ONLY_3_4),
        empty("version test", version_test, &[Version::V3_4, Version::V3_5]),
    ]
}

async fn crashes(version: Version) -> Result<()> {
    let mut wrong = Vec::new();
    let mut injector = Injector::start(version).await?;
    for poison in poison().into_iter().chain(later()) {
        let mut resolver =
            LogResolver::new(injector.full_version()?, View::Voters(3), LEASE_TTL_MIN)?;
        resolver.feed_all(injector.head())?;
        let entries: Vec<Request> = (1..)
            .zip(poison.first.into_iter().chain([poison.last]))
            .map(|(id, request)| injected_log::with_id(&request, id))
            .collect();
        let mut halted = false;
        for request in &entries {
            halted = matches!(
                resolver.feed(&injected_log::committed(&resolver, request))?,
                FeedResult::Halted(_)
            );
        }
        let crashed = matches!(injector.apply(&entries).await?, Outcome::Crashed(_));
        let expected = poison.crashing.contains(&version);
        if (crashed, halted) != (expected, expected && !poison.is_empty) {
            let name = poison.name;
            wrong.push(format!("{name} on {version}: crashed {crashed}, halted {halted}"));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_crash_on_the_predicted_entries() -> Result<()> {
    on(&[Version::V3_5, Version::V3_6], crashes).await
}

/// From 3.5.3 to 3.5.33, a member may read a stale record of the requesting user. It always does if
/// the entries are applied in one go and the right ones among them commit the backend batch.
fn former_records() -> [(&'static str, Vec<Entry>, Request); 2] {
    let setup = |requests: Vec<Request>| -> Vec<Entry> {
        let requests = requests.into_iter();
        requests.map(|request| anonymous("a beginning", request, true)).collect()
    };
    let mut deleted = setup(vec![
        user_add("root", "p"),
        user_add("u", "p"),
        give_role("root", "root"),
        role_add("r"),
        enable(),
    ]);
    deleted.push(root("u gets role root", give_role("u", "root"), true));
    deleted.push(root("u is deleted", user_delete("u"), true));
    // Deleting a role or enabling auth commits the backend batch. Each batch must write a user.
    let mut behind = setup(vec![
        role_add("r"),
        role_add("x"),
        user_add("a", "p"),
        user_add("root", "p"),
        role_delete("x"),
        give_role("root", "root"),
        enable(),
    ]);
    behind.push(root("a is written", give_role("a", "r"), true));
    [("u", deleted, permit("r", 0, "k", "")), ("root", behind, permit("r", 0, "k", ""))]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_user_records_are_read_by_3_5() -> Result<()> {
    for version in Version::ALL {
        let mut injector = Injector::start(version).await?;
        for (user, first, last) in former_records() {
            let mut resolver =
                LogResolver::new(injector.full_version()?, View::Voters(3), LEASE_TTL_MIN)?;
            resolver.feed_all(injector.head())?;
            let mut all = requests(&mut resolver, &first)?;
            let has_root = user == "root";
            let before = resolver.state().auth().revision();
            all.push(Request {
                header: Some(RequestHeader {
                    id: 100,
                    username: user.to_owned(),
                    auth_revision: before,
                }),
                ..last
            });
            let last = all.last().context("no requests")?;
            let fed = resolver.feed(&injected_log::committed(&resolver, last))?;
            let is_reported = match &fed {
                FeedResult::Taken(resolved) => {
                    let cause = resolved.disagreement.as_ref().map(|one| one.cause);
                    ensure!((resolved.outcome == Effect) == has_root, "{fed:?}");
                    cause == Some(Cause::FormerRecord)
                }
                FeedResult::Halted(problem) => {
                    matches!(problem, ResolveProblem::MembersDisagree(_))
                }
            };
            let is_old = version == Version::V3_5;
            // The result follows either the current record or the stale one. A member drops the
            // stale record every 100 ms, and a busy machine may take that long between two entries.
            let mut attempts = if is_old { 1..=10 } else { 1..=1 };
            let is_expected = loop {
                let Outcome::Applied { contents, .. } = injector.apply(&all).await? else {
                    bail!("etcd {version} crashed");
                };
                let is_applied = contents.auth_revision > before;
                let is_expected = is_applied == (has_root != is_old);
                if is_expected || attempts.next().is_none() {
                    break is_expected;
                }
            };
            ensure!(is_expected, "{user} on {version}");
            // The resolver also allows for stale records in the patches of 3.4 after 3.4.23.
            let is_suspected = version <= Version::V3_5 && !version.is_3_4_before(24)?;
            ensure!(is_reported == is_suspected, "{user} on {version}: {fed:?}");
        }
    }
    Ok(())
}

/// etcd issue 22376: if a revision deletes and re-puts a key, a compaction at that revision removes
/// the key from disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compactions_lose_keys_that_were_put_again() -> Result<()> {
    for version in Version::ALL {
        let mut injector = Injector::start(version).await?;
        for (name, at, loses) in [("there", 3, true), ("before", 2, false), ("after", 4, false)] {
            let loses = loses && !version.is_3_4_before(34)?;
            let reput = all(vec![delete("k", OPEN).op(), put("m", "2").op()]).into_request();
            let entries =
                [put("m", "1").into_request(), reput, put("other", "").into_request(), compact(at)];
            let entries: Vec<Request> = (1..)
                .zip(entries)
                .map(|(id, request)| injected_log::with_id(&request, id))
                .collect();
            let mut resolver =
                LogResolver::new(injector.full_version()?, View::Voters(3), LEASE_TTL_MIN)?;
            resolver.feed_all(injector.head())?;
            let mut halted = None;
            for entry in &entries {
                if let FeedResult::Halted(problem) =
                    resolver.feed(&injected_log::committed(&resolver, entry))?
                {
                    halted = Some(problem);
                }
            }
            let Outcome::Applied { contents, .. } = injector.apply_and_compact(&entries, 1).await?
            else {
                bail!("{name} on {version}: the member crashed");
            };
            let is_there = contents.keys.contains_key("m".as_bytes());
            ensure!(is_there != loses, "{name} on {version}: {:?}", contents.keys);
            let is_reported = matches!(halted, Some(ResolveProblem::CompactionLosesKeys { .. }));
            ensure!(is_reported == loses, "{name} on {version}: {halted:?}");
        }
    }
    Ok(())
}
