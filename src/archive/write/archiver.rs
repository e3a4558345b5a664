//! Uploads the spool, and keeps track of what the store contains. IO.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::spool::{Closing, Spool};
use super::status::{ArchiveStatus, Task};
use crate::archive::catalog::Catalog;
use crate::archive::store::Store;
use crate::exit::{Cause, Fatal};
use crate::text::Message;

/// Leaves a second for the upload, so that a write is stored within five.
const UPLOAD_EVERY: Duration = Duration::from_secs(4);
const SLOW_AFTER: Duration = Duration::from_secs(10);
const LAST_UPLOAD_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Settings {
    pub store: Store,
    pub retention: Duration,
    pub spool_bytes_max: u64,
}

#[derive(Debug)]
pub struct Archiver {
    pub(super) settings: Settings,
    /// The spool's directory.
    pub directory: PathBuf,
    pub(super) spool: Spool,
    pub(super) status: watch::Sender<ArchiveStatus>,
    /// The last listing, and the uploads since.
    pub(super) catalog: watch::Sender<Catalog>,
    /// Runs the archive's tasks, which compress and hash, on a thread that replication does not
    /// use.
    pub(super) runtime: Handle,
    pub(super) upload_now: Notify,
    uploading: Mutex<()>,
}

impl Archiver {
    /// Uploads until the process exits.
    pub fn start(
        settings: Settings,
        data_dir: &Path,
        status: watch::Sender<ArchiveStatus>,
    ) -> Result<Arc<Self>, Fatal> {
        let failed = |error| Fatal::new(Cause::Failed, format!("cannot start archiving: {error}"));
        let directory = data_dir.join("archive-spool");
        let spool = Spool::start(directory.clone(), settings.spool_bytes_max, status.clone())?;
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let archiver = Arc::new(Self {
            settings,
            directory,
            spool,
            status,
            catalog: watch::Sender::default(),
            runtime: runtime.handle().clone(),
            upload_now: Notify::new(),
            uploading: Mutex::default(),
        });
        let uploading = Box::pin(Arc::clone(&archiver).keep_uploading());
        let thread = std::thread::Builder::new().name("archive".to_owned());
        thread
            .spawn(move || runtime.block_on(uploading))
            .map_err(failed)?;
        Ok(archiver)
    }

    async fn keep_uploading(self: Arc<Self>) {
        while Task::Upload
            .report(&self.status, self.refresh().await)
            .is_none()
        {
            tokio::time::sleep(UPLOAD_EVERY).await;
        }
        let mut closing = Closing::IfDue;
        loop {
            let next = Instant::now() + UPLOAD_EVERY;
            Task::Upload.report(&self.status, self.upload(closing).await);
            let requested = timeout_at(next, self.upload_now.notified()).await;
            closing = requested.map_or(Closing::IfDue, |()| Closing::Always);
        }
    }

    /// Uploads in log order, so that the store never shows a gap that is about to close.
    async fn upload(&self, closing: Closing) -> Result<(), Fatal> {
        let _only_upload = self.uploading.lock().await;
        for closing in [Closing::Never, closing] {
            for file in self.spool.run(move |it| it.pending(closing)).await? {
                match file.seal() {
                    Ok(Some((segment, content))) => {
                        let name = segment.to_string();
                        self.report_if_slow(self.settings.store.put(&name, content))
                            .await?;
                        self.update(|it| it.segments.extend([segment]));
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
            &self.status,
            Err(Message::from(text).with_id("archive-slow")),
        );
        request.await
    }

    /// Lists the store, which another instance or an operator may have changed.
    pub(super) async fn refresh(&self) -> Result<(), Fatal> {
        let before = self.catalog.borrow().clone();
        let mut listed = self.settings.store.list().await?;
        self.update(|known| {
            // The listing may have missed concurrent uploads.
            listed
                .segments
                .extend(known.segments.difference(&before.segments));
            listed.bases.extend(known.bases.difference(&before.bases));
            *known = listed;
        });
        Ok(())
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Catalog)) {
        self.catalog.send_modify(change);
        let until = self.catalog.borrow().ranges().last().map(|it| it.until);
        self.status.send_modify(|it| it.stored_until = until);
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
