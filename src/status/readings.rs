//! Copies the instance's facts at one moment, so that the health rule and the figures on the status
//! page agree. Its only IO is reading the system clock.

use std::time::{Duration, SystemTime};

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::Message;
use etcd_syncer_replica::standby::shared::{OwnerlessSample, SurveyCounts};
use etcd_syncer_replica::{ReplicationProgress, RevisionVerifier, StrayStatus, WriteFailure};
use etcd_syncer_roles::Survey;
use tokio::time::Instant;

use super::archive::ArchivePage;
use super::checks::Checks;
use super::instance_facts::{InstanceFacts, Joined, latest};
use super::learner::LearnerStatus;
use super::phase::Phase;
use super::promotion::PromotionPage;
use super::snapshot::SnapshotPage;
use super::source::SourceView;
use super::source_kinds::StatusTraits;

/// [`InstanceFacts`] describes the fields of the same names.
pub(super) struct Readings {
    pub(super) now: Instant,
    pub(super) unix_time: f64,
    pub(super) started: Instant,
    pub(super) stream: String,
    pub(super) standby: Option<ClusterId>,
    pub(super) traits: StatusTraits,
    pub(super) phase: Phase,
    pub(super) joined: Option<Joined>,
    pub(super) learner: LearnerStatus,
    pub(super) source: SourceView,
    pub(super) progress: ReplicationProgress,
    pub(super) proof: Option<RevisionVerifier>,
    /// The last index whose effect is in the standby.
    pub(super) durable: u64,
    /// Up to this index, the standby has every change to a key.
    pub(super) covered: u64,
    /// The primary's commit index, if the source has a learner.
    pub(super) committed: u64,
    pub(super) last_heard: Option<Instant>,
    pub(super) last_in_sync: Option<Instant>,
    pub(super) takeover_blocker: Option<Message>,
    pub(super) primary_login_error: Option<Message>,
    pub(super) write_error: Option<WriteFailure>,
    pub(super) strays: StrayStatus,
    pub(super) other_writers: Option<SurveyCounts>,
    /// The keys of a shared scope that have no owner.
    pub(super) ownerless: Option<OwnerlessSample>,
    pub(super) snapshot: Option<SnapshotPage>,
    pub(super) archive: Option<ArchivePage>,
    /// Set in the phases `promoting` and `promoted`.
    pub(super) promotion: Option<PromotionPage>,
    pub(super) checks: Checks,
    pub(super) sites: Option<Survey>,
}

impl Readings {
    pub(super) fn of(facts: &InstanceFacts, now: Instant) -> Self {
        let joined = latest(&facts.joined);
        let progress = latest(&facts.replica.follow);
        let learner = latest(&facts.learner);
        let proof = latest(&facts.proof);
        let source = latest(&facts.source);
        let phase = facts.phase.borrow().clone();
        let unix_time = unix_now();
        let durable = learner.durable.0.max(progress.durable.0);
        let transport = joined.as_ref().map(|joined| &joined.transport);
        let has_promotion = matches!(phase, Phase::Promoting | Phase::Promoted);
        Self {
            takeover_blocker: latest(&facts.takeover_blocker),
            primary_login_error: latest(&facts.primary_login_error),
            covered: durable.max(facts.covered().0),
            last_heard: facts.last_heard(),
            last_in_sync: latest(&facts.last_in_sync),
            strays: latest(&facts.replica.strays),
            snapshot: SnapshotPage::of(transport, &facts.replica, now),
            write_error: latest(&facts.replica.write_error),
            archive: facts.archive_setup.as_ref().map(|setup| {
                ArchivePage::of(setup, &latest(&facts.archive), phase.is_passive(), unix_time)
            }),
            promotion: has_promotion.then(|| latest(&facts.promotion)),
            committed: facts.committed(),
            other_writers: latest(&facts.replica.other_writers.counted),
            ownerless: latest(&facts.replica.other_writers.ownerless),
            stream: facts.stream.clone(),
            standby: latest(&facts.standby),
            checks: latest(&facts.checks),
            sites: latest(&facts.sites),
            started: facts.started,
            traits: StatusTraits::of(facts.source_name),
            now,
            unix_time,
            phase,
            joined,
            learner,
            source,
            progress,
            proof,
            durable,
        }
    }

    pub(super) fn age(&self, at: Instant) -> Duration {
        self.now.saturating_duration_since(at)
    }

    /// The time since the last contact with the primary, if there was one.
    pub(super) fn silence(&self) -> Option<Duration> {
        self.last_heard.map(|at| self.age(at))
    }

    /// The known number of unreplicated entries, or of updates for a source without a learner.
    pub(super) fn unreplicated(&self) -> u64 {
        if self.traits.has_learner {
            self.committed.saturating_sub(self.covered)
        } else {
            self.source.missing
        }
    }

    /// The archive, if the instance has no standby.
    pub(super) fn only_archive(&self) -> Option<&ArchivePage> {
        self.archive.as_ref().filter(|archive| !archive.has_standby)
    }
}

/// Seconds since the Unix epoch.
pub(super) fn unix_now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}
