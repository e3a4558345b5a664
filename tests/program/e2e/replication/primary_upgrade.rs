//! Tests upgrading the primary's etcd version during replication.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Compare, CompareOp, ConnectOptions, Permission, PutOptions, Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, Login, PATIENCE, Pair, Syncer, Version, assert_same_keys_and_values, bound, eventually,
};
use serde_json::Value;

use crate::e2e::replay::replay_report;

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

/// Waits until the standby has `key`.
async fn wait_key(standby: &Cluster, key: &str) -> Result<()> {
    let mut client = standby.client().await?;
    let within = bound(Duration::from_secs(8));
    eventually(&format!("the standby has {key}"), within, async || {
        ensure!(client.get(key, None).await?.count() == 1, "the key is missing");
        Ok(())
    })
    .await
}

/// Waits until the status lists this many etcd versions for the primary, and returns them.
async fn wait_versions(syncer: &mut Syncer, count: usize) -> Result<Value> {
    let what = format!("the status lists {count} versions");
    let status = syncer.wait_status(&what, PATIENCE, |status| {
        let versions = status["primary_releases"].as_array();
        versions.is_some_and(|versions| versions.len() == count)
    });
    Ok(status.await?["primary_releases"].take())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_is_replicated_and_mixed_versions_are_reported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let captured = directory.path().to_str().context("a path")?;
    let pair = Pair::builder(Cluster::builder(Version::V3_5).members(3), Version::V3_5);
    let mut pair = pair.args(["--capture", captured]).start().await?;
    pair.primary.client().await?.put("count", "0", None).await?;
    wait_versions(&mut pair.syncer, 1).await?;
    for member in 0..pair.primary.size() {
        let counting = tokio::spawn(count(pair.primary.client().await?));
        pair.primary.stop(member).await?;
        // Replication must not wait for the stopped member to report its version.
        let key = format!("stopped/{member}");
        let mut client = pair.primary.client_of((member + 1) % 3).await?;
        eventually("the primary accepts a write", PATIENCE, async || {
            Ok(client.put(key.as_str(), "", None).await?)
        })
        .await?;
        wait_key(&pair.standby, &key).await?;
        pair.primary.restart_as(member, Version::V3_6).await?;
        wait_versions(&mut pair.syncer, if member == 2 { 1 } else { 2 }).await?;
        for n in 0..100 {
            client.put(format!("upgraded/{member}/{n}"), "value", None).await?;
        }
        wait_key(&pair.standby, &format!("upgraded/{member}/99")).await?;
        counting.abort();
        pair.wait_same().await?;
    }
    let versions = wait_versions(&mut pair.syncer, 1).await?;
    let version = versions[0].as_str().context("no version")?;
    ensure!(version.starts_with("3.6."), "{version}");
    pair.syncer.wait_logged("mixed-versions").await?;
    pair.syncer.wait_logged("mixed-versions-ended").await?;

    // A captured log records which etcd version applied each entry.
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    let other = Cluster::builder(Version::V3_5).start().await?;
    replay_report(&other, &["--data-dir", captured]).await?;
    assert_same_keys_and_values(&pair.primary, &other).await
}

const PASSWORD: &str = "Qw3-shared-password";

/// Enables auth. The user `writer` may write the keys from `a` to `b`, and may read none.
async fn enable_auth(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client().await?;
    client.role_add("writer").await?;
    let permission = Permission::write("a").with_range_end("b");
    client.role_grant_permission("writer", permission).await?;
    for (user, role) in [("root", "root"), ("writer", "writer")] {
        client.user_add(user, PASSWORD, None).await?;
        client.user_grant_role(user, role).await?;
    }
    client.auth_enable().await?;
    Ok(())
}

async fn log_in(cluster: &Cluster, user: &str) -> Result<Client> {
    let options = ConnectOptions::new().with_user(user, PASSWORD);
    Ok(Client::connect(cluster.client_endpoints(), Some(options)).await?)
}

/// Puts with `prev_kv` as a user without read permission. etcd allows this before 3.4.44 and
/// 3.5.30.
async fn put_blindly(cluster: &Cluster, key: &str) -> Result<()> {
    let put = TxnOp::put(key, "value", Some(PutOptions::new().with_prev_key()));
    let mut client = log_in(cluster, "writer").await?;
    client.txn(Txn::new().and_then([put])).await?;
    Ok(())
}

#[tokio::test]
async fn entries_follow_the_rules_of_the_version_that_applied_them() -> Result<()> {
    let (lenient, strict) = if Version::V3_4.is_3_4_before(44)? {
        (Cluster::builder(Version::V3_4), Version::V3_5)
    } else {
        (Cluster::builder(Version::V3_5).patch(21), Version::V3_6)
    };
    let standby = Cluster::builder(Version::V3_7).secured(Login::Both);
    let mut pair = Pair::builder(lenient, standby)
        .with_primary_endpoints()
        .args(["--primary-user=root"])
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", PASSWORD)
        .start()
        .await?;
    enable_auth(&pair.primary).await?;
    put_blindly(&pair.primary, "a1").await?;
    wait_key(&pair.standby, "a1").await?;
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;

    put_blindly(&pair.primary, "a2").await?;
    pair.primary.spawn_as(0, strict).await?;
    eventually("the new version rejects the put", PATIENCE, async || {
        let refused = put_blindly(&pair.primary, "a3").await;
        let refused = refused.err().context("not refused")?.to_string();
        ensure!(refused.contains("permission denied"), "{refused}");
        Ok(())
    })
    .await?;
    pair.syncer.respawn()?;
    wait_key(&pair.standby, "a2").await?;
    let in_sync = eventually("the standby is in sync", PATIENCE, async || {
        let response = pair.syncer.get("/insync").await?;
        ensure!(response.status == 200, "{response:?}");
        Ok(())
    });
    in_sync.await
}
