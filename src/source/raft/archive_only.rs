//! Runs the learner for an archive without a standby. The synced spool is then the learner's disk:
//! an entry is acknowledged once the spool and the position after it are synced. IO.

use std::time::Duration;

use raft::eraftpb::ConfState;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::archive_position::Position;
use super::archive_tap::ArchiveTap;
use super::learner::{Delivery, LearnerEnd, LearnerError, LogStart};
use super::shared_state::{ActiveLearner, LearnerChannels};
use crate::archive::Timeline;
use crate::archive::write::{Archiver, LogEnd};
use crate::client::Role;
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{ClusterId, MemberId};
use crate::etcd::version::Version;
use crate::exit::{Cause, Fatal};
use crate::peer::Inbound;
use crate::pipeline::VersionRange;
use crate::source::interface::Stop;
use crate::source::phase::Event;

const SYNC_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_secs(3);

fn not_configured() -> Fatal {
    Fatal::new(
        Cause::Usage,
        "without a standby, --archive and --primary-endpoints are required",
    )
}

impl ActiveLearner<'_> {
    pub(super) async fn archive(
        &self,
        (cluster, member): (ClusterId, MemberId),
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<Stop, Stop> {
        let archiver = self.cx.control.archiver.get().ok_or_else(not_configured)?;
        let finding = self
            .cx
            .unless_stopped(Box::pin(self.find_position(archiver, member)));
        let position = finding.await.ok_or(Stop::Cancelled)??;
        let start = (position.end.index, Some(log_start(&position.end)));
        let (learner, mut channels) = self.new_learner(member, start, inbox)?;
        let stop_learner = CancellationToken::new();
        let learner = tokio::spawn(learner.run(stop_learner.clone()));
        self.cx.control.report(Event::Streams);
        let spooling = Box::pin(self.spool_deliveries(archiver, cluster, position, &mut channels));
        let spooled = tokio::select! {
            done = spooling => done,
            never = self.abort_stalling_transfers() => match never {},
        };
        stop_learner.cancel();
        let end = learner.await.map_err(|_| Fatal::panicked())?;
        spooled?;
        let reason = match &end {
            LearnerEnd::Raft(LearnerError::NewHistory(evidence)) => evidence.to_string(),
            LearnerEnd::Raft(LearnerError::AckedEntriesLost { .. }) => {
                return Err(Position::outdated(&archiver.directory).into());
            }
            LearnerEnd::Raft(_)
            | LearnerEnd::Stopped
            | LearnerEnd::Removed(_)
            | LearnerEnd::Unknown { .. }
            | LearnerEnd::ChannelsClosed => {
                let halt = end.halt().ok_or(Stop::Cancelled)?;
                return Ok(Stop::Halt(self.with_member_urls(halt).await));
            }
        };
        // A new timeline overwrites nothing, so no operator has to decide.
        tracing::warn!(event = "new-timeline", reason, "starting a new timeline");
        Position::delete(&archiver.directory)?;
        Ok(Stop::Yield)
    }

    async fn find_position(
        &self,
        archiver: &Archiver,
        member: MemberId,
    ) -> Result<Position, Fatal> {
        if let Some(saved) = Position::load(&archiver.directory)?.filter(|it| it.learner == member)
        {
            return Ok(saved);
        }
        let primary = self.cx.config.primary.as_ref().ok_or_else(not_configured)?;
        loop {
            let asking =
                async { Position::current(&primary.connect(Role::PRIMARY).await?, member).await };
            match asking.await {
                Ok(position) => return position.save(&archiver.directory).await.map(|()| position),
                Err(error) => self.cx.cannot_join(&error.message),
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Returns on shutdown, or once the learner has stopped.
    async fn spool_deliveries(
        &self,
        archiver: &Archiver,
        cluster: ClusterId,
        mut position: Position,
        channels: &mut LearnerChannels,
    ) -> Result<(), Fatal> {
        let (mut tap, mut synced) = (self.tap_at(cluster, &position)?, 0);
        while let Some(Some(first)) = self.cx.unless_stopped(channels.deliveries.recv()).await {
            let (mut next, mut snapshot) = (Some(first), None);
            while let Some(delivery) = next {
                match delivery {
                    Delivery::Entries(entries) => tap.recorder().append(&entries),
                    // The log continues after a gap, which makes the archive take a base.
                    Delivery::Snapshot { at, installed, .. } => {
                        position.end = log_end(&at);
                        (tap, snapshot) = (self.tap_at(cluster, &position)?, Some(installed));
                    }
                    Delivery::LogFromStart(_) => {
                        return Err(Fatal::new(
                            Cause::Failed,
                            "the learner has lost its position",
                        ));
                    }
                }
                next = channels.deliveries.try_recv().ok();
            }
            let VersionRange { lowest, highest } = tap.recorder().versions;
            position.versions = vec![lowest.to_string(), highest.to_string()];
            position.end = tap.recorder().end.clone();
            synced = archiver.sync(synced).await?;
            position.save(&archiver.directory).await?;
            match snapshot {
                Some(installed) => installed.notify(),
                None => drop(channels.durable.send_replace(position.end.index)),
            }
            sleep(SYNC_EVERY).await;
        }
        Ok(())
    }

    fn tap_at(&self, cluster: ClusterId, at: &Position) -> Result<ArchiveTap, Fatal> {
        let timeline = Timeline::new(cluster, at.learner, &at.history.to_be_bytes());
        let versions = at.versions.iter().filter_map(|it| Version::parse(it));
        let versions = versions
            .map(VersionRange::exactly)
            .reduce(VersionRange::union);
        self.tap((timeline, at.learner), at.end.clone(), versions)
            .ok_or_else(not_configured)
    }
}

fn log_end(at: &LogStart) -> LogEnd {
    let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
    LogEnd {
        index: at.index,
        term: at.term,
        fingerprint: at.fingerprint.map(|it| it.0),
        voters: ids(&at.members.voters),
        learners: ids(&at.members.learners),
    }
}

fn log_start(end: &LogEnd) -> LogStart {
    let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect::<Vec<_>>();
    LogStart {
        index: end.index,
        term: end.term,
        fingerprint: end.fingerprint.map(Fingerprint),
        members: ConfState::from((ids(&end.voters), ids(&end.learners))),
    }
}
