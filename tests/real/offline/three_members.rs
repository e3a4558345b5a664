//! Tests which entries can be proven committed from one, two or all data directories of a
//! three-member cluster whose members were killed at once.

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::etcd::wal::{self, Wal};
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_harness::{Cluster, Version, Workload, clusters, kill_with_uncommitted_puts, on};
use etcd_syncer_source::files::offline::Recovery;

use super::content::Content;
use super::load::kill_under_load;
use super::recovery;

/// Kills all members under load. Any two data directories must contain every acknowledged write,
/// and must agree with the cluster that restarts from only those two.
async fn all_killed(version: Version) -> Result<()> {
    let mut cluster = Cluster::builder(version).members(3).start().await?;
    Workload::new(3).operations(200).run(&cluster).await?;
    for pair in [[0, 1], [0, 2], [1, 2]] {
        let acknowledged = kill_under_load(&mut cluster).await?;
        let everything = recovery(&cluster, &[0, 1, 2])?;
        for pair in [[0, 1], [0, 2], [1, 2]] {
            let found = recovery(&cluster, &pair)?;
            ensure!(found.is_elected());
            ensure!(found.bound() >= everything.known());
            let keys = Content::of_log(&cluster, &found)?.keys;
            for (key, revision) in &acknowledged {
                let found = keys.get(key).map(|stored| stored.mod_revision);
                ensure!(found == Some(*revision), "{pair:?} {key:?}: {found:?}");
            }
        }
        for member in 0..3 {
            one_alone(&recovery(&cluster, &[member])?, &everything)?;
        }
        drop(everything);
        let from_log = Content::of_log(&cluster, &recovery(&cluster, &pair)?)?;
        // Of the two members, only the one with the more recent log can win the election.
        for member in pair {
            cluster.spawn(member)?;
        }
        cluster.wait_ready().await?;
        let client = cluster.client_of(pair[0]).await?;
        from_log.ensure_equals(&Content::of_members(&client).await?)?;
        let third = 3 - pair[0] - pair[1];
        cluster.restart(third).await?;
    }
    Ok(())
}

/// Asserts that one directory of three yields only the entries up to its commit index, and lists
/// all later ones as undetermined.
fn one_alone(found: &Recovery, everything: &Recovery) -> Result<()> {
    ensure!(!found.is_elected());
    let dir = &found.dirs()[0];
    ensure!(found.bound() == dir.commit() && found.bound() <= everything.bound());
    let open = dir.commit().distance_to(dir.last().index);
    let shown = found.undetermined();
    let shown = shown.iter().map(|tail| tail.last.0 - tail.first.0 + 1);
    ensure!(shown.sum::<u64>() == open);
    Ok(())
}

#[tokio::test]
async fn any_two_of_three_members_contain_every_acknowledged_write() -> Result<()> {
    on(&[Version::V3_5], all_killed).await
}

/// A partitioned leader appends entries that no other member gets. They are overwritten when it
/// rejoins.
async fn overwritten(version: Version) -> Result<()> {
    let mut cluster = Cluster::builder(version).members(3).start().await?;
    Workload::new(4).operations(100).run(&cluster).await?;
    let lost = ["lost/0", "lost/1", "lost/2", "lost/3", "lost/4"];
    let leader = kill_with_uncommitted_puts(&mut cluster, &lost, "never committed").await?;
    let others: Vec<usize> = (0..3).filter(|member| *member != leader).collect();
    let alone = recovery(&cluster, &[leader])?;
    let tail = alone.undetermined();
    let tail = tail.first().context("no entry is undetermined")?;
    ensure!(tail.last.0 - tail.first.0 >= 3, "{tail:?}");
    drop(alone);
    for other in &others {
        cluster.spawn(*other)?;
    }
    cluster.wait_ready().await?;
    Workload::new(5)
        .operations(100)
        .run_on(vec![
            cluster.client_endpoints()[others[0]].clone(),
            cluster.client_endpoints()[others[1]].clone(),
        ])
        .await?;
    // The old leader is still down and has its uncommitted tail. The other two logs must take
    // precedence.
    for other in &others {
        cluster.kill(*other)?;
    }
    let all = recovery(&cluster, &[0, 1, 2])?;
    ensure!(all.is_elected());
    let member = all.source_member();
    let loser = all.dirs()[leader].member();
    ensure!(member != loser);
    let from_log = Content::of_log(&cluster, &all)?;
    ensure!(!from_log.keys.contains_key(b"lost/0".as_slice()));
    drop(all);
    for member in 0..3 {
        cluster.spawn(member)?;
    }
    cluster.wait_ready().await?;
    let from_members = Content::of_members(&cluster.client_of(leader).await?).await?;
    from_log.ensure_equals(&from_members)?;
    cluster.stop(leader).await?;
    let wal = Wal::open(wal::locate(cluster.data_dir(leader)?)?)?;
    ensure!(wal.overwritten() >= 4, "{} overwritten", wal.overwritten());
    let alone = Content::of_log(&cluster, &recovery(&cluster, &[leader])?)?;
    alone.ensure_equals(&from_members)
}

#[tokio::test]
async fn uncommitted_tail_of_an_old_leader_is_not_recovered() -> Result<()> {
    on(&[Version::V3_5], overwritten).await
}

#[tokio::test]
async fn mismatched_data_directories_are_refused() -> Result<()> {
    let (mut one, mut other) = clusters(Version::V3_6, Version::V3_6).await?;
    one.stop(0).await?;
    other.stop(0).await?;
    let open = |cluster: &Cluster| -> Result<_> {
        Ok(etcd_syncer_source::files::offline::MemberDir::open(cluster.data_dir(0)?)?)
    };
    let foreign = Recovery::of(vec![open(&one)?, open(&other)?]);
    let kind = |error: Fatal| (error.cause, error.message.id());
    let other_cluster = Some((Cause::ClusterMismatch, Some("data-dir-of-another-cluster")));
    ensure!(foreign.err().map(kind) == other_cluster);
    let twice = Recovery::of(vec![open(&one)?, open(&one)?]);
    ensure!(twice.err().map(kind) == Some((Cause::Failed, Some("same-member-twice"))));
    ensure!(Recovery::of(vec![]).err().map(kind) == Some((Cause::Usage, None)));
    let found = recovery(&one, &[0])?;
    let foreign = super::empty_checkpoint(etcd_syncer_base::etcd::ids::ClusterId(1));
    ensure!(found.entries_after(&foreign).err().map(Fatal::from).map(kind) == other_cluster);
    Ok(())
}
