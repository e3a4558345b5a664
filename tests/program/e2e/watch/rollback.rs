//! A primary that gets an old copy of its data directory back is noticed, although it then reaches
//! the same term, revision and number of keys, with the same last events.

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    CaptureBlocking as _, Cluster, Pair, Version, key_differences, read_keys, wait_in_sync,
};

use super::{wait_halted, watching_pair};

async fn write_history(primary: &Cluster, account: &str, renewals: usize) -> Result<()> {
    let mut client = primary.client().await?;
    client.put("account", account, None).await?;
    for number in 0..renewals {
        client.put(format!("lease/{number}"), "same", None).await?;
        // Entries without a revision lengthen the raft log.
        client.delete("absent", None).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_was_put_back_halts_the_watch() -> Result<()> {
    for is_restarted in [true, false] {
        let Pair { mut syncer, mut primary, standby } = watching_pair(Version::V3_6, &[]).await?;
        let data = primary.data_dir(0)?.to_owned();
        let yesterday = data.with_extension("yesterday");
        primary.stop(0).await?;
        let mut copy = std::process::Command::new("cp");
        copy.arg("-a").args([&data, &yesterday]).capture_blocking()?.assert_success()?;
        primary.restart(0).await?;
        write_history(&primary, "given up", 200).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        let (_, replicated) = read_keys(&standby.client().await?).await?;

        syncer.pause()?;
        primary.kill(0)?;
        std::fs::remove_dir_all(&data)?;
        std::fs::rename(&yesterday, &data)?;
        primary.restart(0).await?;
        // The log must be no shorter than the first one, which has the instance's polls too.
        let mut client = primary.client().await?;
        for _ in 0..200 {
            client.delete("absent", None).await?;
        }
        write_history(&primary, "current", 220).await?;
        if is_restarted {
            syncer.respawn()?
        } else {
            syncer.resume()?
        }
        wait_halted(&mut syncer, "history-other-values").await?;
        let (_, kept) = read_keys(&standby.client().await?).await?;
        let changed = key_differences(&replicated, &kept);
        ensure!(changed.is_empty(), "{changed:?}");
    }
    Ok(())
}
