//! Tests `replay` of a log that `run --capture` recorded.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{assert_replay_refused, keys, path, replay_report};
use crate::harness::state_dump::{Dump, assert_same_state};
use crate::harness::{
    Cluster, Syncer, Version, Workload, assert_same_keys_and_values, attach, on,
    wait_same_keys_and_values,
};

async fn captured(version: Version) -> Result<()> {
    let primary = Cluster::builder(version).members(3);
    let mut primary = primary.start().await?;
    let standby = Cluster::builder(Version::V3_7).start().await?;
    let other = Cluster::builder(Version::V3_5).start().await?;
    let directory = tempfile::tempdir()?;
    let (file, dump) = (directory.path().join("log"), directory.path().join("state"));
    let (file, dump) = (path(&file)?, path(&dump)?);
    let mut syncer = attach(&primary, &standby, &["--capture", file]).await?;
    let work = Workload::new(12).operations(1_000);
    let working = tokio::spawn(work.run_on(primary.client_endpoints()));
    // The capture must continue across clean restarts, kills and a leader election.
    let mut killed = 0;
    for round in 0..4 {
        tokio::time::sleep(Duration::from_millis(400)).await;
        if round == 1 {
            killed = primary.leader().await?;
            primary.kill(killed)?;
        }
        if round % 2 == 0 {
            syncer.kill()?;
        } else {
            syncer.terminate()?;
            syncer.wait_exit(Duration::from_secs(15)).await?;
        }
        syncer.respawn()?;
    }
    working.await??;
    primary.restart(killed).await?;
    streaming(&mut syncer).await?;
    let same = wait_same_keys_and_values(&primary, &standby, Duration::from_secs(30)).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    syncer.terminate()?;
    let code = syncer.wait_exit(Duration::from_secs(15)).await?;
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
    streaming(&mut syncer).await?;
    client.kv_client().put("later/2", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(30)).await?;
    syncer.terminate()?;
    syncer.wait_exit(Duration::from_secs(15)).await?;
    let empty = Cluster::builder(Version::V3_7).start().await?;
    let words = ["is in none of the data directories", "install a snapshot"];
    assert_replay_refused(&empty, &["--data-dir", file], 16, &words).await?;
    let report = replay_report(&other, &["--data-dir", file]).await?;
    ensure!(report["from_index"].as_u64() > Some(0), "{report}");
    let held = keys(&other).await?;
    ensure!(held.iter().any(|key| key == "later/2"), "{held:?}");
    assert_same_keys_and_values(&primary, &other).await
}

async fn streaming(syncer: &mut Syncer) -> Result<()> {
    let streams = |status: &serde_json::Value| status["phase"] == "streaming";
    let within = Duration::from_secs(30);
    let waiting = syncer.wait_status("the stream to begin", within, streams);
    waiting.await.map(drop)
}

#[tokio::test]
async fn captured_log_is_replayed_into_another_standby() -> Result<()> {
    on(&[Version::V3_6], captured).await
}
