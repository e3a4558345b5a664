//! Lists, reads, writes and deletes the objects of one stream's archive. IO.

mod access;
mod azure;
mod bucket;
mod credentials;
mod directory;
mod download;
mod http;
mod key_checks;
mod key_file;
mod list_log;
mod listing;
mod location;
mod response;
mod s3;
mod s3_credentials;
mod service;
mod silence;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_net::service_files::READ_ONLY_HINT;
use futures_util::{StreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _};
use tokio::sync::watch;

use super::catalog::Catalog;
use super::note::Note;
use super::object::{Base, Content, Object, Segment, Tag, Timeline};
pub use access::Access;
use bucket::Clients;
pub use credentials::CredentialsSource;
use http::Patience;
pub use key_checks::KEY_MISSING;
use key_checks::{Agreement, Encryption};
pub use key_file::KeyFile;
pub(crate) use listing::Listing;
use location::Kind;
pub use location::Location;
use service::{Operation, Service};
use silence::SilenceLimit;

/// S3 allows 10,000 parts, and Azure 50,000.
const PART_BYTES: usize = 8 << 20;
/// The directory of bases and segments, in which version 0.3.0 tolerates no other names.
const OBJECTS: &str = "v1";
const NOTES: &str = "v2";
/// The subdirectory for the notes of an encrypted archive, where version 0.4.0 deletes none.
const OF_ENCRYPTED: &str = "encrypted/";
/// The bases and segments of watches, which that version could not read.
const WATCHED: &str = "v3";
/// The long-term bases. No version before 0.5.0 lists this directory, so none deletes them.
const LONG_TERM: &str = "v4";

#[derive(Clone)]
pub struct Store {
    backend: Backend,
    patience: Patience,
    silence: SilenceLimit,
    encryption: Encryption,
    agreement: Arc<watch::Sender<Agreement>>,
    /// Set when an upload is refused for lack of space.
    was_full: Arc<AtomicBool>,
    /// `None` for a bucket.
    directory: Option<PathBuf>,
    pub location: Location,
    pub(super) stream: String,
}

#[derive(Clone)]
enum Backend {
    Objects(Arc<dyn ObjectStore>),
    Bucket(Arc<Clients>),
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Display::fmt(&self.location, f)
    }
}

impl Store {
    /// Reads the credentials, but neither connects nor creates anything.
    pub fn open(location: &Location, stream: &str) -> Result<Self, Message> {
        let invalid = |error| format!("invalid path: {error}");
        match &location.kind {
            Kind::Directory(root) => {
                Ok(Self::of_directory(root.join(stream), location, stream).map_err(invalid)?)
            }
            Kind::Bucket(bucket) => {
                let prefix = format!("{}/{stream}", bucket.prefix.trim_end_matches('/'));
                let prefix = Path::from_url_path(prefix).map_err(invalid)?;
                let clients = Clients::new(bucket, prefix, &credentials::environment())?;
                Ok(Self::of(Backend::Bucket(Arc::new(clients)), location, stream))
            }
        }
    }

    fn of_directory(
        directory: PathBuf,
        location: &Location,
        stream: &str,
    ) -> Result<Self, object_store::path::Error> {
        let prefix = Path::from_absolute_path(&directory)?;
        let files = PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix);
        Ok(Self {
            directory: Some(directory),
            ..Self::of_objects(Arc::new(files), location, stream)
        })
    }

    /// `objects` contains only the stream's archive. The other arguments are for messages.
    pub fn of_objects(objects: Arc<dyn ObjectStore>, location: &Location, stream: &str) -> Self {
        Self::of(Backend::Objects(objects), location, stream)
    }

    fn of(backend: Backend, location: &Location, stream: &str) -> Self {
        Self {
            backend,
            patience: Patience::Brief,
            silence: SilenceLimit::default(),
            encryption: Encryption::Off,
            agreement: Arc::default(),
            was_full: Arc::default(),
            directory: None,
            location: location.clone(),
            stream: stream.to_owned(),
        }
    }

    /// The same store, for transfers that are expensive to start again.
    pub(super) fn patient(&self) -> Self {
        Self { patience: Patience::Minutes, ..self.clone() }
    }

    /// The same store, for a failover, which has only one chance to read it.
    pub fn retrying(self) -> Self {
        Self { patience: Patience::Seconds, ..self }
    }

    /// The same store, whose listings and reads all fail once it has been silent for `limit`.
    #[must_use]
    pub fn with_silence_limit(self, limit: Duration) -> Self {
        Self { silence: SilenceLimit::new(limit), ..self }
    }

    async fn request<T, F: Future<Output = io::Result<T>>>(
        &self,
        operation: Operation,
        send: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> io::Result<T> {
        match &self.backend {
            Backend::Objects(objects) => send(Arc::clone(objects)).await,
            Backend::Bucket(clients) => clients.request(operation, self.patience, send).await,
        }
    }

    pub(super) async fn put_segment(
        &self,
        segment: &Object<Segment>,
        content: &Bytes,
    ) -> Result<Tag, Fatal> {
        self.check_may_write().await?;
        self.put(&object_path(segment), content).await
    }

    pub(super) async fn put_note(&self, note: &Note, content: Bytes) -> Result<(), Fatal> {
        self.check_may_write().await?;
        self.put(&self.note_path(note), &content).await.map(drop)
    }

    pub(super) fn note_path(&self, note: &Note) -> Path {
        let directory = if self.is_encrypted() { OF_ENCRYPTED } else { "" };
        format!("{NOTES}/{directory}{note}").into()
    }

    async fn put(&self, path: &Path, content: &Bytes) -> Result<Tag, Fatal> {
        self.write(path, content.len() as u64, |objects| async move {
            let stored = objects.put(path, content.clone().into()).await?;
            Ok(Tag::of(stored.e_tag.as_deref(), content.len() as u64))
        })
        .await
    }

    pub(super) async fn put_base(&self, base: &Object<Base>, file: &File) -> Result<Tag, Fatal> {
        self.check_may_write().await?;
        let path = &object_path(base);
        self.write(path, base.bytes, |objects| async move {
            let mut upload = objects.put_multipart(path).await?;
            let written = put_parts(&mut *upload, file, base.bytes).await;
            if written.is_err()
                && let Err(error) = upload.abort().await
            {
                tracing::warn!("{}", self.failed("remove an unfinished upload", &error));
            }
            written
        })
        .await
    }

    async fn write<F: Future<Output = io::Result<Tag>>>(
        &self,
        path: &Path,
        bytes: u64,
        send: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> Result<Tag, Fatal> {
        let writing = async {
            self.in_directory(path.as_ref(), directory::prepare).await?;
            let tag = match self.request(Operation::Write, send).await {
                Err(error) if response::is_rejection(&error) => {
                    self.tag_if_stored(path, bytes).await.ok_or(error)?
                }
                sent => sent?,
            };
            self.in_directory(path.as_ref(), directory::protect).await?;
            io::Result::Ok(tag)
        };
        writing.await.map_err(|error| {
            self.was_full.fetch_or(response::is_full(&error), Ordering::Relaxed);
            self.failed("write to the archive", &error)
        })
    }

    /// True if an upload has been refused for lack of space since the previous call.
    pub(super) fn take_was_full(&self) -> bool {
        self.was_full.swap(false, Ordering::Relaxed)
    }

    /// A locked bucket refuses to repeat an upload whose response was lost. The name has a checksum
    /// of the content, so an object of that name is the same object.
    async fn tag_if_stored(&self, path: &Path, bytes: u64) -> Option<Tag> {
        let stored =
            self.request(Operation::Other, |objects| async move { Ok(objects.head(path).await?) });
        let stored = stored.await.ok().filter(|stored| stored.size == bytes)?;
        Some(Tag::of(stored.e_tag.as_deref(), bytes))
    }

    /// Does nothing for a bucket.
    async fn in_directory(
        &self,
        name: &str,
        action: fn(&std::path::Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(path) = self.directory.as_ref().map(|root| root.join(name)) else {
            return Ok(());
        };
        tokio::task::spawn_blocking(move || action(&path)).await?
    }

    /// The local directories in which an instance creates objects. A bucket has none.
    pub fn directories(&self) -> impl Iterator<Item = PathBuf> {
        let roots = self.directory.iter();
        roots.flat_map(|root| [OBJECTS, NOTES, WATCHED, LONG_TERM].map(|name| root.join(name)))
    }

    /// Deletes the bases of `expired`, including the long-term ones.
    pub(super) async fn delete_bases(&self, expired: &Catalog) -> Result<(), Fatal> {
        let bases = expired.bases.iter().chain(&expired.long_term);
        self.delete_paths(bases.map(object_path).collect()).await
    }

    pub(super) async fn delete_log_and_notes(&self, expired: &Catalog) -> Result<(), Fatal> {
        let mut paths = Vec::new();
        for run in &expired.segments {
            paths.extend(self.list_run(run).await?.iter().map(object_path));
            if run.is_folded() {
                self.delete_paths(std::mem::take(&mut paths)).await?;
            }
        }
        self.delete_paths(paths).await?;
        let notes = expired.notes.iter().map(|note| self.note_path(note));
        self.delete_paths(notes.collect()).await
    }

    pub(super) async fn remove_partial_files(&self) -> Result<(), Fatal> {
        for name in [OBJECTS, WATCHED, LONG_TERM] {
            let removed = self.in_directory(name, directory::remove_partial_files).await;
            removed.map_err(|error| self.failed("delete from the archive", &error))?;
        }
        Ok(())
    }

    async fn delete_paths(&self, paths: Vec<Path>) -> Result<(), Fatal> {
        let deleting = self.request(Operation::Other, |objects| {
            let mut results = objects.delete_stream(stream::iter(paths.clone()).map(Ok).boxed());
            async move {
                while let Some(result) = results.next().await {
                    match result {
                        Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                Ok(())
            }
        });
        deleting.await.map_err(|error| self.failed("delete from the archive", &error))
    }

    /// `None` for a directory.
    fn service(&self) -> Option<&dyn Service> {
        match &self.backend {
            Backend::Objects(_) => None,
            Backend::Bucket(clients) => Some(&*clients.service),
        }
    }

    fn failed(&self, what: &str, error: &(dyn std::error::Error + 'static)) -> Fatal {
        let (secrets, parts) = match self.service() {
            None => (Vec::new(), "permissions and free space"),
            Some(service) => (service.secrets(), "endpoint, ca-file, bucket and credentials"),
        };
        let why = response::explain(&response::root_cause(error), &secrets);
        let expired =
            self.service().and_then(Service::expiry).filter(|time| *time < Timestamp::now());
        let remedy = if let Some(time) = expired {
            format!("renew the credentials of {}, which expired at {time}", self.location)
        } else if response::is_read_only(error) {
            format!("{} is read-only: {READ_ONLY_HINT}", self.location)
        } else {
            format!("check the {parts} of {}", self.location)
        };
        fatal![Cause::Failed, "cannot {what}: {why}", hint = remedy].with_id("archive-unavailable")
    }
}

fn format_of(timeline: Timeline) -> &'static str {
    if timeline.is_watch() { WATCHED } else { OBJECTS }
}

fn directory_of(timeline: Timeline) -> String {
    format!("{}/{timeline}", format_of(timeline))
}

fn object_path<C: Content>(object: &Object<C>) -> Path {
    let format = if object.is_long_term { LONG_TERM } else { format_of(object.timeline) };
    format!("{format}/{object}").into()
}

async fn put_parts(upload: &mut dyn MultipartUpload, file: &File, bytes: u64) -> io::Result<Tag> {
    for offset in (0..bytes).step_by(PART_BYTES) {
        let left = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
        let mut part = vec![0; left.min(PART_BYTES)];
        file.read_exact_at(&mut part, offset)?;
        upload.put_part(part.into()).await?;
    }
    Ok(Tag::of(upload.complete().await?.e_tag.as_deref(), bytes))
}
