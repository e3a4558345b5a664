//! Tests recovery from a member whose WAL has a gap because it received a snapshot.

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_harness::{Cluster, Version, Workload, on};
use etcd_syncer_source::files::offline::ResumeError;

use super::{empty_checkpoint, recovery};

async fn lagging(version: Version) -> Result<()> {
    let mut builder = Cluster::builder(version).members(3).snapshot_count(100);
    if version != Version::V3_4 {
        builder = builder.catch_up_entries(10);
    }
    let mut cluster = builder.start().await?;
    let late = (cluster.leader().await? + 1) % 3;
    cluster.kill(late)?;
    let others: Vec<usize> = (0..3).filter(|member| *member != late).collect();
    let endpoints = cluster.client_endpoints();
    let endpoints = others.iter().map(|member| endpoints[*member].clone());
    // etcd 3.4 always retains 5,000 entries for slow followers.
    let operations = if version == Version::V3_4 { 9000 } else { 400 };
    let work = Workload::new(6).operations(operations).clients(16);
    work.run_on(endpoints.collect()).await?;
    cluster.restart(late).await?;
    Workload::new(7).operations(100).run(&cluster).await?;
    for member in 0..3 {
        cluster.stop(member).await?;
    }
    let alone = recovery(&cluster, &[late])?;
    let dir = &alone.dirs()[0];
    let gaps = dir.wal().gaps();
    ensure!(gaps.len() == 1, "{gaps:?}");
    let start = dir.wal().start().context("the WAL does not start with a snapshot")?;
    ensure!(gaps[0].last < dir.wal().first() && start.index >= gaps[0].last);
    let members = dir.membership_at(alone.bound())?.context("no membership")?;
    let members: Vec<_> = members.members().collect();
    ensure!(members.len() == 3 && members.iter().all(|m| m.peer_urls.len() == 1));

    // The member cannot provide entries from the start of the log, but can from the end of the gap.
    let mut checkpoint = empty_checkpoint(alone.cluster());
    let missing = alone.entries_after(&checkpoint).err();
    let Some(ResumeError::NeedsDatabase(why)) = missing else { bail!("{missing:?}") };
    ensure!(why.id() == Some("entry-not-in-logs"), "{why}");
    checkpoint.index = gaps[0].last;
    checkpoint.term = dir.wal().term_of(gaps[0].last).context("no term")?;
    let entries = alone.entries_after(&checkpoint)?.collect::<Result<Vec<_>, _>>()?;
    let first = entries.first().context("no entry")?.entry.index;
    ensure!(first == checkpoint.index.next());
    ensure!(entries.last().map(|last| last.entry.index) == Some(alone.bound()));

    // Together with a member that has the missing entries, the whole log is available.
    let both = recovery(&cluster, &[late, others[0]])?;
    let whole = both.entries_after(&empty_checkpoint(both.cluster()))?;
    let whole = whole.collect::<Result<Vec<_>, _>>()?;
    ensure!(whole.len() as u64 == both.bound().0, "{}", whole.len());
    let members = whole.iter().filter_map(|committed| committed.members.as_ref());
    ensure!(members.last().is_some_and(|members| members.voters.len() == 3));

    let mut ahead = checkpoint;
    ahead.index = RaftIndex(alone.bound().0 + 1);
    ahead.voters = vec![MemberId(1)];
    ensure!(matches!(alone.entries_after(&ahead), Err(ResumeError::NothingNew { .. })));
    Ok(())
}

#[tokio::test]
async fn gap_in_a_wal_is_detected_and_filled_from_another_member() -> Result<()> {
    on(&[Version::V3_6], lagging).await
}
