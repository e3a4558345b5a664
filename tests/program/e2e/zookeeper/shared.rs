//! Tests a `--shared` stream from etcd, whose standby is also written by a ZooKeeper stream or by
//! other clients.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{DeleteOptions, PutOptions, Txn, TxnOp, UserAddOptions};
use etcd_syncer_harness::zookeeper::{
    Tree, ZooKeeper, delete, etcd, keys, provider, stream, three_writers, wait_in_sync, wait_keys,
};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Site, SitesFile, Source, Version, attach, clusters, command, free_port, on,
    report, run_resync,
};

use super::wait_not_in_sync;

#[tokio::test]
async fn two_streams_and_another_client_keep_their_own_keys() -> Result<()> {
    on(&[Version::V3_5], async |version| {
        Box::pin(three_writers(version, 1, Duration::from_secs(8))).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn large_deletions_repairs_and_a_promotion_spare_foreign_keys() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let mut writer = primary.client().await?;
    let mut other_client = standby.client().await?;
    let mut expected = Tree::new();
    for key in [provider(7, 1), "/dubbo/own".to_owned(), "/leased/a".to_owned()] {
        other_client.put(key.as_str(), "foreign", None).await?;
        expected.insert(key, "foreign".to_owned());
    }
    other_client.user_add("app", "", Some(UserAddOptions::new().with_no_pwd())).await?;
    writer.role_add("of-the-primary").await?;
    let mut syncer = attach(&primary, &standby, &["--shared"]).await?;
    for first in (0..2_000).step_by(100) {
        let puts: Vec<_> =
            (first..first + 100).map(|number| TxnOp::put(provider(number, 1), "", None)).collect();
        writer.txn(Txn::new().and_then(puts)).await?;
    }
    let lease = writer.lease_grant(3_600, None).await?.id();
    for key in ["/leased/a", "/leased/b"] {
        writer.put(key, "", Some(PutOptions::new().with_lease(lease))).await?;
    }
    let mut all = keys(&writer, "/").await?;
    all.extend(expected.clone());
    wait_keys(&standby, &all).await?;
    // A new learner receives the log from its first entry, so the stream first deletes its own
    // keys.
    run_resync(&standby).await?.assert_success()?;
    syncer.wait_exit(PATIENCE).await?;
    for learner in primary.member_list().await?.iter().filter(|member| member.is_learner()) {
        primary.remove_member(learner.id()).await?;
    }
    primary.add_learner(&syncer.peer_url()).await?;
    syncer.respawn()?;
    wait_in_sync(&mut syncer).await?;
    wait_keys(&standby, &all).await?;
    // Together with their comparisons, these deletions exceed one request.
    writer.delete("/dubbo/", Some(DeleteOptions::new().with_prefix())).await?;
    let mut all = expected.clone();
    all.insert("/leased/b".to_owned(), String::new());
    wait_keys(&standby, &all).await?;

    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let checked = report("check", &standby, &[&endpoints, "--quick"]).await?;
    ensure!(checked["shadowed"] == 1, "{checked}");
    syncer.respawn_with(["--history=last"])?;
    ensure!(syncer.wait_exit(PATIENCE).await? == Some(15), "the instance ran without --shared");
    other_client.delete("/leased/b", None).await?;
    let checked = report("check", &standby, &[&endpoints, "--repair"]).await?;
    ensure!(checked["repaired"]["differences"]["missing"]["count"] == 1, "{checked}");

    primary.kill(0)?;
    report("promote", &standby, &["--yes"]).await?;
    wait_keys(&standby, &all).await?;
    ensure!(keys(&other_client, "-etcd-syncer-meta-/test/copy/").await?.is_empty());
    ensure!(keys(&other_client, "-etcd-syncer-meta-/shared=").await?.is_empty());
    ensure!(other_client.user_list().await?.users() == ["app"]);
    other_client.lease_revoke(lease).await?;
    wait_keys(&standby, &expected).await
}

#[tokio::test]
async fn a_promotion_keeps_keys_that_zookeeper_had_too() -> Result<()> {
    let (zookeeper, mut primary, standby) =
        tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_6), etcd(Version::V3_6))?;
    let mut nodes = zookeeper.client().await?;
    let mut writer = primary.client().await?;
    nodes.add(&["/dubbo", "/dubbo/early", "/dubbo/late", "/dubbo/only"]).await?;
    let mut from_zookeeper = stream(&zookeeper.connect_string(), &standby)?.stream("zk").spawn()?;
    wait_in_sync(&mut from_zookeeper).await?;
    for key in ["/dubbo", "/dubbo/early", "/dubbo/late"] {
        writer.put(key, "from etcd", None).await?;
    }
    let expected = keys(&writer, "/").await?;
    let mut from_etcd = attach(&primary, &standby, &["--shared"]).await?;
    from_etcd
        .wait_status("all keys are copied", PATIENCE, |status| status["revision"]["primary"] == 4)
        .await?;
    from_etcd.kill()?;
    primary.kill(0)?;
    nodes.send([delete("/dubbo/early")]).await?;
    wait_keys(&standby, &nodes.tree("/dubbo").await?).await?;
    report("promote", &standby, &["--yes"]).await?;
    nodes.send([delete("/dubbo/late"), delete("/dubbo/only")]).await?;
    wait_keys(&standby, &expected).await
}

#[tokio::test]
async fn a_rejoin_is_refused_into_a_cluster_that_another_stream_writes() -> Result<()> {
    let (old, new) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut other = stream(&format!("127.0.0.1:{}", free_port()?), &old)?.stream("zk").spawn()?;
    wait_not_in_sync(&mut other, "zookeeper-unreachable").await?;
    let _syncer = attach(&old, &new, &[]).await?;
    let from_old = format!("--primary-endpoints={}", old.endpoints());
    command("switch", &new, &["--yes", &from_old]).await?.assert_opened()?;
    let sites = SitesFile::write(&old, &new, Source::Watch, "")?;
    let refused = sites.try_rejoin(Site::Paris, &["--yes"]).await?;
    let text = refused.printed();
    ensure!(refused.code == Some(1) && text.contains("is the lock of stream \"zk\""), "{text}");
    Ok(())
}

/// The other stream's key `/dubbo/own` is not replicated, and loses its record.
#[tokio::test]
async fn a_rejoin_replaces_a_shared_stream_that_has_more_keys() -> Result<()> {
    let (zookeeper, (old, new)) =
        tokio::try_join!(ZooKeeper::start("3.9"), clusters(Version::V3_6, Version::V3_6))?;
    let mut nodes = zookeeper.client().await?;
    nodes.add(&["/dubbo", "/dubbo/before", "/dubbo/own"]).await?;
    let run_feed = |site: &Cluster| stream(&zookeeper.connect_string(), site)?.stream("zk").spawn();
    let mut feed = run_feed(&old)?;
    wait_in_sync(&mut feed).await?;
    let syncer = attach(&old, &new, &["--exclude-prefix=/dubbo/own"]).await?;
    let from_old = format!("--primary-endpoints={}", old.endpoints());
    command("switch", &new, &["--yes", "--force", &from_old]).await?.assert_opened()?;
    drop(syncer);
    feed = run_feed(&new)?;
    nodes.add(&["/dubbo/after"]).await?;
    let tree = nodes.tree("/dubbo").await?;
    wait_keys(&new, &tree).await?;
    wait_in_sync(&mut feed).await?;
    let sites =
        SitesFile::write(&old, &new, Source::Watch, "exclude-prefix: /dubbo/own")?.started()?;
    let rejoined = sites.try_rejoin(Site::Paris, &["--yes"]).await?;
    let text = rejoined.printed();
    ensure!(rejoined.is_success() && text.contains("stream \"zk\" has written"), "{text}");
    ensure!(keys(&old.client().await?, "-etcd-syncer-meta-/zk/").await?.is_empty());
    wait_keys(&old, &tree).await
}
