//! Tests reading the data directory of a single member: after a shutdown, after a kill, and with a
//! WAL of several files or etcd versions.

use anyhow::{Context, Result, ensure};
use etcd_client::CompactionOptions;
use etcd_syncer_base::etcd::wal::WalEnd;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_harness::{Cluster, PATIENCE, Version, Workload, eventually, http_get, on};

use super::content::Content;
use super::load::kill_under_load;
use super::recovery;

async fn busy(version: Version) -> Result<Cluster> {
    let cluster = Cluster::builder(version).start().await?;
    let counters = Workload::new(7).operations(900).run(&cluster).await?;
    let mut client = cluster.client().await?;
    client.compact(counters.revision - 50, Some(CompactionOptions::new())).await?;
    cluster.etcdctl(&["role", "add", "r"]).await?;
    let user = ["user", "add", "alice", "--new-user-password", "hunter2"];
    cluster.etcdctl(&user).await?;
    Workload::new(8).operations(100).run(&cluster).await?;
    Ok(cluster)
}

/// Stops the member, reads its data directory, restarts it and compares. Then repeats this with a
/// kill under load.
async fn stopped_and_killed(version: Version) -> Result<()> {
    let mut cluster = busy(version).await?;
    let applied = cluster.status(0).await?.raft_applied_index();
    cluster.stop(0).await?;
    let found = recovery(&cluster, &[0])?;
    let dir = &found.dirs()[0];
    ensure!(*dir.wal().end() == WalEnd::Clean, "{:?}", dir.wal().end());
    ensure!(dir.commit() == dir.last().index, "a clean stop leaves no undetermined entry");
    ensure!(found.bound().0 >= applied && applied > 700, "{applied}");
    let entries = super::committed_entries(cluster.data_dir(0)?)?;
    ensure!(entries.len() as u64 == found.bound().0);
    let from_log = Content::of_log(&cluster, &found)?;
    drop(found);
    cluster.restart(0).await?;
    from_log.ensure_equals(&Content::of_members(&cluster.client().await?).await?)?;
    ensure!(from_log.keys.len() > 50, "{} keys", from_log.keys.len());

    let acknowledged = kill_under_load(&mut cluster).await?;
    let found = recovery(&cluster, &[0])?;
    // A sole voter commits every entry in its log.
    ensure!(found.is_elected());
    ensure!(found.bound() == found.dirs()[0].last().index);
    ensure!(found.undetermined().is_empty());
    let from_log = Content::of_log(&cluster, &found)?;
    for (key, revision) in &acknowledged {
        let found = from_log.keys.get(key).map(|stored| stored.mod_revision);
        ensure!(found == Some(*revision), "{key:?}: {found:?}");
    }
    drop(found);
    cluster.restart(0).await?;
    from_log.ensure_equals(&Content::of_members(&cluster.client().await?).await?)
}

#[tokio::test]
async fn wal_of_a_stopped_or_killed_member_yields_its_content() -> Result<()> {
    on(&[Version::V3_4], stopped_and_killed).await
}

/// Writes more than fits in one WAL file.
async fn cut(version: Version) -> Result<()> {
    let mut cluster = Cluster::builder(version).start().await?;
    let client = cluster.client().await?;
    let mut kv = client.kv_client();
    for number in 0..75_u32 {
        let value = vec![number.to_le_bytes()[0]; 1_000_000];
        kv.put(format!("big/{}", number % 5), value, None).await?;
    }
    cluster.kill(0)?;
    let found = recovery(&cluster, &[0])?;
    let files = found.dirs()[0].wal().files().len();
    ensure!(files == 2, "{files} files");
    let from_log = Content::of_log(&cluster, &found)?;
    drop(found);
    cluster.restart(0).await?;
    from_log.ensure_equals(&Content::of_members(&cluster.client().await?).await?)?;
    ensure!(from_log.keys.len() == 5 && from_log.revision == 76);
    Ok(())
}

#[tokio::test]
async fn wal_of_two_files_is_read() -> Result<()> {
    on(&[Version::V3_7], cut).await
}

/// One WAL file contains records of all four etcd versions.
#[tokio::test]
async fn wal_written_by_every_etcd_version_is_read() -> Result<()> {
    // etcd 3.6 does not start if it has to replay the entries of 3.4's health check, so a snapshot
    // must cover them.
    let builder = Cluster::builder(Version::V3_4).snapshot_count(40);
    let mut cluster = builder.start().await?;
    for version in Version::ALL {
        if version != Version::V3_4 {
            cluster.restart_as(0, version).await?;
        }
        let work = Workload::new(5).operations(100);
        let work = work.prefix(format!("{}/", version.minor()));
        work.run(&cluster).await?;
        // The next etcd version starts only after the cluster version has been raised.
        let wanted = format!("\"{}.0\"", version.minor());
        let address = cluster.client_address(0)?;
        eventually("the version rises", PATIENCE, async || {
            let response = http_get(&address, "/version").await?.body;
            ensure!(response.contains(&format!("\"etcdcluster\":{wanted}")), "{response}");
            Ok(())
        })
        .await?;
    }
    let from_members = Content::of_members(&cluster.client().await?).await?;
    cluster.stop(0).await?;
    let found = recovery(&cluster, &[0])?;
    ensure!(found.dirs()[0].wal().files().len() == 1);
    Content::of_log(&cluster, &found)?.ensure_equals(&from_members)
}

#[tokio::test]
async fn data_directory_of_a_running_member_is_refused() -> Result<()> {
    let cluster = Cluster::builder(Version::V3_6).start().await?;
    let error = recovery(&cluster, &[0]).err().context("no error")?;
    let error: Fatal = error.downcast()?;
    ensure!(
        (error.cause, error.message.id()) == (Cause::DataDir, Some("database-in-use")),
        "{error}"
    );
    Ok(())
}
