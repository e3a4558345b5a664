//! Tests membership changes that remove the learner or that etcd rejects, and a second writer that
//! takes over the stream.

use anyhow::{Context, Result, ensure};
use etcd_client::MemberAddOptions;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_harness::{Pair, assert_wording};

use super::{
    V3_7, assert_exits_on_event, assert_waits, learner_id, store_checkpoint, stored_checkpoint,
    wait_streaming,
};

#[tokio::test]
async fn exits_when_the_learner_is_removed() -> Result<()> {
    let mut pair = Pair::builder(V3_7, V3_7).key("a", "1").seeded().start().await?;
    pair.primary.client().await?.put("last", "", None).await?;
    pair.wait_in_sync().await?;
    let mut standby = pair.standby.client().await?;
    let before = stored_checkpoint(&mut standby).await?.index;
    let learner = learner_id(&pair.primary).await?;
    pair.primary.remove_member(learner).await?;
    assert_exits_on_event(&mut pair.syncer, 17, "learner-removed", &[]).await?;
    // A checkpoint would take the primary's next revision, which may create a lock.
    let after = stored_checkpoint(&mut standby).await?.index;
    ensure!(after == before, "the removal was written, at index {after}");
    // After a restart the learner is not a member, so the instance waits to be added again.
    pair.syncer.respawn()?;
    let facts = ["member add", "--learner"];
    assert_waits(&mut pair.syncer, "joining", "learner-not-added", &facts).await?;
    Ok(())
}

#[tokio::test]
async fn exits_when_the_learner_was_removed_while_paused() -> Result<()> {
    let mut pair = Pair::builder(V3_7, V3_7).args(["--lock-ttl=10m"]).start().await?;
    let learner = learner_id(&pair.primary).await?;
    pair.syncer.pause()?;
    pair.primary.remove_member(learner).await?;
    // The leader applies this after it has closed its connections to the learner.
    pair.primary.client().await?.put("after", "", None).await?;
    pair.syncer.resume()?;
    assert_exits_on_event(&mut pair.syncer, 17, "learner-removed", &[]).await?;
    pair.primary.client().await?.put("unharmed", "", None).await?;
    Ok(())
}

/// etcd appends a conf change to the raft log first, and validates it only when applying it.
#[tokio::test]
async fn conf_changes_that_the_primary_rejects_are_ignored() -> Result<()> {
    let mut pair = Pair::start(V3_7, V3_7).await?;
    pair.wait_same().await?;
    // Restart, so that the membership comes from the checkpoint, which stores no peer URLs.
    pair.syncer.respawn()?;
    wait_streaming(&mut pair.syncer).await?;
    pair.wait_same().await?;
    let logged_before = pair.syncer.events("membership-changed")?.len();
    let mut client = pair.primary.client().await?;
    let taken = client.member_add(pair.primary.peer_urls(), None).await;
    let learner = Some(MemberAddOptions::new().with_is_learner());
    let second = client.member_add(["http://127.0.0.1:1"], learner).await;
    ensure!(taken.is_err() && second.is_err(), "{taken:?}, {second:?}");
    pair.wait_same().await?;
    let checkpoint = stored_checkpoint(&mut pair.standby.client().await?).await?;
    let members = (checkpoint.voters.len(), checkpoint.learners.len());
    ensure!(members == (1, 1), "{members:?}");
    let events = pair.syncer.events("membership-changed")?;
    let changes = events[logged_before..].iter().map(|line| Some(line.split_once(" change=")?.1));
    let changes: Vec<&str> = changes.collect::<Option<_>>().context("an event has no change")?;
    ensure!(changes.len() == 2, "{events:?}");
    assert_wording("log-rejected-membership-changes", &changes.join("\n"));
    Ok(())
}

/// The test advances the checkpoint, as a second instance of the stream would.
#[tokio::test]
async fn exits_when_another_writer_advances_the_checkpoint() -> Result<()> {
    let mut pair = Pair::start(V3_7, V3_7).await?;
    pair.wait_same().await?;
    let mut client = pair.standby.client().await?;
    let mut foreign = stored_checkpoint(&mut client).await?;
    foreign.writer = 0xabc;
    foreign.holder = None;
    foreign.index = RaftIndex(foreign.index.0 + 1);
    store_checkpoint(&mut client, foreign.encode()).await?;
    pair.primary.client().await?.put("late", "", None).await?;
    let facts = ["-etcd-syncer-meta-/test/checkpoint", "0000000000000abc"];
    let reason = assert_exits_on_event(&mut pair.syncer, 18, "checkpoint-fenced", &facts).await?;
    assert_wording("halted-checkpoint-fenced", &reason);
    ensure!(client.get("late", None).await?.kvs().is_empty(), "the key was written");
    ensure!(stored_checkpoint(&mut client).await? == foreign, "the checkpoint was overwritten");
    Ok(())
}
