//! Copies the instance's facts at one moment, so that the health rule and the figures on the status
//! page agree. Its only IO is reading the system clock.

use std::time::{Duration, SystemTime};

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::Message;
use etcd_syncer_replica::standby::shared::{OwnerlessSample, SurveyCounts};
use etcd_syncer_replica::{ReplicationProgress, RevisionVerifier, StrayStatus, WriteFailure};
use etcd_syncer_roles::Survey;
use tokio::time::Instant;

use super::checks::Checks;
use super::instance_facts::{InstanceFacts, Joined, latest};
use super::learner::LearnerStatus;
use crate::page::archive::ArchivePage;
use crate::page::phase::Phase;
use crate::page::promotion::PromotionPage;
use crate::page::snapshot::SnapshotPage;
use crate::page::source::SourceView;
use crate::page::source_kinds::StatusTraits;

/// [`InstanceFacts`] describes the fields of the same names.
pub(crate) struct Readings {
    pub(crate) now: Instant,
    pub(crate) unix_time: f64,
    pub(crate) started: Instant,
    pub(crate) stream: String,
    pub(crate) standby: Option<ClusterId>,
    pub(crate) traits: StatusTraits,
    pub(crate) phase: Phase,
    pub(crate) joined: Option<Joined>,
    pub(crate) learner: LearnerStatus,
    pub(crate) source: SourceView,
    pub(crate) progress: ReplicationProgress,
    pub(crate) proof: Option<RevisionVerifier>,
    /// The last index whose effect is in the standby.
    pub(crate) durable: u64,
    /// Up to this index, the standby has every change to a key.
    pub(crate) covered: u64,
    /// The primary's commit index, if the source has a learner.
    pub(crate) committed: u64,
    pub(crate) last_heard: Option<Instant>,
    pub(crate) last_in_sync: Option<Instant>,
    pub(crate) takeover_blocker: Option<Message>,
    pub(crate) primary_login_error: Option<Message>,
    pub(crate) write_error: Option<WriteFailure>,
    pub(crate) strays: StrayStatus,
    pub(crate) other_writers: Option<SurveyCounts>,
    /// The keys of a shared scope that have no owner.
    pub(crate) ownerless: Option<OwnerlessSample>,
    pub(crate) snapshot: Option<SnapshotPage>,
    pub(crate) archive: Option<ArchivePage>,
    /// Set in the phases `promoting` and `promoted`.
    pub(crate) promotion: Option<PromotionPage>,
    pub(crate) checks: Checks,
    pub(crate) sites: Option<Survey>,
}

impl Readings {
    pub(crate) fn of(facts: &InstanceFacts, now: Instant) -> Self {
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

    pub(crate) fn age(&self, at: Instant) -> Duration {
        self.now.saturating_duration_since(at)
    }

    /// The time since the last contact with the primary, if there was one.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.last_heard.map(|at| self.age(at))
    }

    /// The known number of unreplicated entries, or of updates for a source without a learner.
    pub(crate) fn unreplicated(&self) -> u64 {
        if self.traits.has_learner {
            self.committed.saturating_sub(self.covered)
        } else {
            self.source.missing
        }
    }

    /// The archive, if the instance has no standby.
    pub(crate) fn only_archive(&self) -> Option<&ArchivePage> {
        self.archive.as_ref().filter(|archive| !archive.has_standby)
    }
}

/// Seconds since the Unix epoch.
pub(crate) fn unix_now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}
