//! The task that uploads the spool's files as segments. IO.
//!
//! A file is removed only after the store has accepted its segment, and files are uploaded in log
//! order. After a crash, the next process therefore uploads at most one segment again. Readers
//! tolerate the duplicate, because they apply each entry once.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::append_and_rotate::{ClosePolicy, Spool};
use crate::encoding::StoredSegment;
use crate::segment_timing::UPLOAD_EVERY;
use crate::write::inventory::Inventory;
use crate::write::status::Task;

const SLOW_AFTER: Duration = Duration::from_secs(10);
const LAST_UPLOAD_WITHIN: Duration = Duration::from_secs(5);

pub(crate) struct Uploader {
    spool: Spool,
    inventory: Arc<Inventory>,
    requested: Notify,
    /// Locked during an upload. After a failed upload, it contains the segment for the retry.
    uploading: Mutex<Option<UploadAttempt>>,
    health: watch::Sender<UploadHealth>,
}

/// An encoded segment whose upload has not succeeded yet. A retry sends the same bytes, because
/// encrypting the file again would give the segment another name. An upload whose response was lost
/// thus leaves no second object.
struct UploadAttempt {
    file: u64,
    stored: StoredSegment,
}

#[derive(Clone, Copy, Debug)]
enum UploadHealth {
    None,
    SucceededAt(Instant),
    FailingSince(Instant),
}

impl Uploader {
    pub(crate) fn new(spool: Spool, inventory: Arc<Inventory>) -> Self {
        Self {
            spool,
            inventory,
            requested: Notify::new(),
            uploading: Mutex::default(),
            health: watch::Sender::new(UploadHealth::None),
        }
    }

    /// Starts the next upload before it is due.
    pub(crate) fn request_upload(&self) {
        self.requested.notify_one();
    }

    /// Uploads the due files every `UPLOAD_EVERY`, and all files on request.
    pub(crate) async fn run(&self) {
        let mut policy = ClosePolicy::IfDue;
        loop {
            let next = Instant::now() + UPLOAD_EVERY;
            let uploaded = Task::Upload.report(&self.inventory.status, self.upload(policy).await);
            if uploaded.is_none() && !matches!(*self.health.borrow(), UploadHealth::FailingSince(_))
            {
                self.health.send_replace(UploadHealth::FailingSince(Instant::now()));
            }
            let requested = timeout_at(next, self.requested.notified()).await;
            policy = requested.map_or(ClosePolicy::IfDue, |()| ClosePolicy::Always);
        }
    }

    pub(crate) fn has_uploaded_since(&self, since: Instant) -> bool {
        matches!(*self.health.borrow(), UploadHealth::SucceededAt(at) if at >= since)
    }

    /// Returns the time for which uploads have been failing.
    pub(crate) fn stalled_for(&self) -> Duration {
        match *self.health.borrow() {
            UploadHealth::FailingSince(since) => since.elapsed(),
            UploadHealth::None | UploadHealth::SucceededAt(_) => Duration::ZERO,
        }
    }

    /// Stores every record that has been appended so far.
    pub(crate) async fn upload_all(&self) -> Result<(), Fatal> {
        self.upload(ClosePolicy::Always).await
    }

    /// Uploads the closed files, and then the open files that `policy` selects. During an outage of
    /// the store, the first step fails, so the open files keep growing.
    ///
    /// The files are uploaded in log order, so that the store never shows a gap that is about to
    /// close.
    async fn upload(&self, policy: ClosePolicy) -> Result<(), Fatal> {
        let mut unfinished = self.uploading.lock().await;
        for policy in [ClosePolicy::Never, policy] {
            let now = Instant::now();
            let pending = self.spool.run(move |state| state.pending(policy, now)).await?;
            for file in pending {
                let encoder = self.inventory.encoder().await?;
                let earlier = unfinished.take().filter(|attempt| {
                    attempt.file == file.number && attempt.stored.segment.key == encoder.key_id()
                });
                match earlier
                    .map_or_else(|| file.to_segment(&encoder), |same| Ok(Some(same.stored)))
                {
                    Ok(Some(stored)) => {
                        let file = file.number;
                        let attempt = unfinished.insert(UploadAttempt { file, stored });
                        self.upload_segment(&attempt.stored).await?;
                        *unfinished = None;
                    }
                    Ok(None) => {}
                    // The file is skipped, because retrying it would keep all later entries from
                    // the archive.
                    Err(error) => {
                        let file = file.path.display();
                        tracing::error!(%file, %error, "an unreadable spool file leaves a gap");
                    }
                }
                self.spool.run(move |state| state.remove(&file)).await?;
            }
        }
        Ok(())
    }

    async fn upload_segment(&self, stored: &StoredSegment) -> Result<(), Fatal> {
        let StoredSegment { segment, content } = stored;
        self.inventory.uploading.send_replace(Some(*segment));
        let putting = self.inventory.store.put_segment(segment, content);
        let tag = self.report_if_slow(putting).await?;
        if segment.timeline.is_watch() {
            self.inventory.store_pending_link(segment.timeline).await?;
        }
        let before = self.health.send_replace(UploadHealth::SucceededAt(Instant::now()));
        if !matches!(before, UploadHealth::SucceededAt(_)) {
            self.inventory.recovered.notify_waiters();
        }
        self.inventory.add(&segment.to_string(), segment.bytes, tag);
        Ok(())
    }

    /// Awaits the request, and reports an error in the status if it takes longer than `SLOW_AFTER`.
    /// The request's own timeout allows for a slow connection, and so is too late for the status.
    async fn report_if_slow<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = Box::pin(request);
        if let Ok(result) = timeout(SLOW_AFTER, &mut request).await {
            return result;
        }
        let url = &self.inventory.store.location;
        let text =
            message!["cannot write to the archive within {SLOW_AFTER:?}", hint = "check {url}"];
        Task::Upload.report::<()>(&self.inventory.status, Err(text.with_id("archive-slow")));
        request.await
    }

    /// Uploads the rest of the spool before the process exits.
    pub(crate) async fn finish(&self) {
        let error = match timeout(LAST_UPLOAD_WITHIN, self.upload_all()).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("not finished within {LAST_UPLOAD_WITHIN:?}"),
        };
        tracing::warn!(error, "entries remain in the archive's spool until the next start");
    }
}
