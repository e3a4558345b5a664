//! Tests the upgrade from an earlier release of etcd-syncer when the primary has many leases.
//! Earlier releases granted those leases in the standby as well.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use etcd_client::{Client, GetOptions, LeaseGrantOptions, PutOptions, Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, assert_same_keys_and_values, assert_same_leases, attach_within, eventually,
    lease_differences, put_last, read_leases, read_standby_leases, report,
};
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::{SOON, Writers, catch_up, old_syncer, start_clusters, stored_key};

const KEYS: u32 = 300_000;
const LEASES: u32 = 20_000;
const PER_TXN: u32 = 100;
const LEASE_TTL: i64 = 150;
const RENEW_EVERY: Duration = Duration::from_secs(40);
/// Replaces the TTL of 24 hours with which release 61993ad grants leases in the standby.
const DAY: Duration = Duration::from_secs(180);

async fn put_keys(client: &Client, count: u32) -> Result<()> {
    for part in 0..count / PER_TXN {
        let keys = (part * PER_TXN..(part + 1) * PER_TXN).map(stored_key);
        let puts: Vec<_> = keys.map(|key| TxnOp::put(key, [b'v'; 100], None)).collect();
        client.kv_client().txn(Txn::new().and_then(puts)).await?;
    }
    Ok(())
}

/// Grants leases with ids starting at 1, each with one key.
async fn grant_leases(client: &Client, count: u32) -> Result<()> {
    for part in 0..count / PER_TXN {
        let ids = (1..=PER_TXN).map(|number| i64::from(part * PER_TXN + number));
        let puts = try_join_all(ids.map(|id| async move {
            let options = LeaseGrantOptions::new().with_id(id);
            client.lease_client().grant(LEASE_TTL, Some(options)).await?;
            let options = PutOptions::new().with_lease(id);
            anyhow::Ok(TxnOp::put(format!("leased/{id}"), "", Some(options)))
        }));
        client.kv_client().txn(Txn::new().and_then(puts.await?)).await?;
    }
    Ok(())
}

/// Returns only if a renewal fails.
async fn keep_alive(client: &Client) -> Result<()> {
    let (mut keeper, mut responses) = client.lease_client().keep_alive(1).await?;
    loop {
        sleep(RENEW_EVERY).await;
        let sending = async {
            for id in 1..=LEASES {
                keeper.id = id.into();
                keeper.keep_alive().await?;
            }
            anyhow::Ok(())
        };
        let receiving = async {
            for id in 1..=LEASES {
                let ttl = responses.message().await?.map(|response| response.ttl());
                ensure!(ttl == Some(LEASE_TTL), "lease {id} expired on the primary");
            }
            Ok(())
        };
        tokio::try_join!(sending, receiving)?;
    }
}

/// The create revision of each leased key. It changes if a key is lost and then repaired.
async fn leased_keys(standby: &Cluster) -> Result<BTreeMap<Vec<u8>, i64>> {
    let options = GetOptions::new().with_prefix();
    let found = standby.client().await?.get("leased/", Some(options)).await?;
    let found = found.kvs().iter();
    Ok(found.map(|kv| (kv.key().to_vec(), kv.create_revision())).collect())
}

/// The number of the primary's lease ids that exist in the standby.
async fn old_leases(standby: &Cluster) -> Result<usize> {
    let listed = standby.client().await?.leases().await?;
    let ids = listed.leases().iter().map(|lease| lease.id());
    Ok(ids.filter(|id| (1..=LEASES.into()).contains(id)).count())
}

async fn upgrade_under_load(primary: &Cluster, standby: &Cluster) -> Result<()> {
    // Use the variable: release 39c31c0 ignores it, but would reject the flag.
    let day = format!("{}s", DAY.as_secs());
    let old = old_syncer(primary, standby)?.env("ETCD_SYNCER_STANDBY_LEASE_TTL", day);
    let (mut syncer, _) = attach_within(primary, old, SOON).await?;
    let writers = Writers::start(primary).await?;
    catch_up(primary, standby).await?;
    let leased = leased_keys(standby).await?;
    assert_eq!(leased.len(), LEASES as usize);
    println!("the old release holds {} leases in the standby", old_leases(standby).await?);

    let installed = syncer.installations()?.len();
    syncer.upgrade()?;
    let upgraded = Instant::now();
    catch_up(primary, standby).await?;
    println!("writes arrive again {:.1?} after the kill", upgraded.elapsed());
    while upgraded.elapsed() < DAY {
        sleep(DAY / 6).await;
        let started = Instant::now();
        catch_up(primary, standby).await?;
        let lag = started.elapsed();
        let left = old_leases(standby).await?;
        println!("after {:.0?}: lag {lag:.0?}, {left} old leases", upgraded.elapsed());
    }
    let writes = writers.stop().await?;
    eventually("the old leases are gone", SOON, async || match old_leases(standby).await? {
        0 => Ok(()),
        left => bail!("{left} are left"),
    })
    .await?;
    catch_up(primary, standby).await?;
    assert_same_keys_and_values(primary, standby).await?;
    assert_same_leases(primary, standby).await?;
    ensure!(leased_keys(standby).await? == leased, "leased keys were lost for a while");
    let snapshots = syncer.installations()?.len() - installed;
    println!("equal after {writes} writes; {snapshots} snapshots since the upgrade");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn a_large_standby_loses_no_key() -> Result<()> {
    let (primary, standby) = Box::pin(start_clusters()).await?;
    let client = primary.client().await?;
    put_keys(&client, KEYS - LEASES).await?;
    grant_leases(&client, LEASES).await?;
    tokio::select! {
        failed = keep_alive(&client) => failed,
        upgraded = Box::pin(upgrade_under_load(&primary, &standby)) => upgraded,
    }
}

/// The worst case: the new release has had no time to revoke the old release's leases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn promotion_stops_the_old_instance_and_replaces_its_leases() -> Result<()> {
    const FEW: u32 = 2_000;
    let (mut primary, standby) = Box::pin(start_clusters()).await?;
    let (mut old, _) = attach_within(&primary, old_syncer(&primary, &standby)?, SOON).await?;
    let client = primary.client().await?;
    grant_leases(&client, FEW).await?;
    catch_up(&primary, &standby).await?;
    let leases = read_leases(&client).await?;
    let replaced = old_leases(&standby).await?;

    primary.pause(0)?;
    let started = Instant::now();
    let done = report("promote", &standby, &["--yes"]).await?;
    let took = started.elapsed();
    let promoted = standby.client().await?;
    let differences = lease_differences(&leases, &read_standby_leases(&promoted).await?);
    ensure!(differences.is_empty(), "{differences:?}");
    // Release 61993ad notices the fence only when it writes.
    primary.resume(0)?;
    put_last(&client).await?;
    let code = old.wait_exit(SOON).await?;
    assert_eq!(promoted.kv_client().get("last", None).await?.count(), 0);
    println!(
        "promoted in {took:.1?} with {replaced} old leases; the old process exits with {code:?}"
    );
    println!("{}", done["steps"]);
    Ok(())
}
