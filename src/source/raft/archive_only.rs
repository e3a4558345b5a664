//! Runs the learner for an archive without a standby. The synced spool is then the learner's disk:
//! an entry is acknowledged once the spool and the position after it are synced. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_archive::Timeline;
use etcd_syncer_archive::write::Archiver;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::VersionRange;
use etcd_syncer_net::client::Role;
use etcd_syncer_net::peer::Inbound;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::archive_position::Position;
use super::archive_tap::ArchiveTap;
use super::learner::{Delivery, LearnerEnd, LearnerError};
use super::shared_state::{ActiveLearner, LearnerChannels};
use crate::interface::Stop;
use crate::phase::Event;

const SYNC_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_secs(3);

fn not_configured() -> Fatal {
    fatal![Cause::Usage, "without a standby, --archive and --primary-endpoints are required"]
}

impl ActiveLearner<'_> {
    pub(super) async fn archive(
        &self,
        cluster: ClusterId,
        member: MemberId,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<Infallible, Stop> {
        let archiver = self.context.control.archiver.get().ok_or_else(not_configured)?;
        let position = self
            .context
            .unless_stopped(self.find_position(archiver, member))
            .await
            .ok_or(Stop::Cancelled)??;
        let start = Some(position.end.clone());
        let (learner, mut channels) = self.new_learner(member, position.end.index, start, inbox)?;
        let stop_learner = CancellationToken::new();
        let learner = tokio::spawn(learner.run(stop_learner.clone()));
        self.context.control.report(Event::Streams);
        let spool_loop = self.spool_deliveries(archiver, cluster, position, &mut channels);
        let spooled = tokio::select! {
            done = spool_loop => done,
            never = self.abort_stalling_transfers() => match never {},
        };
        stop_learner.cancel();
        let end = learner.await.map_err(|_| Fatal::panicked())?;
        spooled?;
        if let LearnerEnd::Raft(LearnerError::AckedEntriesLost { .. }) = end {
            return Err(Position::outdated(&archiver.directory).into());
        }
        let LearnerEnd::Raft(LearnerError::NewHistory(evidence)) = end else {
            let halt = end.halt().ok_or(Stop::Cancelled)?;
            return Err(Stop::Halt(self.with_member_urls(halt).await));
        };
        let reason = evidence.to_string();
        // A new timeline overwrites nothing, so no operator has to decide.
        tracing::warn!(event = "new-timeline", reason, "starting a new timeline");
        Position::delete(&archiver.directory)?;
        Err(Stop::Yield)
    }

    async fn find_position(
        &self,
        archiver: &Archiver,
        member: MemberId,
    ) -> Result<Position, Fatal> {
        if let Some(saved) =
            Position::load(&archiver.directory)?.filter(|saved| saved.learner == member)
        {
            return Ok(saved);
        }
        let primary = self.context.config.primary.as_ref().ok_or_else(not_configured)?;
        loop {
            let query =
                async { Position::current(&primary.connect(Role::PRIMARY).await?, member).await };
            match query.await {
                Ok(position) => return position.save(&archiver.directory).await.map(|()| position),
                Err(error) => self.context.cannot_join(&error.message),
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
        let mut tap = self.tap_at(cluster, &position)?;
        let mut synced = 0;
        while let Some(Some(first)) = self.context.unless_stopped(channels.deliveries.recv()).await
        {
            let mut next = Some(first);
            let mut snapshot = None;
            while let Some(delivery) = next {
                match delivery {
                    Delivery::Entries(entries) => tap.recorder().append(&entries),
                    // The log continues after a gap, which makes the archive take a base.
                    Delivery::Snapshot { at, installed, .. } => {
                        position.end = at;
                        tap = self.tap_at(cluster, &position)?;
                        snapshot = Some(installed);
                    }
                    Delivery::LogFromStart(_) => {
                        return Err(fatal![Cause::Failed, "the learner has lost its position"]);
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
        let versions = at
            .versions
            .iter()
            .filter_map(|version| Version::parse(version))
            .map(VersionRange::exactly)
            .reduce(VersionRange::union);
        self.tap(timeline, at.learner, at.end.clone(), versions).ok_or_else(not_configured)
    }
}
