//! A learner that restarts at its previous position resumes from the log without a snapshot, even
//! if the leader has restarted meanwhile.

use anyhow::{Result, ensure};
use etcd_syncer_harness::{Cluster, Version, on};
use etcd_syncer_net::peer::TransportConfig;

use super::test_learner::{JoinedTransport, empty_log, put};

async fn resumes_after_restarts(version: Version) -> Result<()> {
    let mut primary = Cluster::builder(version).start().await?;
    // Join early: from etcd 3.6 on, the first entry is compacted after about 100 entries.
    let (us, inbox) = JoinedTransport::join(&primary, TransportConfig::default()).await?;
    let mut learning = us.learn(empty_log(), inbox);
    let first = primary.status(0).await?.raft_index();
    learning.follow_to(first).await?;
    put(&primary, "early", 400).await?;
    let last = primary.status(0).await?.raft_index();
    learning.follow_to(last).await?;
    ensure!(learning.put.len() >= 400, "{} puts", learning.put.len());
    let mut cut = learning.stop().await?;
    let url = us.url.clone();
    us.leave().await?;
    for (round, is_restarted) in [false, true, false].into_iter().enumerate() {
        put(&primary, "held", 300).await?;
        if is_restarted {
            primary.restart(0).await?;
        }
        let (us, inbox) =
            JoinedTransport::rejoin(&primary, TransportConfig::default(), &url).await?;
        ensure!(cut.members.learners == [us.found.identity.us], "{cut:?}");
        let index = cut.index;
        let mut learning = us.learn(cut, inbox);
        put(&primary, "late", 300).await?;
        let last = primary.status(0).await?.raft_index();
        learning.follow_to(last).await?;
        let puts = learning.put.len();
        ensure!(puts >= 600, "round {round}: {puts} puts after {index}");
        ensure!(us.transport.stats().snapshots_begun.value() == 0);
        cut = learning.stop().await?;
        us.leave().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_learner_resumes_without_a_snapshot() -> Result<()> {
    on(&[Version::V3_6], resumes_after_restarts).await
}
