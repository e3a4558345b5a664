//! Contract tests of the `Standby` trait. The same cases run against real etcd and against
//! `FakeStandby`, so that the fast tests can rely on the fake.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_client::{Client, DeleteOptions, GetOptions};
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, Revision};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_fakes::fake_standby::{CLUSTER, FakeStandby};
use etcd_syncer_harness::{Cluster, Version, read_keys, standby};
use etcd_syncer_model::pipeline::plan::{Nested, Put, Write, nest};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{Change, Digest, KeyMeta, Row, Value};
use etcd_syncer_model::pipeline::scope::{Scope, parse};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::standby::{
    EtcdStandby, Failure, Guard, Link, PeerPort, Standby, StoredValue, Transaction, TxnOutcome,
};
use etcd_syncer_replica::{StreamWriter, WriteError, Written};

/// The value, mod revision and version of each key.
pub(crate) type Contents = BTreeMap<Vec<u8>, (Vec<u8>, i64, i64)>;

/// A standby under test, with direct access that bypasses the `Standby` trait.
pub(crate) trait Subject {
    type Standby: Standby;

    fn standby_for(&self, scope: Scope) -> Self::Standby;
    fn standby(&self) -> Self::Standby {
        self.standby_for(Scope::all())
    }
    fn cluster(&self) -> ClusterId;
    async fn contents(&self) -> Result<Contents>;
    async fn put(&self, key: &[u8], value: &[u8]) -> Result<()>;
    async fn delete(&self, key: &[u8]) -> Result<()>;
    async fn clear(&self) -> Result<()>;
    async fn is_compacted(&self, revision: i64) -> Result<bool>;
}

pub(crate) struct Real {
    cluster: Cluster,
    id: ClusterId,
    client: Client,
    /// Set if the standby uses ordered writes.
    pub(crate) peer_port: Option<PeerPort>,
}

impl Real {
    pub(crate) async fn start(version: Version, args: &[&str]) -> Result<Self> {
        let builder = Cluster::builder(version);
        let cluster = builder.extra_args(args.iter().copied()).start().await?;
        Ok(Self {
            id: ClusterId(cluster.cluster_id().await?),
            client: cluster.client().await?,
            cluster,
            peer_port: None,
        })
    }

    pub(crate) fn ordered(mut self) -> Self {
        self.peer_port = Some(PeerPort::new(
            etcd_syncer_net::client::PeerUrls::configured(self.cluster.peer_urls()),
            None,
            etcd_syncer_replica::standby::PortChoice::Configured,
        ));
        self
    }
}

impl Subject for Real {
    type Standby = EtcdStandby;

    fn standby_for(&self, scope: Scope) -> EtcdStandby {
        let standby = standby(self.cluster.client_endpoints(), AuthSession::new(None));
        let mut standby = standby.with_peer_port(self.peer_port.clone());
        standby.set_scope("test", &scope);
        standby
    }

    fn cluster(&self) -> ClusterId {
        self.id
    }

    async fn contents(&self) -> Result<Contents> {
        let (_, keys) = read_keys(&self.client).await?;
        let each = keys.into_iter();
        Ok(each.map(|(key, kept)| (key, (kept.value, kept.mod_revision, kept.version))).collect())
    }

    async fn put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.client.kv_client().put(key, value, None).await?;
        Ok(())
    }

    async fn delete(&self, key: &[u8]) -> Result<()> {
        self.client.kv_client().delete(key, None).await?;
        Ok(())
    }

    async fn clear(&self) -> Result<()> {
        let all = DeleteOptions::new().with_from_key();
        self.client.kv_client().delete([0], Some(all)).await?;
        Ok(())
    }

    async fn is_compacted(&self, revision: i64) -> Result<bool> {
        let options = GetOptions::new().with_revision(revision);
        match self.client.kv_client().get("a", Some(options)).await {
            Ok(_) => Ok(false),
            Err(error) if error.to_string().contains("has been compacted") => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

impl Subject for FakeStandby {
    type Standby = Self;

    fn standby_for(&self, scope: Scope) -> Self {
        self.clone().scope(scope)
    }

    fn cluster(&self) -> ClusterId {
        CLUSTER
    }

    async fn contents(&self) -> Result<Contents> {
        let state = self.state();
        let each = state.keys.iter();
        Ok(each
            .map(|(key, kept)| {
                let stored = (kept.value.to_vec(), kept.modified, kept.version);
                (key.to_vec(), stored)
            })
            .collect())
    }

    async fn put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.state().put(key, value);
        Ok(())
    }

    async fn delete(&self, key: &[u8]) -> Result<()> {
        self.state().delete(key);
        Ok(())
    }

    async fn clear(&self) -> Result<()> {
        self.state().clear();
        Ok(())
    }

    async fn is_compacted(&self, revision: i64) -> Result<bool> {
        Ok(revision < self.state().compacted)
    }
}

pub(crate) fn checkpoint_key() -> Bytes {
    reserved::checkpoint_key("s")
}

pub(crate) fn transaction(
    guard: Guard,
    checkpoint: &'static str,
    writes: Vec<Nested<Write>>,
) -> Transaction {
    Transaction {
        replaces: None,
        is_link: false,
        links: Vec::new(),
        guard,
        checkpoint_key: checkpoint_key(),
        checkpoint: checkpoint.into(),
        writes,
    }
}

pub(crate) fn put_value(key: impl Into<Bytes>, value: Value) -> Write {
    Write::Put(Put { key: key.into(), value, lease: LeaseId(0) })
}

fn put(key: impl Into<Bytes>, value: &'static str) -> Nested<Write> {
    Nested::Op(put_value(key, Value::Given(value.into())))
}

fn kept(key: &'static str) -> Nested<Write> {
    Nested::Op(put_value(key, Value::Kept))
}

fn between(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange::between(start.into(), end.into()).expect("a range")
}

fn delete(range: KeyRange) -> Nested<Write> {
    Nested::Op(Write::Delete(range))
}

/// Empties the standby and writes a first checkpoint. Returns the guard for the next transaction.
pub(crate) async fn claimed<B: Subject>(subject: &B) -> Result<(B::Standby, Guard)> {
    subject.clear().await?;
    let mut standby = subject.standby();
    let claim = transaction(Guard::EmptyScope, "claim", vec![]);
    let guard = applied(standby.write(&claim).await)?;
    Ok((standby, guard))
}

/// Requires that the transaction was applied, and returns the guard for the next one.
pub(crate) fn applied(response: Result<TxnOutcome, Failure>) -> Result<Guard> {
    match response? {
        TxnOutcome::Applied(revision) => Ok(Guard::WrittenAt(revision)),
        other => anyhow::bail!("{other:?}"),
    }
}

/// Sends `transaction`, asserts that it changes nothing, and returns the response.
pub(crate) async fn refused<B: Subject>(
    subject: &B,
    standby: &mut B::Standby,
    transaction: &Transaction,
) -> Result<Result<TxnOutcome, Failure>> {
    let before = subject.contents().await?;
    let revision = standby.about().await?.revision;
    let response = standby.write(transaction).await;
    ensure!(subject.contents().await? == before, "{response:?}: keys changed");
    ensure!(standby.about().await?.revision == revision, "{response:?}");
    Ok(response)
}

async fn fails_guard<B: Subject>(
    subject: &B,
    standby: &mut B::Standby,
    transaction: &Transaction,
) -> Result<()> {
    let response = refused(subject, standby, transaction).await?;
    ensure!(response == Ok(TxnOutcome::GuardFailed), "{response:?}");
    Ok(())
}

async fn reports_its_identity(subject: &impl Subject) -> Result<()> {
    let (mut standby, guard) = claimed(subject).await?;
    let before = standby.about().await?;
    ensure!(before.cluster == subject.cluster(), "{before:?}");
    ensure!(Guard::WrittenAt(before.revision) == guard, "{before:?}");
    let writes = vec![put("a", "1"), put("b", "1"), delete(between("c", "d"))];
    applied(standby.write(&transaction(guard, "1", writes)).await)?;
    let after = standby.about().await?;
    ensure!(after.revision == before.revision + 1, "{after:?}");
    Ok(())
}

async fn reads_one_key(subject: &impl Subject) -> Result<()> {
    let (mut standby, guard) = claimed(subject).await?;
    let nothing = standby.read(&"a".into()).await?;
    ensure!(nothing.is_none(), "{nothing:?}");
    let write = transaction(guard, "1", vec![put("a", "value"), put("ab", "other")]);
    let Guard::WrittenAt(mod_revision) = applied(standby.write(&write).await)? else {
        anyhow::bail!("no revision");
    };
    for (key, value) in [("a".into(), "value"), (checkpoint_key(), "1")] {
        let stored = StoredValue { value: value.into(), mod_revision };
        ensure!(standby.read(&key).await? == Some(stored), "{key:?}");
    }
    Ok(())
}

async fn guards_each_transaction(subject: &impl Subject) -> Result<()> {
    let (mut standby, first) = claimed(subject).await?;
    let second = transaction(first, "2", vec![put("a", "2")]);
    let guard = applied(standby.write(&second).await)?;
    // The guard rejects a repeat of the transaction, whose revision is now stale, and a second
    // claim.
    fails_guard(subject, &mut standby, &second).await?;
    let claim = transaction(Guard::EmptyScope, "claim", vec![put("a", "0")]);
    fails_guard(subject, &mut standby, &claim).await?;
    // The guard ignores other clients' writes to keys other than the checkpoint.
    subject.put(b"a", b"foreign").await?;
    let third = transaction(guard, "3", vec![put("a", "3")]);
    let guard = applied(standby.write(&third).await)?;
    // The guard fails if another client rewrites the checkpoint, even with the same bytes.
    subject.put(&checkpoint_key(), b"3").await?;
    let fourth = transaction(guard, "4", vec![put("a", "4")]);
    fails_guard(subject, &mut standby, &fourth).await?;
    subject.clear().await?;
    fails_guard(subject, &mut standby, &fourth).await?;
    // `NoRecord` requires only that the checkpoint is absent; other keys may exist.
    subject.put(b"a", b"foreign").await?;
    let rejoin = transaction(Guard::NoRecord, "5", vec![put("a", "5")]);
    applied(standby.write(&rejoin).await)?;
    fails_guard(subject, &mut standby, &rejoin).await
}

async fn detects_an_empty_standby(subject: &impl Subject) -> Result<()> {
    let mut standby = subject.standby();
    let claim = transaction(Guard::EmptyScope, "claim", vec![put("z", "1")]);
    let last = [0xff_u8; 4];
    for (key, is_empty) in [
        (&b"\0"[..], false),
        (b"!", false),
        (b"-etcd-syncer-meta-.", false),
        (b"-etcd-syncer-meta-/", true),
        (b"-etcd-syncer-meta-/other/checkpoint", true),
        (b"-etcd-syncer-meta-0", false),
        (b"work", false),
        (&last, false),
        (&checkpoint_key(), false),
    ] {
        subject.clear().await?;
        subject.put(key, b"").await?;
        let shown = key.escape_ascii();
        if is_empty {
            applied(standby.write(&claim).await).with_context(|| format!("{shown}"))?;
        } else {
            let response = refused(subject, &mut standby, &claim).await?;
            ensure!(response == Ok(TxnOutcome::GuardFailed), "{shown}: {response:?}");
        }
    }
    Ok(())
}

fn many(count: usize) -> Vec<Write> {
    (0..count).map(|n| put_value(format!("n/{n:04}"), Value::Given("1".into()))).collect()
}

async fn applies_nested_writes_atomically(subject: &impl Subject) -> Result<()> {
    let (mut standby, guard) = claimed(subject).await?;
    let limit = standby.txn_ops_max().await?;
    let writes = nest(many(1000), limit - 1).context("too many operations")?;
    let guard = applied(standby.write(&transaction(guard, "1", writes)).await)?;
    let contents = subject.contents().await?;
    ensure!(contents.len() == 1001, "{} keys", contents.len());
    let in_one = |(_, revision, _): &(_, i64, _)| Guard::WrittenAt(*revision) == guard;
    ensure!(contents.values().all(in_one), "several revisions");

    // Try a list that reaches the limit together with the checkpoint, and lists that exceed it by
    // one.
    let flat = |count| many(count).into_iter().map(Nested::Op).collect();
    let full = transaction(guard, "2", flat(limit - 1));
    let guard = applied(standby.write(&full).await)?;
    let mut outer: Vec<_> = flat(limit - 3);
    outer.push(Nested::Txn(vec![put("x", ""), put("y", "")]));
    for writes in [flat(limit), outer.clone()] {
        let over = transaction(guard, "3", writes);
        let response = refused(subject, &mut standby, &over).await?;
        ensure!(matches!(response, Err(Failure::TooManyOps(_))), "{response:?}");
    }
    outer.remove(0);
    applied(standby.write(&transaction(guard, "4", outer)).await)?;
    Ok(())
}

async fn keeps_values(subject: &impl Subject) -> Result<()> {
    let (mut standby, guard) = claimed(subject).await?;
    let write = transaction(guard, "1", vec![put("a", "value")]);
    let guard = applied(standby.write(&write).await)?;
    let inner = vec![kept("a"), put("b", "1")];
    let write = transaction(guard, "2", vec![Nested::Txn(inner)]);
    let guard = applied(standby.write(&write).await)?;
    let contents = subject.contents().await?;
    let (value, revision, version) = &contents[&b"a"[..]];
    ensure!((value.as_slice(), *version) == (b"value", 2), "{contents:?}");
    ensure!(Guard::WrittenAt(*revision) == guard, "{contents:?}");
    let missing = transaction(guard, "3", vec![put("c", "1"), kept("missing")]);
    let response = refused(subject, &mut standby, &missing).await?;
    ensure!(matches!(response, Err(Failure::Diverged(_))), "{response:?}");
    Ok(())
}

async fn deletes_ranges(subject: &impl Subject) -> Result<()> {
    let (mut standby, mut guard) = claimed(subject).await?;
    for (range, left) in [
        (KeyRange::single(&"b".into()), &["a", "b\0", "c", "d"][..]),
        (between("b", "c"), &["a", "c", "d"]),
        (between("a", "d"), &["d"]),
        (KeyRange::from("b\0".into()), &["a", "b"]),
        (between("x", "z"), &["a", "b", "b\0", "c", "d"]),
    ] {
        for key in ["a", "b", "b\0", "c", "d"] {
            subject.put(key.as_bytes(), b"1").await?;
        }
        let write = transaction(guard, "1", vec![delete(range.clone())]);
        guard = applied(standby.write(&write).await)?;
        let contents = subject.contents().await?;
        let reserved_range = reserved::range();
        let found = contents.keys().filter(|key| !reserved_range.contains(key));
        let found: Vec<&[u8]> = found.map(Vec::as_slice).collect();
        let left: Vec<&[u8]> = left.iter().map(|key| key.as_bytes()).collect();
        ensure!(found == left, "{range:?} leaves {found:?}");
    }
    // etcd rejects a transaction that puts and deletes the same key, including the checkpoint.
    for range in [between("a", "c"), reserved::range()] {
        let both = transaction(guard, "2", vec![put("b", "2"), delete(range)]);
        let response = refused(subject, &mut standby, &both).await?;
        ensure!(matches!(response, Err(Failure::Refused(_))), "{response:?}");
    }
    let twice = transaction(guard, "2", vec![put("b", "2"), put("b", "3")]);
    let response = refused(subject, &mut standby, &twice).await?;
    ensure!(matches!(response, Err(Failure::Refused(_))), "{response:?}");
    Ok(())
}

/// A planned batch never modifies the reserved keys, whatever the primary puts or deletes in that
/// range.
async fn leaves_reserved_keys_alone(subject: &impl Subject) -> Result<()> {
    let (mut standby, mut guard) = claimed(subject).await?;
    let other = b"-etcd-syncer-meta-/other/checkpoint";
    subject.put(other, b"other").await?;
    for range in [
        KeyRange::from(Bytes::from_static(&[0])),
        KeyRange::from("-".into()),
        between("-", "."),
        reserved::range(),
        between("-etcd-syncer-meta-/o", "a"),
    ] {
        for key in ["+", "-etcd-syncer-meta-.", "-etcd-syncer-meta-0"] {
            subject.put(key.as_bytes(), b"1").await?;
        }
        let before = subject.contents().await?;
        let writes = planned(Change::deleting([range.clone()]))?;
        guard = applied(standby.write(&transaction(guard, "claim", writes)).await)?;
        let after = subject.contents().await?;
        let reserved_range = reserved::range();
        for key in before.keys() {
            let is_kept = reserved_range.contains(key) || !range.contains(key);
            ensure!(after.contains_key(key) == is_kept, "{range:?}: {key:?}");
        }
        ensure!(after[&other[..]] == before[&other[..]], "{range:?}");
    }
    let meta = KeyMeta {
        created: Revision(2),
        modified: Revision(2),
        version: 1,
        lease: LeaseId(0),
        digest: Digest::from_bytes([0; 16]),
    };
    let value = Some(Value::Given("replicated".into()));
    let foreign = planned(Change {
        puts: [(Bytes::from_static(other), Row { meta, value })].into(),
        ..Change::default()
    })?;
    ensure!(foreign.is_empty(), "{foreign:?}");
    Ok(())
}

fn planned(change: Change) -> Result<Vec<Nested<Write>>> {
    nest(change.writes(&Scope::all()).collect(), 127).context("too many operations")
}

async fn lists_foreign_keys(subject: &impl Subject) -> Result<()> {
    let (mut standby, _) = claimed(subject).await?;
    let none: Vec<Bytes> = Vec::new();
    ensure!(standby.foreign_keys(3).await? == none, "reserved keys");
    let keys = ["!", "-etcd-syncer-meta-.", "-etcd-syncer-meta-0", "z"];
    for key in keys.iter().rev() {
        subject.put(key.as_bytes(), b"1").await?;
    }
    for limit in 0..=5 {
        let found = standby.foreign_keys(limit).await?;
        ensure!(found == keys[..limit.min(4)], "{limit}: {found:?}");
    }
    Ok(())
}

/// Keys that are out of scope do not block the first transaction.
async fn ignores_keys_out_of_scope(subject: &impl Subject) -> Result<()> {
    subject.clear().await?;
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    let prefixes = parse(&texts(&["a/", "c/"]), &texts(&["a/x/"]), &texts(&["c/=b/"]));
    let prefixes = prefixes.map_err(|(_, _, why)| anyhow::anyhow!(why))?;
    let mut standby = subject.standby_for(Scope::new(prefixes)?);
    for key in ["a", "a/x/1", "a0", "c/1", "-etcd-syncer-meta-/o/checkpoint"] {
        subject.put(key.as_bytes(), b"1").await?;
    }
    let none: Vec<Bytes> = Vec::new();
    ensure!(standby.foreign_keys(9).await? == none, "keys out of scope");
    let claim = transaction(Guard::EmptyScope, "claim", vec![put("z", "1")]);
    for key in ["a/", "a/w", "a/x0", "b/1"] {
        subject.put(key.as_bytes(), b"1").await?;
        let found = standby.foreign_keys(9).await?;
        ensure!(found == [key], "{found:?} for {key}");
        fails_guard(subject, &mut standby, &claim).await?;
        subject.delete(key.as_bytes()).await?;
    }
    applied(standby.write(&claim).await)?;
    // The fake has one scope at a time, so reset it.
    subject.standby();
    Ok(())
}

async fn rejects_oversized_requests(subject: &impl Subject) -> Result<()> {
    let (mut standby, guard) = claimed(subject).await?;
    for bytes in [(3 << 19) + 1, 3 << 20] {
        let value = Value::Given(vec![0; bytes].into());
        let write = Nested::Op(put_value("large", value));
        let response =
            refused(subject, &mut standby, &transaction(guard, "1", vec![write])).await?;
        ensure!(matches!(response, Err(Failure::TooLarge(_))), "{response:?}");
    }
    let value = Value::Given(vec![0; 1 << 20].into());
    let write = Nested::Op(put_value("large", value));
    applied(standby.write(&transaction(guard, "1", vec![write])).await)?;
    Ok(())
}

async fn applies_a_chain_once_and_in_order(subject: &impl Subject) -> Result<()> {
    // The chain alternately puts and deletes one key, which etcd rejects within a single
    // transaction.
    let chain = |guard, links: usize| {
        let link = |number: usize| Link {
            checkpoint: number.to_string().into(),
            writes: match number % 2 {
                0 => vec![delete(between("a", "b")), put(format!("k{number}"), "")],
                _ => vec![put("a", "again"), put(format!("k{number}"), "")],
            },
        };
        Transaction {
            links: (2..links + 2).map(link).collect(),
            ..transaction(guard, "1", vec![put("a", "first"), put("k1", "")])
        }
    };
    for is_taken in [false, true] {
        let (standby, guard) = claimed(subject).await?;
        let mut writer = StreamWriter::new(standby, checkpoint_key(), guard, Default::default());
        let before = writer.standby().about().await?.revision;
        // An earlier attempt is applied late, and only in part.
        let mut earlier =
            StreamWriter::new(subject.standby(), checkpoint_key(), guard, Default::default());
        write_chain(&mut earlier, chain(guard, 2)).await?;
        if is_taken {
            subject.put(&checkpoint_key(), b"theirs").await?;
        } else {
            let (written, count) = write_chain(&mut writer, chain(guard, 41)).await?;
            ensure!((written.revision, count) == (before + 42, 42), "{written:?}");
            let keys = subject.contents().await?;
            for number in 1..=42 {
                let (_, modified, version) = keys[format!("k{number}").as_bytes()];
                ensure!((modified, version) == (before + number, 1), "{keys:?}");
            }
        }
        let again = refused(subject, writer.standby(), &chain(guard, 7)).await??;
        let is_unapplied = matches!(again, TxnOutcome::GuardFailed | TxnOutcome::Unconfirmed);
        ensure!(is_unapplied, "{again:?}");
    }
    // The chain stops before a transaction that the standby rejects.
    let (standby, guard) = claimed(subject).await?;
    let mut writer = StreamWriter::new(standby, checkpoint_key(), guard, Default::default());
    let mut too_long = chain(guard, 9);
    too_long.links[5].writes = (0..128).map(|key| put(format!("x{key}"), "")).collect();
    ensure!(write_chain(&mut writer, too_long).await?.1 == 6);
    let keys = subject.contents().await?;
    ensure!(keys[&checkpoint_key()[..]].0 == b"6" && !keys.contains_key(&b"x0"[..]));
    Ok(())
}

pub(crate) async fn write_chain<S: Standby>(
    writer: &mut StreamWriter<S>,
    chain: Transaction,
) -> Result<(Written, usize), WriteError> {
    let checkpoint = chain.checkpoint;
    let writes = chain.writes;
    writer.write_chain(Link { checkpoint, writes }, chain.links).await
}

async fn pads_exactly(subject: &impl Subject) -> Result<()> {
    let (mut standby, Guard::WrittenAt(at)) = claimed(subject).await? else {
        anyhow::bail!("no revision");
    };
    let padding = reserved::padding_key("s");
    let to = at + 3_000;
    for (written_at, expected) in [(at - 1, at), (at, to), (at, to)] {
        let record = (checkpoint_key(), written_at);
        let raised = standby.raise_revision(&padding, Some(&record), to).await?;
        let now = standby.about().await?.revision;
        ensure!((raised, now) == (expected, expected), "{raised}, {now}");
    }
    Ok(())
}

async fn suite(subject: &impl Subject) -> Result<()> {
    reports_its_identity(subject).await.context("about")?;
    reads_one_key(subject).await.context("read")?;
    guards_each_transaction(subject).await.context("guards")?;
    applies_a_chain_once_and_in_order(subject).await.context("chain")?;
    pads_exactly(subject).await.context("padding")?;
    detects_an_empty_standby(subject).await.context("empty")?;
    applies_nested_writes_atomically(subject).await.context("nested")?;
    keeps_values(subject).await.context("kept values")?;
    deletes_ranges(subject).await.context("deletes")?;
    leaves_reserved_keys_alone(subject).await.context("reserved keys")?;
    compaction(subject).await.context("compaction")?;
    lists_foreign_keys(subject).await.context("foreign keys")?;
    ignores_keys_out_of_scope(subject).await.context("scope")?;
    rejects_oversized_requests(subject).await.context("too large")
}

#[tokio::test]
async fn fake_standby_passes_the_standby_suite() -> Result<()> {
    suite(&FakeStandby::new()).await?;
    for limit in [64, 1000] {
        let subject = FakeStandby::new().txn_ops(limit);
        ensure!(subject.standby().txn_ops_max().await? == limit, "{limit}");
        applies_nested_writes_atomically(&subject).await?;
    }
    Ok(())
}

macro_rules! real {
    ($name:ident, $version:ident) => {
        #[tokio::test]
        async fn $name() -> Result<()> {
            let subject = Real::start(Version::$version, &[]).await?;
            suite(&subject).await?;
            let subject = subject.ordered();
            applies_a_chain_once_and_in_order(&subject).await?;
            pads_exactly(&subject).await?;
            let status = subject.peer_port.context("no peer port")?.status();
            ensure!(status.proposed > 3_000 && status.fallbacks == 0, "{status:?}");
            Ok(())
        }
    };
}

real!(etcd_3_4_is_a_standby, V3_4);
real!(etcd_3_5_is_a_standby, V3_5);
real!(etcd_3_6_is_a_standby, V3_6);
real!(etcd_3_7_is_a_standby, V3_7);

#[tokio::test]
async fn max_txn_ops_is_detected_without_a_write() -> Result<()> {
    let check = async |limit: usize| {
        let flag = format!("--max-txn-ops={limit}");
        let subject = Real::start(Version::V3_7, &[&flag]).await?;
        let revision = subject.standby().about().await?.revision;
        let found = subject.standby().txn_ops_max().await?;
        ensure!(found == limit, "{found} for {limit}");
        let after = subject.standby().about().await?.revision;
        ensure!(after == revision, "the detection wrote a revision");
        if limit >= 64 {
            applies_nested_writes_atomically(&subject).await?;
        }
        anyhow::Ok(())
    };
    futures_util::future::try_join_all([128, 64, 1000, 129, 10].into_iter().map(&check)).await?;
    Ok(())
}

async fn compaction(subject: &impl Subject) -> Result<()> {
    let (mut standby, mut guard) = claimed(subject).await?;
    let first = standby.about().await?.revision;
    for _ in 0..4 {
        let writes = vec![put("a", "1")];
        guard = applied(standby.write(&transaction(guard, "1", writes)).await)?;
    }
    let Guard::WrittenAt(last) = guard else {
        anyhow::bail!("no revision");
    };
    standby.compact(first + 2).await?;
    ensure!(subject.is_compacted(first + 1).await?, "the history was not compacted");
    ensure!(!subject.is_compacted(first + 2).await?, "too much was compacted");
    for again in [first + 2, first + 1, 1] {
        standby.compact(again).await?;
    }
    let future = standby.compact(last + 1).await;
    ensure!(matches!(future, Err(Failure::Refused(_))), "{future:?}");
    standby.compact(last).await?;
    ensure!(!subject.is_compacted(last).await?, "too much was compacted");
    Ok(())
}
