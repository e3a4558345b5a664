//! Tests streams with included, excluded and rewritten prefixes, on a standby that has other keys
//! too: replicating from the log, installing snapshots, and rebuilding after damage to the ledger.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, GetOptions, LeaseGrantOptions, PutOptions, Txn,
    TxnOp,
};
use etcd_syncer_harness::state_dump::{Dump, assert_same_state};
use etcd_syncer_harness::{
    Capture as _, Cluster, Keys, META_PREFIX, PATIENCE, Pair, Stored, Syncer, Version, Workload,
    assert_wording, attach, binary, cases, clusters, eventually, read_keys, wait_phase,
};
use serde_json::Value;

use crate::e2e::replication::snapshot_install::stop;

const SCOPE: [&str; 4] = [
    "--include-prefix=work/,aside/",
    "--exclude-prefix=aside/x/",
    "--rewrite-prefix=work/=copy/",
    "--rewrite-prefix=work/05/=five/",
];
/// Keys of the standby that are outside the stream's scope, most of them adjacent to its prefixes.
const FOREIGN_KEYS: [&str; 9] =
    ["apart/1", "aside.", "aside/x/1", "aside0", "copy", "copy0", "five0", "work/00/00000", "zzz"];

/// Maps a primary key to its standby key, or to `None` if it is out of scope. An independent
/// implementation of `SCOPE`.
fn renamed(key: &[u8]) -> Option<Vec<u8>> {
    if key.starts_with(b"aside/") {
        return (!key.starts_with(b"aside/x/")).then(|| key.to_vec());
    }
    if let Some(rest) = key.strip_prefix(b"work/05/") {
        return Some([b"five/", rest].concat());
    }
    let rest = key.strip_prefix(b"work/")?;
    Some([b"copy/", rest].concat())
}

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

async fn expected(primary: &Cluster) -> Result<(i64, Values)> {
    let (revision, keys) = read_keys(&primary.client().await?).await?;
    let named = |(key, stored): (&Vec<u8>, &Stored)| Some((renamed(key)?, stored.value.clone()));
    Ok((revision, keys.iter().filter_map(named).collect()))
}

/// Puts the keys that the stream must never modify, and returns their state.
async fn put_foreign_keys(standby: &Cluster) -> Result<Keys> {
    let mut client = standby.client().await?;
    for key in FOREIGN_KEYS {
        client.put(key, "foreign", None).await?;
    }
    Ok(read_keys(&client).await?.1)
}

/// Asserts that the standby contains exactly the keys in scope and the unmodified `foreign`.
async fn assert_replicated(primary: &Cluster, standby: &Cluster, foreign: &Keys) -> Result<i64> {
    let (revision, expected) = expected(primary).await?;
    let (_, mut keys) = read_keys(&standby.client().await?).await?;
    keys.retain(|key, _| !key.starts_with(META_PREFIX));
    for (key, before) in foreign {
        let now = keys.remove(key);
        ensure!(
            now.as_ref() == Some(before),
            "{} was {before:?} and is {now:?}",
            key.escape_ascii()
        );
    }
    let found: Values = keys.into_iter().map(|(key, kept)| (key, kept.value)).collect();
    let all = expected.keys().chain(found.keys());
    let differ = all.filter(|key| expected.get(*key) != found.get(*key));
    let differ: Vec<String> = differ.map(|key| key.escape_ascii().to_string()).collect();
    ensure!(
        differ.is_empty(),
        "{} keys differ at revision {revision}, of {} and {}: {:?}",
        differ.len(),
        expected.len(),
        found.len(),
        differ.iter().take(10).collect::<Vec<_>>()
    );
    Ok(revision)
}

/// Runs a random workload inside the scope, and another one around and across its boundaries.
async fn work(primary: &Cluster, seed: u64, operations: usize) -> Result<()> {
    let inside = Workload::new(seed).clients(6).operations(operations).keys(300);
    let inside = tokio::spawn(inside.run_on(primary.client_endpoints()));
    let outside = tokio::spawn(outside(primary.client().await?, seed, operations / 4));
    inside.await??;
    outside.await?
}

/// Puts and deletes across the boundaries of the scope. It makes no `<` or `>` comparison of
/// values, because etcd-syncer does not know the values of keys out of scope.
async fn outside(mut client: Client, seed: u64, operations: usize) -> Result<()> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let places = ["apart/", "aside/", "aside/w", "aside/x/", "aside0", "b/"];
    let lease = client.lease_grant(3600, None).await?.id();
    for number in 0..operations {
        let mut key = || format!("{}{:02}", rng.choice(places).unwrap(), rng.u8(0..15));
        let one = key();
        let two = key();
        let value = number.to_string();
        match number % 12 {
            0 => {
                client.delete(one, None).await?;
            }
            1 => {
                let from = one.clone().min(two.clone());
                let to = one.max(two);
                let range = DeleteOptions::new().with_range(to);
                client.delete(from, Some(range)).await?;
            }
            2 | 3 if one != two => {
                let first = Compare::value(one.clone(), CompareOp::NotEqual, "1");
                let puts = [one, two].map(|key| TxnOp::put(key, value.clone(), None));
                client.txn(Txn::new().when([first]).and_then(puts)).await?;
            }
            4 | 5 => {
                let leased = PutOptions::new().with_lease(lease);
                client.put(one, value, Some(leased)).await?;
            }
            6 => {
                let exists = Compare::version(one.clone(), CompareOp::Greater, 0);
                let kept = PutOptions::new().with_ignore_value();
                let put = TxnOp::put(one, "", Some(kept));
                client.txn(Txn::new().when([exists]).and_then([put])).await?;
            }
            _ => {
                client.put(one, value, None).await?;
            }
        }
    }
    // One delete that spans every prefix up to that of the other workload.
    let all = DeleteOptions::new().with_range("work");
    client.delete("a", Some(all)).await?;
    for key in ["apart/end", "aside/end", "aside/x/end", "v"] {
        client.put(key, seed.to_string(), None).await?;
    }
    Ok(())
}

/// Waits until the standby has caught up, even though the last entry is out of scope.
async fn settle(pair: &mut Pair, foreign: &Keys) -> Result<Value> {
    pair.primary.client().await?.put("last", "", None).await?;
    let replicated = eventually("the keys in scope are replicated", PATIENCE, async || {
        assert_replicated(&pair.primary, &pair.standby, foreign).await
    });
    let revision = replicated.await.with_context(|| pair.syncer.log().unwrap_or_default())?;
    pair.syncer
        .wait_status("the last revision", PATIENCE, |status| {
            status["revision"]["primary"].as_i64() == Some(revision)
                && status["lag"]["entries"] == 0
        })
        .await
}

fn args(file: &str) -> Vec<&str> {
    let more = ["--history", "keep", "--dump-state", file];
    SCOPE.into_iter().chain(more).collect()
}

/// Deletes a record of the ledger, so that the next installation must read the standby's keys.
async fn damage_ledger(standby: &Cluster) -> Result<()> {
    let mut client = standby.client().await?;
    let prefix = "-etcd-syncer-meta-/test/ledger/journal/";
    let options = GetOptions::new().with_prefix().with_limit(1);
    let journals = client.get(prefix, Some(options)).await?;
    let journal = journals.kvs().first().context("a journal")?;
    client.delete(journal.key(), None).await?;
    Ok(())
}

/// Forces an election. The current leader considers the learner up to date; a new one probes it
/// again.
async fn new_leader(primary: &mut Cluster) -> Result<()> {
    primary.kill(0)?;
    primary.restart(0).await
}

async fn by_log(from: Version, to: Version, seed: u64) -> Result<()> {
    println!("{from:?} -> {to:?}: seed {seed}");
    let from = Cluster::builder(from).snapshot_count(1_000_000);
    let (primary, standby) = clusters(from, to).await?;
    let foreign = put_foreign_keys(&standby).await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let args = args(dump.to_str().context("a path")?);
    let syncer = attach(&primary, &standby, &args).await?;
    let mut pair = Pair { syncer, primary, standby };
    work(&pair.primary, seed, 1_000).await?;
    let status = settle(&mut pair, &foreign).await?;
    ensure!(
        status["scope"].as_str()
            == Some(
                "--include-prefix=aside/ --include-prefix=work/ --exclude-prefix=aside/x/ \
                 --rewrite-prefix=work/=copy/ --rewrite-prefix=work/05/=five/"
            ),
        "{status}"
    );
    stop(&mut pair.syncer).await?;
    // The primary state covers all keys of the primary, not only those in scope.
    assert_same_state(&Dump::read(&dump)?, &pair.primary).await?;

    work(&pair.primary, seed + 1, 300).await?;
    pair.syncer.respawn()?;
    settle(&mut pair, &foreign).await?;
    stop(&mut pair.syncer).await?;
    assert_same_state(&Dump::read(&dump)?, &pair.primary).await?;

    // The keys in scope are deleted from the standby, and rebuilt from the first entry of the log.
    damage_ledger(&pair.standby).await?;
    let mut client = pair.standby.client().await?;
    for key in ["aside/none", "copy/none", "five/"] {
        client.put(key, "stray", None).await?;
    }
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "installing").await?;
    new_leader(&mut pair.primary).await?;
    settle(&mut pair, &foreign).await?;
    ensure!(pair.syncer.has_logged("log-from-first-entry")?, "{}", pair.syncer.log()?);
    stop(&mut pair.syncer).await?;
    assert_same_state(&Dump::read(&dump)?, &pair.primary).await
}

async fn by_snapshot(from: Version, to: Version, seed: u64) -> Result<()> {
    println!("{from:?} -> {to:?}: seed {seed}");
    let from = Cluster::builder(from).snapshot_count(100).catch_up_entries(100);
    let (primary, standby) = clusters(from, to).await?;
    let foreign = put_foreign_keys(&standby).await?;
    work(&primary, seed, 1_000).await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let args = args(dump.to_str().context("a path")?);
    let syncer = attach(&primary, &standby, &args).await?;
    let mut pair = Pair { syncer, primary, standby };
    work(&pair.primary, seed + 1, 500).await?;
    let status = settle(&mut pair, &foreign).await?;
    let (_, named) = expected(&pair.primary).await?;
    ensure!(status["snapshot"]["stage"] == "done", "{status}");
    let puts = status["snapshot"]["puts"].as_u64().context("puts")?;
    let keys = status["snapshot"]["keys"].as_u64().context("keys")?;
    ensure!(0 < puts && puts < keys, "{} in scope; {status}", named.len());
    stop(&mut pair.syncer).await?;
    assert_same_state(&Dump::read(&dump)?, &pair.primary).await?;

    // The standby's keys are mapped back to the primary's names for the comparison with the
    // snapshot.
    damage_ledger(&pair.standby).await?;
    let mut client = pair.standby.client().await?;
    for key in ["aside/none", "copy/none", "five/"] {
        client.put(key, "stray", None).await?;
    }
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "installing").await?;
    new_leader(&mut pair.primary).await?;
    work(&pair.primary, seed + 2, 400).await?;
    let status = settle(&mut pair, &foreign).await?;
    let same = status["snapshot"]["same_value"].as_u64();
    ensure!(same > Some(0), "no key was unchanged: {status}");
    ensure!(pair.syncer.has_logged("ledger-damaged")?, "{}", pair.syncer.log()?);
    stop(&mut pair.syncer).await?;
    assert_same_state(&Dump::read(&dump)?, &pair.primary).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_in_scope_are_replicated_from_the_log() -> Result<()> {
    let pairs = [(Version::V3_4, Version::V3_7, 734), (Version::V3_5, Version::V3_6, 735)];
    for (from, to, seed) in cases(&pairs) {
        Box::pin(by_log(*from, *to, *seed)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_in_scope_are_installed_from_a_snapshot() -> Result<()> {
    let pairs = [(Version::V3_7, Version::V3_5, 737), (Version::V3_6, Version::V3_4, 736)];
    for (from, to, seed) in cases(&pairs) {
        Box::pin(by_snapshot(*from, *to, *seed)).await?;
    }
    Ok(())
}

/// Requires an exit with this error, whose text must contain each of `facts`.
async fn assert_refused(syncer: &mut Syncer, code: i32, id: &str, facts: &[&str]) -> Result<()> {
    syncer.wait_failure(code, id).await?;
    let log = syncer.log()?;
    let (_, error) = log.rsplit_once("\netcd-syncer: ").context("no error")?;
    for fact in facts {
        ensure!(error.contains(fact), "no {fact:?} in {error}");
    }
    Ok(())
}

/// Two primaries replicate into one standby, each under its own prefix. A changed or overlapping
/// scope is refused without a write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_share_a_standby_and_keep_their_scopes() -> Result<()> {
    let two = Cluster::builder(Version::V3_6).start();
    let ((one, standby), two) = tokio::try_join!(clusters(Version::V3_7, Version::V3_6), two)?;
    let mut first = attach(&one, &standby, &["--rewrite-prefix==one/"]).await?;
    let mut client = one.client().await?;
    client.put("k", "1", None).await?;
    let builder = Syncer::builder(&two, &standby)?.stream("second");
    let builder = builder.args(["--rewrite-prefix==one/x/"]);
    two.add_learner(&builder.peer_url()).await?;
    let mut second = builder.spawn()?;
    assert_refused(&mut second, 14, "stream-overlaps", &["\"test\"", " del --prefix -- "]).await?;
    second.respawn_with(["--rewrite-prefix==two/"])?;
    let mut other = two.client().await?;
    other.put("k", "2", None).await?;
    let all = DeleteOptions::new().with_from_key();
    client.put("gone", "", None).await?;
    client.delete([0], Some(all)).await?;
    client.put("k", "3", None).await?;
    let both = [("one/k", "3"), ("two/k", "2")].map(|(key, value)| (key.into(), value.into()));
    let both = Values::from(both);
    eventually("both keys are replicated", PATIENCE, async || {
        let (_, mut keys) = read_keys(&standby.client().await?).await?;
        keys.retain(|key, _| !key.starts_with(META_PREFIX));
        let found: Values = keys.into_iter().map(|(key, kept)| (key, kept.value)).collect();
        ensure!(found == both, "{found:?}");
        Ok(())
    })
    .await?;
    stop(&mut first).await?;
    stop(&mut second).await?;
    let (before, _) = read_keys(&standby.client().await?).await?;
    for (args, shown) in [
        (vec!["--rewrite-prefix==three/"], "=three/"),
        (vec![], "every key"),
        (vec!["--rewrite-prefix==one/", "--exclude-prefix=b"], "--exclude-prefix=b"),
    ] {
        first.respawn_with(args)?;
        let facts = ["--rewrite-prefix==one/", shown, "--stream"];
        assert_refused(&mut first, 15, "scope-changed", &facts).await?;
        let (after, _) = read_keys(&standby.client().await?).await?;
        ensure!(before == after, "revision {before} became {after}");
    }
    first.respawn_with(["--rewrite-prefix==one/"])?;
    first
        .wait_status("replication resumes", PATIENCE, |status| status["phase"] == "streaming")
        .await?;
    stop(&mut first).await
}

/// A `<` or `>` comparison of values can be evaluated only for keys in scope.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_comparison_out_of_scope_halts_and_reports_the_key() -> Result<()> {
    let args = ["--include-prefix=a/", "--rewrite-prefix=a/=c/"];
    let mut pair = Pair::builder(Version::V3_7, Version::V3_7).args(args).start().await?;
    let mut client = pair.primary.client().await?;
    client.put("a/1", "m", None).await?;
    client.put("b", "m", None).await?;
    let compare = |key: &str, then: &str| {
        let greater = Compare::value(key, CompareOp::Greater, "k");
        let put = TxnOp::put(then, "greater", None);
        Txn::new().when([greater]).and_then([put])
    };
    client.txn(compare("a/1", "a/2")).await?;
    let index = 1 + pair.primary.status(0).await?.raft_index();
    client.txn(compare("b", "a/3")).await?;
    let status =
        pair.syncer.wait_status("a halt", PATIENCE, |status| status["phase"] == "halted").await?;
    let reason = status["halted"]["reason"].as_str().context("a reason")?;
    ensure!(status["halted"]["id"] == "value-out-of-scope", "{status}");
    for fact in [&format!("entry {index} (txn)"), "\"b\""] {
        ensure!(reason.contains(fact), "{reason}");
    }
    ensure!(status["halted"]["exit_code"] == 19, "{status}");
    let (_, keys) = read_keys(&pair.standby.client().await?).await?;
    let found: Vec<_> = keys.keys().filter(|key| !key.starts_with(META_PREFIX)).collect();
    ensure!(found == [b"c/1", b"c/2"], "{found:?}");
    Ok(())
}

async fn put(client: &Client, key: &str, lease: i64) -> Result<()> {
    let leased = PutOptions::new().with_lease(lease);
    client.kv_client().put(key, "value", Some(leased)).await?;
    Ok(())
}

/// Revoking a lease deletes its keys in scope, under their rewritten names.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_revocation_deletes_only_keys_in_scope() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_7).args(SCOPE).start().await?;
    let client = pair.primary.client().await?;
    let standby_client = pair.standby.client().await?;
    let id = LeaseGrantOptions::new().with_id(7);
    client.lease_client().grant(600, Some(id)).await?;
    for key in ["work/1", "work/05/1", "aside/1", "aside/x/1", "apart/1"] {
        put(&client, key, 7).await?;
    }
    // A standby key that is out of scope, but has the name of a primary key that is in scope.
    put(&standby_client, "work/1", 0).await?;
    let wait_keys = async |expected: &[&str]| {
        eventually("the keys in scope", PATIENCE, async || {
            let (_, keys) = read_keys(&standby_client).await?;
            let keys = keys.iter().filter(|(key, _)| !key.starts_with(META_PREFIX));
            let keys: Vec<_> = keys.map(|(key, kv)| (key.as_slice(), kv.lease)).collect();
            let expected: Vec<_> = expected.iter().map(|key| (key.as_bytes(), 0)).collect();
            ensure!(keys == expected, "{keys:?}");
            Ok(())
        })
        .await
    };
    wait_keys(&["aside/1", "copy/1", "five/1", "work/1"]).await?;
    client.lease_client().revoke(7).await?;
    wait_keys(&["work/1"]).await
}

/// The stream is in sync, but warns that no key is in scope, until one is written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scope_that_matches_no_key_is_in_sync_with_a_warning() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).key("/registry/1", "");
    let pair = pair.with_primary_endpoints().args(["--include-prefix=/registri/"]).start().await?;
    let mut client = pair.primary.client().await?;
    let warning = eventually("in sync without keys", PATIENCE, async || {
        let keys = &pair.syncer.status().await?["scope_keys"];
        ensure!(*keys == serde_json::json!({"primary": 0, "standby": 0}), "{keys}");
        let response = pair.syncer.get("/insync").await?;
        ensure!(response.status == 200, "{response:?}");
        Ok(response.body)
    });
    assert_wording("insync-empty-scope", &warning.await?);
    let address = format!("--listen-status={}", pair.syncer.status_address());
    let mut status = tokio::process::Command::new(binary());
    let status = status.args(["status", &address]).capture().await?;
    let printed = status.stdout.replace("\n            ", " ");
    ensure!(status.is_success() && printed.contains("no key is in scope"), "{printed}");
    ensure!(printed.contains("0 keys in scope"), "{printed}");
    // An aligned standby's row has a promise about clients after a colon, unless its scope is empty.
    let revision = &pair.syncer.status().await?["revision"];
    ensure!(revision["is_aligned"] == true, "{revision}");
    let row = printed.lines().find(|line| line.starts_with("revisions "));
    ensure!(row.is_some_and(|row| !row.contains(':')), "{printed}");

    client.put("/registri/1", "", None).await?;
    eventually("in sync with one key", PATIENCE, async || {
        let keys = &pair.syncer.status().await?["scope_keys"];
        ensure!(*keys == serde_json::json!({"primary": 1, "standby": 1}), "{keys}");
        let response = pair.syncer.get("/insync").await?;
        ensure!(response.status == 200 && !response.body.contains("/registri/"), "{response:?}");
        Ok(())
    })
    .await
}
