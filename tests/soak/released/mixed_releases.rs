//! Runs an instance of an earlier release and one of this release on the same stream, as during a
//! rolling upgrade. Only one of them may write.

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    Syncer, assert_same_keys_and_values, eventually, read_keys, report, wait_phase,
};

use super::{SOON, Writers, catch_up, old_syncer, start_clusters};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Writes,
    Waits,
    Exited(Option<i32>),
}

async fn role(syncer: &mut Syncer) -> Result<Role> {
    if let Some(status) = syncer.exit_status()? {
        return Ok(Role::Exited(status.code()));
    }
    let status = syncer.status().await?;
    if status["phase"] == "waiting" {
        return Ok(Role::Waits);
    }
    ensure!(status["phase"] == "streaming", "{status}");
    Ok(Role::Writes)
}

async fn side_by_side(old_first: bool) -> Result<()> {
    let (primary, standby) = Box::pin(start_clusters()).await?;
    let mut both = [old_syncer(&primary, &standby)?, Syncer::builder(&primary, &standby)?];
    if !old_first {
        both.reverse();
    }
    let [first, second] = both;
    primary.add_learner(&[first.peer_url(), second.peer_url()].join(",")).await?;
    let first = first.spawn()?;
    let writers = Writers::start(&primary).await?;
    catch_up(&primary, &standby).await?;
    let (mut old, mut new) = match old_first {
        true => (first, second.spawn()?),
        false => (second.spawn()?, first),
    };

    let roles = eventually("exactly one process writes", SOON, async || {
        let roles = (role(&mut old).await?, role(&mut new).await?);
        ensure!((roles.0 == Role::Writes) != (roles.1 == Role::Writes), "{roles:?}");
        Ok(roles)
    });
    let roles = roles.await?;
    catch_up(&primary, &standby).await?;
    if roles.0 == Role::Writes {
        // An old release that supports the lock stays active until it is stopped.
        ensure!(old_first && roles.1 == Role::Waits, "{roles:?}");
        old.terminate()?;
        old.wait_exit(SOON).await?;
        wait_phase(&mut new, "streaming").await?;
    }
    // Restart the old instance, as a supervisor would.
    old.respawn()?;
    let restarted = eventually("the old process exits or waits", SOON, async || {
        let role = role(&mut old).await?;
        ensure!(role != Role::Writes, "the old instance is streaming");
        Ok(role)
    });
    let restarted = restarted.await?;
    let writes = writers.stop().await?;
    catch_up(&primary, &standby).await?;
    assert_eq!(role(&mut new).await?, Role::Writes);
    assert_same_keys_and_values(&primary, &standby).await?;
    let (_, mut keys) = read_keys(&standby.client().await?).await?;
    keys.retain(|key, stored| key.starts_with(b"written/") && stored.version > 1);
    ensure!(keys.is_empty(), "{} keys were written twice", keys.len());

    let urls = primary.endpoints();
    report("switch", &standby, &["--yes", "--primary-endpoints", &urls]).await?;
    old.wait_exit(SOON).await?;
    println!("old and new: {roles:?}; old restarted: {restarted:?}; {writes} writes, each once");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn only_one_instance_writes_when_the_old_release_starts_first() -> Result<()> {
    Box::pin(side_by_side(true)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn only_one_instance_writes_when_the_new_release_starts_first() -> Result<()> {
    Box::pin(side_by_side(false)).await
}
