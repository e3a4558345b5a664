//! Tests a primary that is restored from a backup in place. It keeps its URLs and cluster id but
//! has a different history, whose entries must never be applied on top of the standby's data.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Observer, PATIENCE, Pair, Syncer, Version, command, run_quoted_commands,
    wait_same_keys_and_values,
};

use super::voter::learner_id;

/// The length of a history: each restart raises the raft term, and each put extends the log.
#[derive(Clone, Copy)]
struct History {
    restarts: usize,
    puts: usize,
}

impl History {
    fn of(puts: usize) -> Self {
        Self { restarts: 0, puts }
    }

    fn with_restarts(self, restarts: usize) -> Self {
        Self { restarts, ..self }
    }

    /// Restarts the leader, then puts keys below `name` with the value `name`.
    async fn write(self, primary: &mut Cluster, name: &str) -> Result<()> {
        for _ in 0..self.restarts {
            let leader = primary.leader().await?;
            primary.restart(leader).await?;
        }
        let mut client = primary.client().await?;
        for put in 0..self.puts {
            client.put(format!("{name}/{put}"), name, None).await?;
        }
        Ok(())
    }
}

/// Unlike [`Pair::wait_same`], creates no revision.
async fn wait_same_keys(pair: &Pair) -> Result<()> {
    let same = wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await;
    same.with_context(|| pair.syncer.log().unwrap_or_default())
}

async fn assert_lost_writes_are_kept(standby: &Cluster) -> Result<()> {
    let stored = standby.client().await?.get("lost/4", None).await?;
    let is_kept = stored.kvs().first().is_some_and(|kv| kv.value() == b"lost");
    ensure!(is_kept, "the standby was modified: {stored:?}");
    Ok(())
}

/// Waits for a halt with this identifier, and returns its reason.
async fn wait_halt(syncer: &mut Syncer, id: &str) -> Result<String> {
    let status = syncer.wait_status("a halt", PATIENCE, |status| status["phase"] == "halted");
    let halted = status.await?["halted"].take();
    ensure!(halted["id"] == id, "expected {id}: {halted}");
    Ok(halted["reason"].as_str().context("no reason")?.to_owned())
}

/// A resync changes nothing before it is confirmed, and has saved the standby's keys.
async fn assert_resync_saves_first(standby: &Cluster) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let dir = format!("--dir={}", directory.path().display());
    let revision = async || {
        let response = standby.client().await?.get("any", None).await?;
        Ok::<_, anyhow::Error>(response.header().context("no header")?.revision())
    };
    let before = revision().await?;
    command("resync", standby, &[&dir]).await?.assert_code(1)?;
    command("resync", standby, &["--yes", &format!("{dir}/missing")]).await?.assert_code(1)?;
    ensure!(revision().await? == before, "the standby was changed");

    command("resync", standby, &["--yes", &dir]).await?.assert_success()?;
    let saved = std::fs::read_dir(directory.path())?.next().context("nothing was saved")??;
    ensure!(saved.metadata()?.permissions().mode() & 0o077 == 0);
    let mut copy = Cluster::builder(Version::V3_7).start().await?;
    copy.restore(&saved.path()).await?;
    assert_lost_writes_are_kept(&copy).await
}

/// `lost` is the history after the backup, and `new` the history between the restore and adding the
/// learner. `copies` sets `--on-new-history=copy`.
async fn restored(version: Version, copies: bool, lost: History, new: History) -> Result<()> {
    // One case has several members, each of which responds separately.
    let members = if version == Version::V3_4 { 3 } else { 1 };
    let pair = Pair::builder(Cluster::builder(version).members(members), version);
    let mut pair = pair.args(copies.then_some("--on-new-history=copy")).start().await?;
    let directory = tempfile::tempdir()?;
    let saved = directory.path().join("saved.db");
    History::of(20).write(&mut pair.primary, "kept").await?;
    pair.primary.save(0, &saved).await?;
    lost.write(&mut pair.primary, "lost").await?;
    wait_same_keys(&pair).await?;
    let observer = Observer::start(&pair.primary, &pair.standby, &pair.syncer);

    pair.primary.restore(&saved).await?;
    let code = pair.syncer.wait_exit(PATIENCE).await?;
    ensure!(code == Some(17), "{code:?}: {}", pair.syncer.log()?);
    new.write(&mut pair.primary, "new").await?;
    pair.primary.add_learner(&pair.syncer.peer_url()).await?;
    pair.syncer.respawn()?;
    if !copies {
        pair.syncer.wait_failure(15, "history-unknown-member").await?;
        assert_lost_writes_are_kept(&pair.standby).await?;
        let log = pair.syncer.log()?;
        let hint = log.lines().last().unwrap_or_default();
        ensure!(hint.contains("`etcd-syncer resync --standby-endpoints="), "{log}");
        assert_resync_saves_first(&pair.standby).await?;
        run_quoted_commands(hint).await?;
        pair.syncer.respawn()?;
    }
    History::of(20).write(&mut pair.primary, "late").await?;
    wait_same_keys(&pair).await?;
    observer.finish().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_primary_with_lower_term_and_shorter_log_is_refused() -> Result<()> {
    let lost = History::of(60).with_restarts(2);
    let new = History::of(5);
    Box::pin(restored(Version::V3_5, false, lost, new)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_primary_of_equal_term_and_longer_log_is_copied() -> Result<()> {
    let lost = History::of(20);
    let new = History::of(150);
    Box::pin(restored(Version::V3_6, true, lost, new)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_primary_of_higher_term_is_copied() -> Result<()> {
    let lost = History::of(20);
    let new = History::of(20).with_restarts(2);
    Box::pin(restored(Version::V3_4, true, lost, new)).await
}

/// Stops the primary's only member, copies its data directory, and restarts the member.
async fn back_up_files(primary: &mut Cluster, copy: &Path) -> Result<()> {
    primary.stop(0).await?;
    primary.copy_files(0, copy)?;
    primary.restart(0).await
}

async fn roll_back_files(primary: &mut Cluster, copy: &Path) -> Result<()> {
    primary.stop(0).await?;
    primary.restore_files(0, copy)?;
    primary.restart(0).await
}

/// A restored data directory still lists the learner, so only the leader's log reveals the new
/// history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halts_when_the_primary_data_directory_is_rolled_back() -> Result<()> {
    tokio::try_join!(
        Box::pin(rolled_back(0, "history-shorter-log")),
        Box::pin(rolled_back(2, "history-other-term")),
    )?;
    Ok(())
}

async fn rolled_back(restarts: usize, id: &str) -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    back_up_files(&mut pair.primary, &copy).await?;
    let lost = History::of(50).with_restarts(restarts);
    lost.write(&mut pair.primary, "lost").await?;
    wait_same_keys(&pair).await?;

    roll_back_files(&mut pair.primary, &copy).await?;
    let reason = wait_halt(&mut pair.syncer, id).await?;
    ensure!(reason.contains("etcd-syncer resync"), "{reason}");
    assert_lost_writes_are_kept(&pair.standby).await?;

    // With `--on-new-history=copy`, the instance starts again from a snapshot or from the whole
    // log.
    pair.syncer.respawn_with(["--on-new-history=copy"])?;
    wait_same_keys(&pair).await
}

/// After a failed upgrade or a restore of data directories, the new history reuses the raft terms
/// of the old one, and soon grows longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halts_when_a_rolled_back_primary_has_accepted_new_writes() -> Result<()> {
    let entry = "history-other-entry";
    // In this case the leader has compacted the entries that differ, so only its snapshot shows the
    // change.
    let snapshot = "history-snapshot-differs";
    let (_, _, reason) = tokio::try_join!(
        Box::pin(rolled_back_and_written(Version::V3_6, false, 40, entry)),
        Box::pin(rolled_back_and_written(Version::V3_5, true, 40, entry)),
        Box::pin(rolled_back_and_written(Version::V3_7, true, 1_000, snapshot)),
    )?;
    ensure!(reason.contains("\"lost/0\""), "{reason}");
    Ok(())
}

/// Returns the reason for the halt. With `restarts` the instance is down during the rollback.
async fn rolled_back_and_written(
    version: Version,
    restarts: bool,
    puts: usize,
    id: &str,
) -> Result<String> {
    let cluster = || Cluster::builder(version).snapshot_count(100).catch_up_entries(100);
    let mut pair = Pair::builder(cluster(), cluster()).with_primary_endpoints().start().await?;
    let directory = tempfile::tempdir()?;
    let copy = directory.path().join("copy");
    back_up_files(&mut pair.primary, &copy).await?;
    History::of(5).write(&mut pair.primary, "lost").await?;
    wait_same_keys(&pair).await?;
    pair.wait_in_sync().await?;
    let observer = Observer::start(&pair.primary, &pair.standby, &pair.syncer);
    if restarts {
        pair.syncer.terminate()?;
        pair.syncer.wait_exit(PATIENCE).await?;
    } else {
        // Otherwise the instance could halt on the shorter log, before the new writes arrive.
        pair.syncer.pause()?;
    }
    roll_back_files(&mut pair.primary, &copy).await?;
    // The same keys at the same revisions: only the values differ.
    let mut client = pair.primary.client().await?;
    for put in 0..5 {
        client.put(format!("lost/{put}"), "again", None).await?;
    }
    History::of(puts).write(&mut pair.primary, "new").await?;
    if restarts {
        pair.syncer.respawn()?;
    } else {
        pair.syncer.resume()?;
    }
    let reason = wait_halt(&mut pair.syncer, id).await?;
    observer.finish().await?;

    // Neither a restarted instance nor a second one may resume without manual intervention.
    pair.syncer.respawn()?;
    let code = pair.syncer.wait_exit(PATIENCE).await?;
    ensure!(code == Some(15), "{code:?}: {}", pair.syncer.log()?);
    assert_lost_writes_are_kept(&pair.standby).await?;
    Ok(reason)
}

/// Removing the learner and adding it again does not change the primary's history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_that_is_added_again_resumes_without_a_snapshot() -> Result<()> {
    let mut pair = Pair::start(Version::V3_7, Version::V3_7).await?;
    let learner = learner_id(&pair.primary).await?;
    pair.primary.remove_member(learner).await?;
    let code = pair.syncer.wait_exit(PATIENCE).await?;
    ensure!(code == Some(17), "{code:?}: {}", pair.syncer.log()?);
    pair.primary.add_learner(&pair.syncer.peer_url()).await?;
    pair.syncer.respawn()?;
    History::of(20).write(&mut pair.primary, "late").await?;
    wait_same_keys(&pair).await?;
    ensure!(pair.syncer.installations()?.is_empty(), "{}", pair.syncer.log()?);
    Ok(())
}
