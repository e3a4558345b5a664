//! Tests an etcd patch version that is newer than the apply rules. Where the rules allow two
//! outcomes, etcd-syncer must query the primary or halt.

use anyhow::{Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use etcd_syncer_harness::{Cluster, PATIENCE, Version, attach, wait_same_keys_and_values};

/// After one of two alarms is cleared, etcd 3.5 accepts writes again, but later versions do not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_is_queried_for_an_ambiguous_entry_of_an_unknown_version() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let binaries = Version::V3_5.binaries()?.with_unknown_patch_version(directory.path())?;
    let cluster = || Cluster::builder(Version::V3_5);
    let (primary, standby) = tokio::try_join!(cluster().start_from(binaries), cluster().start())?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let mut client = primary.client().await?;
    for (action, kind) in [
        (AlarmAction::Activate, AlarmType::Nospace),
        (AlarmAction::Activate, AlarmType::Corrupt),
        (AlarmAction::Deactivate, AlarmType::Corrupt),
    ] {
        let mut options = AlarmOptions::new();
        options.with_member(7);
        client.alarm(action, kind, Some(options)).await?;
    }
    for (key, value) in [("a", "1"), ("a", "1"), ("b", "2"), ("a", "3")] {
        client.put(key, value, None).await?;
    }
    client.delete("b", None).await?;
    let halted = syncer.wait_status("a halt", PATIENCE, |status| status["phase"] == "halted");
    let reason = halted.await?["halted"]["reason"].to_string();
    ensure!(reason.contains("3.5.99"), "{reason}");
    let log = syncer.log()?;
    ensure!(log.contains("--primary-endpoints"), "{log}");

    syncer.kill()?;
    syncer.add_arg(format!("--primary-endpoints={}", primary.endpoints()));
    syncer.respawn()?;
    client.put("c", "4", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    let proven = |status: &serde_json::Value| status["proof"]["revision"] == 7;
    syncer.wait_status("a proof", PATIENCE, proven).await.map(drop)
}
