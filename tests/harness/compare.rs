//! Reads the keys and leases of two clusters and compares them. Most tests on real etcd end with
//! one of these checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, GetOptions, LeaseTimeToLiveOptions};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_model::pipeline::liveness_probe;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::lock_lease_id;

use super::cluster::Cluster;
use super::ledger::ledger;
use super::poll::eventually;

/// The prefix of etcd-syncer's metadata keys, which comparisons ignore.
pub const META_PREFIX: &[u8] = b"-etcd-syncer-meta-/";
/// etcd counts all remaining keys for each page, so later pages grow with the number of keys read.
const PAGE_MIN: i64 = 1000;
const RESPONSE_BYTES: usize = 512 << 20;
const SHOWN_DIFFERENCES: usize = 20;
const SHOWN_BYTES: usize = 64;

/// The value and metadata of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    /// 0 if no lease is attached.
    pub lease: i64,
}

/// All keys of a cluster.
pub type Keys = BTreeMap<Vec<u8>, Stored>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// In seconds.
    pub granted_ttl: i64,
    pub keys: BTreeSet<Vec<u8>>,
}

/// All leases of a cluster.
pub type Leases = BTreeMap<i64, LeaseInfo>;

/// Reads all keys at the current revision, in pages, and returns that revision with them.
/// Fails if the revision is compacted between two pages.
pub async fn read_keys(client: &Client) -> Result<(i64, Keys)> {
    read_keys_at(client, 0).await
}

/// Like [`read_keys`], at `revision`. Zero means the current revision.
pub async fn read_keys_at(client: &Client, mut revision: i64) -> Result<(i64, Keys)> {
    let mut kv = client.kv_client().max_decoding_message_size(RESPONSE_BYTES);
    let mut keys = Keys::new();
    let mut from = vec![0];
    loop {
        let options = GetOptions::new()
            .with_from_key()
            .with_limit(PAGE_MIN.max(i64::try_from(keys.len() / 2)?))
            .with_revision(revision);
        let mut page = kv.get(from, Some(options)).await.with_context(|| {
            let count = keys.len();
            format!("cannot read the keys after the first {count} at revision {revision}")
        })?;
        if revision == 0 {
            let header = page.header().context("a page of keys has no header")?;
            revision = header.revision();
        }
        let more = page.more();
        for kv in page.take_kvs() {
            let stored = Stored {
                create_revision: kv.create_revision(),
                mod_revision: kv.mod_revision(),
                version: kv.version(),
                lease: kv.lease(),
                value: kv.value().to_vec(),
            };
            keys.insert(kv.into_key_value().0, stored);
        }
        from = match keys.last_key_value() {
            Some((last, _)) if more => [last.as_slice(), &[0]].concat(),
            _ => return Ok((revision, keys)),
        };
    }
}

/// Reads all leases with their keys. Omits a lease that expires during the call.
pub async fn read_leases(client: &Client) -> Result<Leases> {
    let mut lease_client = client.lease_client();
    let listed = lease_client.leases().await.context("cannot list leases")?;
    let mut leases = Leases::new();
    for status in listed.leases() {
        let id = status.id();
        let options = LeaseTimeToLiveOptions::new().with_keys();
        let response = lease_client
            .time_to_live(id, Some(options))
            .await
            .with_context(|| format!("cannot read lease {id:x}"))?;
        if response.ttl() >= 0 {
            let lease = LeaseInfo {
                granted_ttl: response.granted_ttl(),
                keys: response.keys().iter().cloned().collect(),
            };
            leases.insert(id, lease);
        }
    }
    Ok(leases)
}

/// True for the leases by which stream `test` signals its contact with the primary's leader.
pub fn is_leader_signal(lease: i64) -> bool {
    let id = |signal: LeaseSignal| signal.lease("test").0;
    [LeaseSignal::LeaderContact, LeaseSignal::Drained].map(id).contains(&lease)
        || lease >> 32 == id(LeaseSignal::Learner(MemberId(0))) >> 32
        || lease >> 32 == id(LeaseSignal::LastInSync(0)) >> 32
        || lease >> 32 == id(LeaseSignal::PrimaryRevision(0)) >> 32
}

/// Like [`read_leases`], but omits the leases that etcd-syncer uses for stream `test`: the lock,
/// the signals about the leader, and its replies to probes of whether the stream has caught up.
pub async fn read_standby_leases(client: &Client) -> Result<Leases> {
    let mut leases = read_leases(client).await?;
    leases.remove(&lock_lease_id("test").0);
    leases.retain(|id, _| !is_leader_signal(*id));
    let first_reply = liveness_probe::ack_lease(liveness_probe::member(0)).0;
    leases.retain(|id, _| id >> 32 != first_reply >> 32);
    Ok(leases)
}

/// Describes each key that exists on only one side, has different values, or has a lease on the
/// standby. Ignores etcd-syncer's metadata keys.
pub fn key_differences(primary: &Keys, standby: &Keys) -> Vec<String> {
    let all: BTreeSet<&Vec<u8>> = primary.keys().chain(standby.keys()).collect();
    let foreign = all.into_iter().filter(|key| !key.starts_with(META_PREFIX));
    foreign
        .filter_map(|key| {
            let what = match (primary.get(key), standby.get(key)) {
                (Some(a), Some(b)) if a.value == b.value && b.lease == 0 => return None,
                (Some(a), Some(b)) => format!("primary {}, standby {}", show(a), show(b)),
                (Some(a), None) => format!("missing on the standby; primary {}", show(a)),
                (None, Some(b)) => format!("only on the standby: {}", show(b)),
                (None, None) => return None,
            };
            Some(format!("{}: {what}", show_bytes(key)))
        })
        .collect()
}

/// The primary's leases as recorded in the ledger among the standby's keys. Fails if the ledger is
/// incomplete.
pub fn known_leases(standby: &Keys) -> Result<Leases> {
    let record = |key: &[u8]| standby.get(key).map(|found| found.value.clone().into());
    let state = ledger("test", record)?;
    let leases = state.leases().map(|(id, lease)| {
        let info = LeaseInfo {
            granted_ttl: lease.ttl(),
            keys: lease.keys().map(<[u8]>::to_vec).collect(),
        };
        (id.0, info)
    });
    Ok(leases.collect())
}

/// Describes each lease whose TTL or keys differ between the primary and the ledger.
pub fn lease_differences(primary: &Leases, known: &Leases) -> Vec<String> {
    let all: BTreeSet<&i64> = primary.keys().chain(known.keys()).collect();
    let different = all.into_iter().filter(|id| primary.get(id) != known.get(id));
    different
        .map(|id| {
            let show = |lease: Option<&LeaseInfo>| {
                lease.map_or("none".to_owned(), |lease| {
                    let keys: Vec<_> = lease.keys.iter().map(|key| show_bytes(key)).collect();
                    format!("{} s on [{}]", lease.granted_ttl, keys.join(", "))
                })
            };
            let primary = show(primary.get(id));
            let known = show(known.get(id));
            format!("lease {id:x}: primary {primary}, known {known}")
        })
        .collect()
}

/// Checks that both clusters have the same keys and values, apart from etcd-syncer's metadata keys.
/// The error lists the first 20 differences.
pub async fn assert_same_keys_and_values(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let (primary_revision, primary) = read_side(primary, "primary").await?;
    let (standby_revision, standby) = read_side(standby, "standby").await?;
    report(
        &key_differences(&primary, &standby),
        &format!(
            "keys differ between primary ({} at revision {primary_revision}) and standby ({} at \
             revision {standby_revision})",
            primary.len(),
            standby.len()
        ),
    )
}

async fn read_side(cluster: &Cluster, side: &str) -> Result<(i64, Keys)> {
    read_keys(&cluster.client().await?).await.with_context(|| format!("cannot read the {side}"))
}

/// Waits until [`assert_same_keys_and_values`] succeeds.
pub async fn wait_same_keys_and_values(
    primary: &Cluster,
    standby: &Cluster,
    within: Duration,
) -> Result<()> {
    eventually("the standby equals the primary", within, async || {
        assert_same_keys_and_values(primary, standby).await
    })
    .await
}

/// Checks that the standby has no client leases, and that the ledger has exactly the primary's
/// leases. The error lists the first 20 differences.
pub async fn assert_same_leases(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let standby = standby.client().await?;
    let live = read_standby_leases(&standby).await?;
    ensure!(live.is_empty(), "the standby has leases: {live:?}");
    let (_, keys) = read_keys(&standby).await?;
    let primary = read_leases(&primary.client().await?).await?;
    let differences = lease_differences(&primary, &known_leases(&keys)?);
    report(&differences, "leases differ between the primary and the ledger")
}

/// Writes a key to flush buffered entries: for an aligned standby, leases without keys are written
/// only with the next revision. The value is random, so the result differs from every earlier state
/// of the primary.
pub async fn put_last(primary: &Client) -> Result<()> {
    let value = fastrand::u64(..).to_string();
    primary.kv_client().put("last", value, None).await?;
    Ok(())
}

/// Waits until [`assert_same_keys_and_values`] and [`assert_same_leases`] succeed.
pub async fn wait_same(primary: &Cluster, standby: &Cluster, within: Duration) -> Result<()> {
    put_last(&primary.client().await?).await?;
    eventually("the standby equals the primary", within, async || {
        assert_same_keys_and_values(primary, standby).await?;
        assert_same_leases(primary, standby).await
    })
    .await
}

fn report(differences: &[String], what: &str) -> Result<()> {
    if differences.is_empty() {
        return Ok(());
    }
    let count = differences.len();
    let shown = &differences[..count.min(SHOWN_DIFFERENCES)];
    let rest = match count - shown.len() {
        0 => String::new(),
        more => format!("\n  and {more} more"),
    };
    bail!("{count} {what}:\n  {}{rest}", shown.join("\n  "))
}

fn show(stored: &Stored) -> String {
    format!(
        "{} (mod {}, create {}, version {}, lease {:x})",
        show_bytes(&stored.value),
        stored.mod_revision,
        stored.create_revision,
        stored.version,
        stored.lease
    )
}

fn show_bytes(bytes: &[u8]) -> String {
    if bytes.len() <= SHOWN_BYTES {
        return format!("\"{}\"", bytes.escape_ascii());
    }
    let start = bytes[..SHOWN_BYTES].escape_ascii();
    format!("\"{start}\"... ({} bytes)", bytes.len())
}

/// Simulates disk corruption: changes the standby in a transaction that looks like the stream's
/// own, so that only a comparison of the keys can detect it.
pub async fn damage_standby(standby: &Client, mut ops: Vec<etcd_client::TxnOp>) -> Result<()> {
    let padding = etcd_syncer_model::pipeline::reserved::padding_key(super::STREAM);
    ops.push(etcd_client::TxnOp::put(padding.as_ref(), "", None));
    let txn = etcd_client::Txn::new().and_then(ops);
    standby.kv_client().txn(txn).await?;
    Ok(())
}
