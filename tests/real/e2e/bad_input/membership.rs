//! Tests membership changes that remove the learner or that etcd rejects, and a second writer that
//! takes over the stream.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::MemberAddOptions;
use etcd_syncer::etcd::ids::RaftIndex;

use super::{assert_waits, pair, store_checkpoint, stored_checkpoint, streaming, wait_streaming};
use crate::harness::{Syncer, wait_same_keys_and_values};

#[tokio::test]
async fn exits_when_the_learner_is_removed() -> Result<()> {
    let (mut primary, standby) = pair().await?;
    let (mut syncer, learner) = streaming(&primary, Syncer::builder(&primary, &standby)?).await?;
    primary.client().await?.put("last", "words", None).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(10)).await?;
    primary.remove_member(learner).await?;
    let code = syncer.wait_exit(Duration::from_secs(30)).await?;
    let log = syncer.log()?;
    ensure!(code == Some(17), "{code:?}: {log}");
    ensure!(log.contains("was removed from the primary"), "{log}");
    // After a restart the learner is not a member, so the instance waits to be added again.
    syncer.respawn()?;
    assert_waits(&mut syncer, "joining", &["member add", "--learner"]).await?;
    Ok(())
}

#[tokio::test]
async fn exits_when_the_learner_was_removed_while_paused() -> Result<()> {
    let (mut primary, standby) = pair().await?;
    let (mut syncer, learner) = streaming(&primary, Syncer::builder(&primary, &standby)?).await?;
    syncer.pause()?;
    primary.remove_member(learner).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    syncer.resume()?;
    let code = syncer.wait_exit(Duration::from_secs(30)).await?;
    let log = syncer.log()?;
    ensure!(code == Some(17), "{code:?}: {log}");
    ensure!(log.contains("was removed from the primary"), "{log}");
    primary.client().await?.put("unharmed", "", None).await?;
    Ok(())
}

/// etcd appends a conf change to the raft log first, and validates it only when applying it.
#[tokio::test]
async fn conf_changes_that_the_primary_rejects_are_ignored() -> Result<()> {
    let (primary, standby) = pair().await?;
    let (mut syncer, _) = streaming(&primary, Syncer::builder(&primary, &standby)?).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(10)).await?;
    // Restart, so that the membership comes from the checkpoint, which stores no peer URLs.
    syncer.respawn()?;
    wait_streaming(&mut syncer).await?;
    let mut client = primary.client().await?;
    let taken = client.member_add(primary.peer_urls(), None).await;
    let learner = Some(MemberAddOptions::new().with_is_learner());
    let second = client.member_add(["http://127.0.0.1:1"], learner).await;
    ensure!(taken.is_err() && second.is_err(), "{taken:?}, {second:?}");
    client.put("late", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(10)).await?;
    let checkpoint = stored_checkpoint(&mut standby.client().await?).await?;
    let members = (checkpoint.voters.len(), checkpoint.learners.len());
    ensure!(members == (1, 1), "{members:?}");
    let log = syncer.log()?;
    for words in [
        "a peer URL belongs to another member",
        "was rejected, unless",
    ] {
        ensure!(log.contains(words), "no {words:?} in {log}");
    }
    Ok(())
}

/// The test advances the checkpoint, as a second instance of the stream would.
#[tokio::test]
async fn exits_when_another_writer_advances_the_checkpoint() -> Result<()> {
    let (primary, standby) = pair().await?;
    let (mut syncer, _) = streaming(&primary, Syncer::builder(&primary, &standby)?).await?;
    wait_streaming(&mut syncer).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(10)).await?;
    let mut client = standby.client().await?;
    let mut theirs = stored_checkpoint(&mut client).await?;
    theirs.writer = 0xabc;
    theirs.holder = None;
    theirs.index = RaftIndex(theirs.index.0 + 1);
    store_checkpoint(&mut client, theirs.encode()).await?;
    primary.client().await?.put("late", "", None).await?;
    let code = syncer.wait_exit(Duration::from_secs(30)).await?;
    let log = syncer.log()?;
    ensure!(code == Some(18), "{code:?}: {log}");
    for word in [
        "another instance or command writes to this stream",
        "the checkpoint -etcd-syncer-meta-/test/checkpoint is",
        "0000000000000abc",
        "stop one of the two instances",
    ] {
        ensure!(log.contains(word), "no {word:?} in {log}");
    }
    ensure!(client.get("late", None).await?.kvs().is_empty(), "written");
    ensure!(stored_checkpoint(&mut client).await? == theirs, "written");
    Ok(())
}
