//! Tests `replay` of a log that `run --capture` recorded.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::state_dump::{Dump, assert_same_state};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Syncer, Version, Workload, assert_same_keys_and_values, attach, on,
    wait_phase, wait_same, wait_same_keys_and_values,
};
use serde_json::Value;

use super::{assert_replay_refused, keys, path, replay_report, with_two_standbys};

/// Restarts the instance four times, with SIGKILL or SIGTERM, and kills the leader once. Each run
/// replicates some writes first. Returns the killed member.
async fn disrupt(syncer: &mut Syncer, primary: &mut Cluster) -> Result<usize> {
    let mut killed = 0;
    for round in 0..4 {
        let revision = |status: &Value| status["revision"]["primary"].as_i64().unwrap_or_default();
        wait_phase(syncer, "streaming").await?;
        let target = revision(&syncer.status().await?) + 100;
        let has_progressed = |status: &Value| revision(status) >= target;
        syncer.wait_status("writes are replicated", PATIENCE, has_progressed).await?;
        if round == 1 {
            killed = primary.leader().await?;
            primary.kill(killed)?;
        }
        if round % 2 == 1 {
            syncer.terminate()?;
            syncer.wait_exit(PATIENCE).await?;
        }
        syncer.respawn()?;
    }
    Ok(killed)
}

async fn captured(version: Version) -> Result<()> {
    let primary = Cluster::builder(version).members(3);
    let (mut primary, standby, other) =
        with_two_standbys(primary, [Version::V3_7, Version::V3_5]).await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("log");
    let dump = directory.path().join("state");
    let file = path(&file)?;
    let dump = path(&dump)?;
    let mut syncer = attach(&primary, &standby, &["--capture", file]).await?;
    // The capture must continue across clean restarts, kills and a leader election.
    let endpoints = primary.client_endpoints();
    let is_writing = Cell::new(true);
    let writing = async {
        for seed in (12..).take_while(|_| is_writing.get()) {
            let workload = Workload::new(seed).operations(200);
            let workload = workload.pause(Duration::from_millis(20));
            workload.run_on(endpoints.clone()).await?;
        }
        anyhow::Ok(())
    };
    let disrupting = async {
        let killed = disrupt(&mut syncer, &mut primary).await;
        is_writing.set(false);
        killed
    };
    let ((), killed) = tokio::try_join!(writing, disrupting)?;
    primary.restart(killed).await?;
    wait_phase(&mut syncer, "streaming").await?;
    let same = wait_same(&primary, &standby, PATIENCE).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    syncer.terminate()?;
    let code = syncer.wait_exit(PATIENCE).await?;
    let log = syncer.log()?;
    ensure!(code == Some(0) && !log.contains("ERROR"), "{code:?} {log}");

    let report = replay_report(&other, &["--data-dir", file, "--dump-state", dump]).await?;
    ensure!(report["from_index"] == 0, "{report}");
    assert_same_keys_and_values(&primary, &other).await?;
    assert_same_state(&Dump::read(dump.as_ref())?, &primary).await?;

    // A capture that starts at a later index needs a standby that has reached that index.
    let earlier = directory.path().join("earlier");
    std::fs::rename(file, &earlier)?;
    let client = primary.client().await?;
    client.kv_client().put("later/1", "", None).await?;
    syncer.respawn()?;
    wait_phase(&mut syncer, "streaming").await?;
    client.kv_client().put("later/2", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    let empty = Cluster::builder(Version::V3_7).start().await?;
    assert_replay_refused(&empty, &["--data-dir", file], (16, "entry-not-in-logs"), &[]).await?;
    let report = replay_report(&other, &["--data-dir", file]).await?;
    ensure!(report["from_index"].as_u64() > Some(0), "{report}");
    let replayed = keys(&other).await?;
    ensure!(replayed.iter().any(|key| key == "later/2"), "{replayed:?}");
    assert_same_keys_and_values(&primary, &other).await
}

#[tokio::test]
async fn captured_log_is_replayed_into_another_standby() -> Result<()> {
    on(&[Version::V3_6], captured).await
}
