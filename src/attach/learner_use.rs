//! Finds out what an existing learner was used for: to feed this standby, or only the archive. IO.

use etcd_syncer_archive::{Catalog, Timeline};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_config::Config;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_replica::{LeaseSignal, read_record};
use etcd_syncer_source::raft::archive_only_learner;

use super::data_dir;
use super::primary::PrimaryMembers;

/// What the standby knows about the stream.
pub(super) struct StandbyStream {
    /// `None` before the first start.
    pub(super) checkpoint: Option<Checkpoint>,
    /// An instance replicates into this standby as a learner, and hears the leader.
    pub(super) is_connected: bool,
}

impl StandbyStream {
    /// `None` without a standby, or if the standby cannot be read or cannot follow this primary.
    /// The checks of the standby report why.
    pub(super) async fn read(config: &Config, primary: ClusterId) -> Option<Self> {
        let mut standby = config.standby.as_ref()?.open_without_retries();
        let stream = &config.replica.stream;
        standby.cluster().find_reachable_endpoint().await.ok()?;
        let Some(stored) = read_record(&mut standby, stream).await.ok()? else {
            return Some(Self { checkpoint: None, is_connected: false });
        };
        let Ok(StreamRecord::Following(checkpoint)) = stored.record else {
            return None;
        };
        let is_connected = checkpoint.source.traits().has_raft_index
            && LeaseSignal::LeaderContact.is_raised(&mut standby, stream).await.ok()?
            && !LeaseSignal::Watching.is_raised(&mut standby, stream).await.ok()?;
        (checkpoint.primary == primary)
            .then_some(Self { checkpoint: Some(checkpoint), is_connected })
    }
}

/// The one of `learners` as which an instance of this stream hears the leader. `None` also if the
/// standby cannot be read, which its checks report.
pub(super) async fn connected_learner(config: &Config, learners: &[&Member]) -> Option<MemberId> {
    let mut standby = config.standby.as_ref()?.open_without_retries();
    standby.cluster().find_reachable_endpoint().await.ok()?;
    for learner in learners {
        let reading =
            LeaseSignal::Learner(learner.id).is_raised(&mut standby, &config.replica.stream);
        if reading.await.ok()? {
            return Some(learner.id);
        }
    }
    None
}

/// The index after which a standby needs the primary's log. `None` if it waits for a snapshot.
pub(super) fn resume_index(checkpoint: Option<&Checkpoint>) -> Option<RaftIndex> {
    let Some(checkpoint) = checkpoint else {
        return Some(RaftIndex(0));
    };
    let has_index = checkpoint.source.traits().has_raft_index;
    (has_index && checkpoint.is_consistent() && !checkpoint.resync).then_some(checkpoint.index)
}

/// True if there is evidence that the learner has fed the archive without the configured standby.
/// The leader's view is not enough: it cannot tell that from a learner of another stream, and a
/// running instance may acknowledge more before it is restarted.
pub(super) async fn ran_without_standby(
    config: &Config,
    primary: &PrimaryMembers,
    learner: MemberId,
) -> bool {
    if config.standby.is_none() {
        return false;
    }
    if archive_only_learner(&config.data_dir) == Some(learner) {
        return true;
    }
    // An instance that runs here and has saved no position has a standby, perhaps another one.
    if data_dir::is_in_use(&config.data_dir) {
        return false;
    }
    let evidence = ArchiveEvidence::collect(config, primary, learner).await;
    evidence.is_some_and(|evidence| evidence.shows_other_use())
}

/// What the archive tells a command that does not see the instance's data directory.
#[derive(Clone, Copy)]
struct ArchiveEvidence {
    newest: ArchivedLog,
    /// The timeline that the learner records beside this standby, if that has a checkpoint.
    of_standby: Option<Timeline>,
    /// The standby's index.
    replicated: RaftIndex,
    /// The learner's index, if the leader reports it.
    acknowledged: Option<RaftIndex>,
}

#[derive(Clone, Copy)]
struct ArchivedLog {
    timeline: Timeline,
    last: RaftIndex,
}

impl ArchiveEvidence {
    /// `None` while the learner feeds this standby, or if there is nothing to compare. The checks
    /// of the archive and the standby report any error.
    async fn collect(config: &Config, primary: &PrimaryMembers, learner: MemberId) -> Option<Self> {
        let store = &config.archive.as_ref()?.store;
        let stream = StandbyStream::read(config, primary.cluster).await;
        let checkpoint = stream.filter(|stream| !stream.is_connected)?.checkpoint;
        Some(Self {
            replicated: resume_index(checkpoint.as_ref())?,
            newest: newest_log(&store.list_ends().await.ok()?, primary.cluster)?,
            of_standby: checkpoint.map(|checkpoint| {
                Timeline::new(checkpoint.primary, learner, &checkpoint.ledger.digest_key)
            }),
            acknowledged: primary.acknowledged_by(learner),
        })
    }

    fn shows_other_use(&self) -> bool {
        let is_unused = self.acknowledged == Some(RaftIndex(0));
        // A timeline that ended before the standby's index is from an earlier use of the cluster.
        let reached = self.newest.last.max(self.acknowledged.unwrap_or_default());
        Some(self.newest.timeline) != self.of_standby && !is_unused && reached >= self.replicated
    }
}

/// The newest timeline that a learner of this cluster has recorded.
fn newest_log(catalog: &Catalog, cluster: ClusterId) -> Option<ArchivedLog> {
    let mut ranges = catalog.ranges().into_iter();
    let range = ranges
        .rfind(|range| range.timeline().cluster == cluster && !range.timeline().is_watch())?;
    Some(ArchivedLog { timeline: range.timeline(), last: range.last })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_used_learner_with_another_current_timeline_is_replaced() {
        let [archived, other] =
            [b"a", b"b"].map(|history| Timeline::new(ClusterId(1), MemberId(2), history));
        for (case, of_standby, replicated, acknowledged, expected) in [
            ("an empty standby", None, 0, Some(50), true),
            ("a silent leader", None, 0, None, true),
            ("an outdated standby", Some(other), 20, None, true),
            ("a seed of an idle primary", Some(other), 50, Some(50), true),
            ("a pending upload", Some(other), 55, Some(60), true),
            ("a stopped stream", Some(archived), 50, Some(50), false),
            ("a new learner", None, 0, Some(0), false),
            ("an earlier role", Some(other), 90, Some(50), false),
        ] {
            let evidence = ArchiveEvidence {
                newest: ArchivedLog { timeline: archived, last: RaftIndex(50) },
                of_standby,
                replicated: RaftIndex(replicated),
                acknowledged: acknowledged.map(RaftIndex),
            };
            assert_eq!(evidence.shows_other_use(), expected, "{case}");
        }
    }
}
