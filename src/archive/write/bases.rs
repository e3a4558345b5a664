//! The active instance's task that stores bases and deletes expired objects. IO.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::archiver::Archiver;
use super::fetch_base::{choose_member, fetch};
use super::status::{ArchiveStatus, Task};
use crate::archive::object::Timeline;
use crate::archive::schedule::BaseReason;
use crate::archive::time::Timestamp;
use crate::client::Cluster;
use crate::etcd::command_hints::Connections;
use crate::etcd::ids::MemberId;
use crate::exit::Fatal;
use crate::text::message;

const RETRY_AFTER: Duration = Duration::from_secs(4);
const EXPIRE_EVERY: Duration = Duration::from_secs(3600);
/// Whatever keeps failing, the primary spends at most a tenth of its time on snapshots.
const PAUSE_FACTOR: u32 = 9;

pub struct BaseKeeper {
    pub archiver: Arc<Archiver>,
    pub timeline: Timeline,
    pub learner: MemberId,
    /// Creates a client with the primary's current endpoints.
    pub primary: Box<dyn Fn() -> Cluster + Send + Sync>,
    /// Completes the commands that an error suggests.
    pub connections: Connections,
}

impl BaseKeeper {
    pub fn spawn(self) -> AbortOnDropHandle<()> {
        self.archiver.status.send_modify(|it| {
            it.needs_base = true;
            it.errors
                .retain(|task, _| matches!(task, Task::Upload | Task::Spool));
        });
        AbortOnDropHandle::new(self.archiver.runtime.clone().spawn(Box::pin(self.run())))
    }

    /// Acts after each upload, so it takes no snapshot while the store is unavailable.
    async fn run(self) {
        let (archiver, started) = (&self.archiver, Timestamp::now());
        let (mut uploads, status) = (archiver.catalog.subscribe(), &archiver.status);
        let (mut next_base, mut next_expiry, mut failures) = (Instant::now(), Instant::now(), 0);
        loop {
            uploads.mark_unchanged();
            let has_uploaded = (uploads.borrow().segments.iter().rev())
                .any(|it| it.timeline == self.timeline && it.content.time >= started);
            if has_uploaded && self.why_due().is_some() {
                tokio::time::sleep_until(next_base).await;
                let stored = Box::pin(self.store_base(failures, &mut next_base)).await;
                let stored = stored.map_err(|it| {
                    message!["cannot store a base: ", it.completed(&self.connections)]
                });
                if Task::Base.report(status, stored).is_none() {
                    failures += 1;
                    sleep(RETRY_AFTER * u32::try_from(failures.min(8)).unwrap_or(1)).await;
                }
                continue;
            }
            if has_uploaded && next_expiry <= Instant::now() {
                Task::Retention.report(status, Box::pin(self.expire()).await);
                next_expiry = Instant::now() + EXPIRE_EVERY.min(archiver.settings.retention / 2);
            }
            failures = 0;
            Task::Base.report(status, Box::pin(self.check_base_exists()).await);
            if uploads.changed().await.is_err() {
                return;
            }
        }
    }

    /// An operator or a bucket's lifecycle rule may have deleted the archive.
    async fn check_base_exists(&self) -> Result<(), Fatal> {
        let archiver = &self.archiver;
        let newest = (archiver.catalog.borrow().bases.iter())
            .rfind(|it| it.timeline == self.timeline)
            .copied();
        match newest {
            Some(base) if !archiver.settings.store.has(&base).await? => {
                tracing::warn!(event = "base-missing", %base, "a base was deleted from the archive");
                archiver.refresh().await
            }
            Some(_) | None => Ok(()),
        }
    }

    fn why_due(&self) -> Option<BaseReason> {
        let (archiver, now) = (&self.archiver, Timestamp::now());
        let retention = archiver.settings.retention;
        let reason = archiver
            .catalog
            .borrow()
            .why_base_is_due(self.timeline, retention, now);
        archiver
            .status
            .send_modify(|it| it.needs_base = reason == Some(BaseReason::Gap));
        reason
    }

    async fn store_base(&self, attempt: usize, next: &mut Instant) -> Result<(), Fatal> {
        let archiver = &self.archiver;
        // The previously active instance may have closed the gap.
        if attempt == 0 {
            archiver.refresh().await?;
        }
        let Some(reason) = self.why_due() else {
            return Ok(());
        };
        let (member, started) = (
            choose_member(&(self.primary)(), attempt).await?,
            Instant::now(),
        );
        let fetched = fetch(
            &member,
            (self.timeline, self.learner),
            reason == BaseReason::Gap,
            &archiver.directory,
        )
        .await;
        *next = Instant::now() + started.elapsed() * PAUSE_FACTOR;
        let (base, file) = fetched?;
        // Had the primary been restored meanwhile, the learner would accept no leader any more.
        let is_same_history = |it: &ArchiveStatus| it.complete_at >= Some(base.content.time);
        let mut status = archiver.status.subscribe();
        status
            .wait_for(is_same_history)
            .await
            .map(drop)
            .map_err(|_| Fatal::panicked())?;
        let (store, mut wait) = (&archiver.settings.store, RETRY_AFTER);
        while Task::Base
            .report(&archiver.status, store.put_base(&base, &file).await)
            .is_none()
        {
            sleep(wait).await;
            wait = (wait * 2).min(RETRY_AFTER * 8);
        }
        archiver.update(|it| it.bases.extend([base]));
        archiver.upload_now.notify_one();
        let (revision, bytes) = (base.content.revision.0, base.bytes);
        tracing::info!(
            event = "base-stored",
            revision,
            bytes,
            ?reason,
            "archived a base"
        );
        Ok(())
    }

    async fn expire(&self) -> Result<(), Fatal> {
        let (archiver, settings) = (&self.archiver, &self.archiver.settings);
        archiver.refresh().await?;
        let expired = archiver
            .catalog
            .borrow()
            .expired(Timestamp::now().minus(settings.retention));
        settings.store.delete(&expired).await?;
        archiver.update(|it| {
            it.bases = &it.bases - &expired.bases;
            it.segments = &it.segments - &expired.segments;
        });
        Ok(())
    }
}
