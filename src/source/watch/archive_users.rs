//! Gives the archiver the users of the cluster that it watches. IO.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_archive::Head;
use etcd_syncer_archive::write::{PolledUsers, UserPolls};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::resolve::AuthState;
use tokio::time::{Instant, sleep};

use super::archive_connection::{CurrentConfig, discover};
use super::{Interruption, UserPoller, WatchedPrimary};

const POLL_EVERY: Duration = Duration::from_secs(4);

pub(super) struct Polls {
    config: CurrentConfig,
    cluster: ClusterId,
    /// `None` after a failure.
    primary: Option<WatchedPrimary>,
    /// The members that `primary` avoids.
    distrusted: BTreeSet<MemberId>,
    failures: usize,
    pause: Duration,
    poller: UserPoller,
    auth: AuthState,
    complete_at: Option<Instant>,
    /// The users are those of `auth` while the log ends at this index. A poll is itself an entry,
    /// and this keeps the log of an idle primary from growing.
    current_at: Option<RaftIndex>,
}

impl Polls {
    pub(super) fn new(
        config: CurrentConfig,
        cluster: ClusterId,
        known: Option<PolledUsers>,
        directory: &Path,
    ) -> Self {
        let mut poller = UserPoller::new(directory.to_owned());
        let complete_at = known.as_ref().map(|known| known.complete_at);
        if let Some(taken_at) = complete_at {
            poller.note_snapshot(taken_at);
        }
        Self {
            config,
            cluster,
            primary: None,
            distrusted: BTreeSet::new(),
            failures: 0,
            pause: Duration::ZERO,
            poller,
            auth: known.map(|known| known.auth).unwrap_or_default(),
            complete_at,
            current_at: None,
        }
    }

    async fn poll(&mut self) -> Result<PolledUsers, Fatal> {
        let primary = match self.primary.take() {
            Some(primary) => primary,
            None => discover(&self.config, &self.distrusted, self.failures).await?,
        };
        let polled_at = Instant::now();
        let before = self.last_index(&primary).await?;
        if self.current_at != Some(before) {
            let auth = self
                .poller
                .read(&primary, &self.auth)
                .await
                .map_err(|failure| primary.cluster.fatal("poll", &failure))?;
            let after = self.last_index(&primary).await?;
            let is_only_entry = after <= before.next();
            self.current_at = (self.poller.is_complete && is_only_entry).then_some(after);
            self.auth = auth;
        }
        if self.poller.is_complete {
            self.complete_at = Some(polled_at);
        } else if let Some(why) = &self.poller.snapshot_error {
            return Err(Fatal::new(Cause::Failed, why.clone()));
        }
        let lagging = || fatal![Cause::Failed, "the snapshot is from a member that is behind"];
        let complete_at = self.complete_at.ok_or_else(lagging)?;
        self.primary = Some(primary);
        Ok(PolledUsers { auth: self.auth.clone(), polled_at, complete_at })
    }

    async fn last_index(&self, primary: &WatchedPrimary) -> Result<RaftIndex, Fatal> {
        let head = Head::read(&primary.cluster).await?;
        if head.cluster != self.cluster {
            let other = Interruption::OtherCluster { found: head.cluster, expected: self.cluster };
            return Err(other.into());
        }
        Ok(head.index)
    }
}

#[async_trait]
impl UserPolls for Polls {
    async fn next(&mut self, distrusted: &BTreeSet<MemberId>) -> Result<PolledUsers, Fatal> {
        if self.distrusted != *distrusted {
            self.distrusted.clone_from(distrusted);
            self.primary = None;
        }
        sleep(self.pause).await;
        let polled = self.poll().await;
        self.failures = if polled.is_ok() { 0 } else { self.failures + 1 };
        self.pause = POLL_EVERY.max(self.poller.pause);
        polled
    }
}
