//! Tests upgrading the primary's etcd version during replication.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Compare, CompareOp, ConnectOptions, Permission, PutOptions, Txn, TxnOp};
use serde_json::Value;

use crate::harness::{
    Cluster, Syncer, Version, assert_same_keys_and_values, attach, eventually, http_get,
    wait_same_keys_and_values,
};
use crate::real::e2e::replay::replay_report;

const SOON: Duration = Duration::from_secs(30);

/// Increments a key with `<` comparisons, which etcd-syncer can evaluate only by reading the value
/// from the standby.
async fn count(client: Client) {
    let mut kv = client.kv_client();
    for number in 1.. {
        let number = format!("{number:09}");
        let is_greater = Compare::value("count", CompareOp::Less, number.as_str());
        let put = TxnOp::put("count", number, None);
        // Some requests fail when a member stops.
        let _lost = kv.txn(Txn::new().when([is_greater]).and_then([put])).await;
        // Each transaction causes a read from the standby, which may be slow.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Tracks the largest lag that the status reports from now on, in seconds.
fn watch_lag(syncer: &Syncer) -> Arc<Mutex<f64>> {
    let (address, largest) = (syncer.status_address(), Arc::<Mutex<f64>>::default());
    let weak = Arc::downgrade(&largest);
    tokio::spawn(async move {
        while let Some(largest) = weak.upgrade() {
            if let Ok(page) = http_get(&address, "/status").await
                && let Ok(status) = serde_json::from_str::<Value>(&page.body)
                && let Some(lag) = status["lag"]["seconds"].as_f64()
            {
                let mut largest = largest.lock().unwrap_or_else(PoisonError::into_inner);
                *largest = largest.max(lag);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    largest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_is_replicated_and_mixed_versions_are_reported() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_5).members(3).start().await?;
    let standby = Cluster::builder(Version::V3_5).start().await?;
    let directory = tempfile::tempdir()?;
    let captured = directory.path().to_str().context("a path")?;
    let mut syncer = attach(&primary, &standby, &["--capture", captured]).await?;
    primary.client().await?.put("count", "0", None).await?;
    let lag = watch_lag(&syncer);
    for member in 0..primary.size() {
        let counting = tokio::spawn(count(primary.client().await?));
        let shown = |count: usize| {
            move |status: &Value| {
                let releases = status["primary_releases"].as_array();
                releases.is_some_and(|releases| releases.len() == count)
            }
        };
        let before = if member == 0 { 1 } else { 2 };
        syncer
            .wait_status("the releases", SOON, shown(before))
            .await?;
        primary.stop(member).await?;
        primary.restart_as(member, Version::V3_6).await?;
        let after = if member == 2 { 1 } else { 2 };
        syncer
            .wait_status("the new release", SOON, shown(after))
            .await?;
        let client = primary.client().await?;
        for n in 0..100 {
            let key = format!("upgraded/{member}/{n}");
            client.kv_client().put(key, "value", None).await?;
        }
        counting.abort();
        wait_same_keys_and_values(&primary, &standby, SOON).await?;
    }
    let lag = *lag.lock().unwrap_or_else(PoisonError::into_inner);
    // The limit is the maximum age of a response to the last poll of the members' versions.
    ensure!(lag < 8.0, "the stream stood still for {lag} s");
    let status = syncer.status().await?;
    let release = status["primary_releases"][0].as_str();
    let release = release.context("no release")?;
    assert!(release.starts_with("3.6."), "{release}");
    eventually("the log says so", SOON, async || {
        let log = syncer.log()?;
        ensure!(log.contains("run different etcd versions"), "{log}");
        ensure!(log.contains("the same etcd version again"), "{log}");
        Ok(())
    })
    .await?;

    // A captured log records which etcd version applied each entry.
    syncer.terminate()?;
    syncer.wait_exit(SOON).await?;
    let other = Cluster::builder(Version::V3_5).start().await?;
    replay_report(&other, &["--data-dir", captured]).await?;
    assert_same_keys_and_values(&primary, &other).await
}

const WORD: &str = "Qw3-word-of-all";

/// Enables auth. The user `writer` may write the keys from `a` to `b`, and may read none.
async fn enable_auth(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client().await?;
    client.role_add("writer").await?;
    let permission = Permission::write("a").with_range_end("b");
    client.role_grant_permission("writer", permission).await?;
    for (user, role) in [("root", "root"), ("writer", "writer")] {
        client.user_add(user, WORD, None).await?;
        client.user_grant_role(user, role).await?;
    }
    client.auth_enable().await?;
    Ok(())
}

async fn log_in(cluster: &Cluster, user: &str) -> Result<Client> {
    let options = ConnectOptions::new().with_user(user, WORD);
    Ok(Client::connect(cluster.client_endpoints(), Some(options)).await?)
}

/// Puts with `prev_kv` as a user without read permission. etcd 3.4.23 allows this, and 3.5.33 does
/// not.
async fn put_blindly(cluster: &Cluster, key: &str) -> Result<()> {
    let put = TxnOp::put(key, "value", Some(PutOptions::new().with_prev_key()));
    let mut client = log_in(cluster, "writer").await?;
    client.txn(Txn::new().and_then([put])).await?;
    Ok(())
}

#[tokio::test]
async fn entries_follow_the_rules_of_the_version_that_applied_them() -> Result<()> {
    let one = |version| {
        let builder = Cluster::builder(version);
        builder.extra_args(["--bcrypt-cost=4"]).start()
    };
    let (mut primary, standby) = tokio::try_join!(one(Version::V3_4), one(Version::V3_7))?;
    let endpoints = primary.endpoints();
    let builder = Syncer::builder(&primary, &standby)?
        .args(["--primary-user=root", "--primary-endpoints", &endpoints])
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", WORD);
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    enable_auth(&primary).await?;
    put_blindly(&primary, "a1").await?;
    let arrives = async |key: &str| {
        let mut client = standby.client().await?;
        eventually(key, SOON, async || {
            ensure!(client.get(key, None).await?.count() == 1, "it is not there");
            Ok(())
        })
        .await
    };
    arrives("a1").await?;
    syncer.terminate()?;
    syncer.wait_exit(SOON).await?;

    put_blindly(&primary, "a2").await?;
    primary.spawn_as(0, Version::V3_5).await?;
    eventually("the new release", SOON, async || {
        let refused = put_blindly(&primary, "a3").await;
        let refused = refused.err().context("not refused")?.to_string();
        ensure!(refused.contains("permission denied"), "{refused}");
        Ok(())
    })
    .await?;
    syncer.respawn()?;
    arrives("a2").await?;
    let in_sync = eventually("it is in sync", SOON, async || {
        let response = syncer.get("/insync").await?;
        ensure!(response.status == 200, "{response:?}");
        Ok(())
    });
    in_sync.await
}
