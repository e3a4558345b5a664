//! Starts the archive's tasks that last as long as the process, and uploads the spool. IO.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::inventory::Inventory;
use super::scrub;
use super::spool::{Closing, Spool};
use super::spool_file::SpoolFile;
use super::status::{ArchiveStatus, Task};
use super::verifier::Verifier;
use crate::archive::object::Timeline;
use crate::archive::read::Loader;
use crate::archive::scratch::Scratch;
use crate::archive::store::Store;
use crate::archive::time::Clock;
use crate::etcd::ids::RaftIndex;
use crate::exit::{Cause, Fatal};
use crate::text::Message;

pub const SPOOL_DIRECTORY: &str = "archive-spool";
/// Leaves a second for the upload, so that a write is stored within five.
const UPLOAD_EVERY: Duration = Duration::from_secs(4);
const SLOW_AFTER: Duration = Duration::from_secs(10);
const LAST_UPLOAD_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Settings {
    pub store: Store,
    pub retention: Duration,
    pub spool_bytes_max: u64,
    pub clock: Clock,
}

#[derive(Debug)]
pub struct Archiver {
    pub(super) settings: Settings,
    /// The spool's directory.
    pub directory: PathBuf,
    pub(super) spool: Spool,
    pub(super) inventory: Arc<Inventory>,
    pub(super) loader: Loader,
    /// Runs the archive's tasks, which compress and hash, on a thread that replication does not
    /// use.
    pub(super) runtime: Handle,
    pub(super) upload_now: Notify,
    uploading: Mutex<()>,
    uploads: watch::Sender<Uploads>,
}

#[derive(Clone, Copy, Debug)]
enum Uploads {
    None,
    SucceededAt(Instant),
    FailingSince(Instant),
}

impl Archiver {
    /// Uploads until the process exits.
    pub fn start(
        settings: Settings,
        data_dir: &Path,
        status: watch::Sender<ArchiveStatus>,
    ) -> Result<Arc<Self>, Fatal> {
        let failed = |error| Fatal::new(Cause::Failed, format!("cannot start archiving: {error}"));
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let archiver = Self::new(settings, data_dir, status, runtime.handle().clone())?;
        let running = Arc::clone(&archiver).run();
        let thread = std::thread::Builder::new().name("archive".to_owned());
        thread
            .spawn(move || runtime.block_on(running))
            .map_err(failed)?;
        Ok(archiver)
    }

    /// The caller must drive [`Self::run`] on `runtime`.
    pub fn new(
        settings: Settings,
        data_dir: &Path,
        status: watch::Sender<ArchiveStatus>,
        runtime: Handle,
    ) -> Result<Arc<Self>, Fatal> {
        let directory = data_dir.join(SPOOL_DIRECTORY);
        let scratch = Scratch::of_instance(data_dir.to_owned());
        Ok(Arc::new(Self {
            spool: Spool::start(directory.clone(), settings.spool_bytes_max, status.clone())?,
            inventory: Arc::new(Inventory::new(settings.store.clone(), status)),
            loader: Loader::for_instance(settings.store.clone(), scratch),
            settings,
            directory,
            runtime,
            upload_now: Notify::new(),
            uploading: Mutex::default(),
            uploads: watch::Sender::new(Uploads::None),
        }))
    }

    pub async fn run(self: Arc<Self>) {
        let inventory = &self.inventory;
        while Task::Upload
            .report(&inventory.status, inventory.refresh().await)
            .is_none()
        {
            tokio::time::sleep(UPLOAD_EVERY).await;
        }
        let verifier = Verifier::new(Arc::clone(inventory), self.loader.clone());
        tokio::join!(
            Box::pin(self.keep_uploading()),
            Box::pin(inventory.keep_listing()),
            Box::pin(verifier.run()),
            Box::pin(scrub::run(inventory)),
        );
    }

    async fn keep_uploading(&self) {
        let mut closing = Closing::IfDue;
        loop {
            let next = Instant::now() + UPLOAD_EVERY;
            let uploaded = Task::Upload.report(&self.inventory.status, self.upload(closing).await);
            if uploaded.is_none() && !matches!(*self.uploads.borrow(), Uploads::FailingSince(_)) {
                self.uploads
                    .send_replace(Uploads::FailingSince(Instant::now()));
            }
            let requested = timeout_at(next, self.upload_now.notified()).await;
            closing = requested.map_or(Closing::IfDue, |()| Closing::Always);
        }
    }

    pub(super) fn has_uploaded_since(&self, since: Instant) -> bool {
        matches!(*self.uploads.borrow(), Uploads::SucceededAt(at) if at >= since)
    }

    pub(super) fn stalled_for(&self) -> Duration {
        match *self.uploads.borrow() {
            Uploads::FailingSince(since) => since.elapsed(),
            Uploads::None | Uploads::SucceededAt(_) => Duration::ZERO,
        }
    }

    /// Uploads in log order, so that the store never shows a gap that is about to close.
    async fn upload(&self, closing: Closing) -> Result<(), Fatal> {
        let _only_upload = self.uploading.lock().await;
        for closing in [Closing::Never, closing] {
            let now = Instant::now();
            let pending = self
                .spool
                .run(move |files| files.pending(closing, now))
                .await?;
            for file in pending {
                match file.seal() {
                    Ok(Some((segment, content))) => {
                        let putting = self.settings.store.put_segment(&segment, &content);
                        let tag = self.report_if_slow(putting).await?;
                        let before = self
                            .uploads
                            .send_replace(Uploads::SucceededAt(Instant::now()));
                        if !matches!(before, Uploads::SucceededAt(_)) {
                            self.inventory.recovered.notify_waiters();
                        }
                        let name = segment.to_string();
                        self.inventory
                            .catalog
                            .send_modify(|catalog| catalog.add(&name, segment.bytes, tag));
                    }
                    Ok(None) => {}
                    // A retry would keep all later entries from the archive.
                    Err(error) => {
                        let file = file.path.display();
                        tracing::error!(%file, %error, "an unreadable spool file leaves a gap");
                    }
                }
                self.spool.run(move |it| it.remove(&file)).await?;
            }
        }
        Ok(())
    }

    /// The request's own timeout allows for a slow link, which is too late for the status.
    async fn report_if_slow<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = Box::pin(request);
        if let Ok(result) = timeout(SLOW_AFTER, &mut request).await {
            return result;
        }
        let url = &self.settings.store.location;
        let text = format!("cannot write to the archive within {SLOW_AFTER:?}; hint: check {url}");
        Task::Upload.report::<()>(
            &self.inventory.status,
            Err(Message::from(text).with_id("archive-slow")),
        );
        request.await
    }

    /// Where the newest timeline in the store ends.
    #[must_use]
    pub fn last_index(&self) -> RaftIndex {
        let catalog = self.inventory.catalog.borrow();
        catalog
            .ranges()
            .last()
            .map(|range| range.last)
            .unwrap_or_default()
    }

    /// Syncs the spool to disk. `first` is 0, or the result of the previous call.
    pub async fn sync(&self, first: u64) -> Result<u64, Fatal> {
        self.spool.run(move |it| it.sync(first)).await
    }

    /// Uploads the rest of the spool before the process exits.
    pub async fn finish(&self) {
        let error = match timeout(LAST_UPLOAD_WITHIN, self.upload(Closing::Always)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("not finished within {LAST_UPLOAD_WITHIN:?}"),
        };
        tracing::warn!(
            error,
            "entries remain in the archive's spool until the next start"
        );
    }
}

/// The last entry of a timeline that waits for its upload in `data_dir`.
pub fn last_spooled(data_dir: &Path, timeline: Timeline) -> std::io::Result<Option<RaftIndex>> {
    for file in SpoolFile::find_all(&data_dir.join(SPOOL_DIRECTORY))?
        .iter()
        .rev()
    {
        if file.origin.0 == timeline
            && let Some((segment, _)) = file.seal()?
        {
            return Ok(Some(segment.content.last));
        }
    }
    Ok(None)
}
