//! Lists, reads, writes and deletes the objects of one stream's archive. IO.

mod bucket;
mod credentials;
mod directory;
mod http;
mod location;
mod response;
mod silence;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _};
use xxhash_rust::xxh3::Xxh3;

use super::catalog::Catalog;
use super::note::Note;
use super::object::{Base, Content, Object, Segment, Tag, Timeline};
use super::read_error::{Obstacle, ReadError};
use bucket::{Clients, Operation};
use http::Patience;
use location::Kind;
pub use location::Location;
use silence::SilenceLimit;

/// S3 allows 10,000 parts.
const PART_BYTES: usize = 8 << 20;
/// The directory of bases and segments, in which version 0.3.0 tolerates no other names.
const OBJECTS: &str = "v1";
const NOTES: &str = "v2";
/// The bases and segments of watches, which that version could not read.
const WATCHED: &str = "v3";

#[derive(Clone)]
pub struct Store {
    backend: Backend,
    patience: Patience,
    silence: SilenceLimit,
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

/// A part of the archive: all notes, a timeline's bases, and its segments from an index on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tail {
    pub(super) timeline: Timeline,
    pub(super) after: RaftIndex,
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
                let directory = root.join(stream);
                let prefix = Path::from_absolute_path(&directory).map_err(invalid)?;
                let files = PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix);
                Ok(Self {
                    directory: Some(directory),
                    ..Self::of_objects(Arc::new(files), location, stream)
                })
            }
            Kind::Bucket(bucket) => {
                let prefix = format!("{}/{stream}", bucket.prefix.trim_end_matches('/'));
                let prefix = Path::from_url_path(prefix).map_err(invalid)?;
                let clients = Clients::new(bucket, prefix, &credentials::environment())?;
                Ok(Self::of(
                    Backend::Bucket(Arc::new(clients)),
                    location,
                    stream,
                ))
            }
        }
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
            directory: None,
            location: location.clone(),
            stream: stream.to_owned(),
        }
    }

    /// The same store, for transfers that are expensive to start again.
    pub(super) fn patient(&self) -> Self {
        Self {
            patience: Patience::Minutes,
            ..self.clone()
        }
    }

    /// The same store, for a failover, which has only one chance to read it.
    pub fn retrying(self) -> Self {
        Self {
            patience: Patience::Seconds,
            ..self
        }
    }

    /// The same store, whose listings and reads all fail once it has been silent for `limit`.
    pub(super) fn with_silence_limit(self, limit: Duration) -> Self {
        Self {
            silence: SilenceLimit::new(limit),
            ..self
        }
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

    pub async fn list(&self) -> Result<Catalog, Fatal> {
        let mut catalog = self.list_directory(OBJECTS, None).await?;
        catalog.extend(self.list_watches().await?);
        // A timeline's first note is stored before its base, so this order cannot miss the note.
        catalog.extend(self.list_directory(NOTES, None).await?);
        Ok(catalog)
    }

    pub(super) async fn list_tail(&self, tail: Tail) -> Result<Catalog, Fatal> {
        let mut catalog = self.list_segments(tail).await?;
        catalog.extend(self.list_bases(tail.timeline).await?);
        catalog.extend(self.list_notes().await?);
        Ok(catalog)
    }

    pub(super) async fn list_bases(&self, timeline: Timeline) -> Result<Catalog, Fatal> {
        let bases = format!("{}/{}", directory_of(timeline), Base::DIRECTORY);
        self.list_directory(&bases, None).await
    }

    /// Like `list_tail`, without the bases and the notes.
    pub(super) async fn list_segments(&self, tail: Tail) -> Result<Catalog, Fatal> {
        let log = format!("{}/{}", directory_of(tail.timeline), Segment::DIRECTORY);
        let offset = Path::from(format!("{log}/{:016}", tail.after.0));
        self.list_directory(&log, Some(&offset)).await
    }

    /// The segments of the same timeline whose names sort after this one's.
    pub(super) async fn list_after(&self, segment: &Object<Segment>) -> Result<Catalog, Fatal> {
        let log = format!("{}/{}", directory_of(segment.timeline), Segment::DIRECTORY);
        self.list_directory(&log, Some(&object_path(segment))).await
    }

    pub(super) async fn list_watches(&self) -> Result<Catalog, Fatal> {
        self.list_directory(WATCHED, None).await
    }

    pub(super) async fn list_notes(&self) -> Result<Catalog, Fatal> {
        self.list_directory(NOTES, None).await
    }

    async fn list_directory(&self, name: &str, offset: Option<&Path>) -> Result<Catalog, Fatal> {
        let prefix = &Path::from(name);
        let listing = self.request(Operation::List, |objects| async move {
            let mut listing = match offset {
                Some(offset) => objects.list_with_offset(Some(prefix), offset),
                None => objects.list(Some(prefix)),
            };
            let mut catalog = Catalog::default();
            while let Some(found) = self.silence.wait(listing.try_next()).await? {
                let tag = Tag::of(found.e_tag.as_deref(), found.size);
                match found.location.as_ref().split_once('/') {
                    Some((OBJECTS | WATCHED, name)) => catalog.add(name, found.size, tag),
                    // A later version may write other notes.
                    Some((NOTES, name)) => catalog.notes.extend(Note::parse(name)),
                    Some(_) | None => {}
                }
            }
            Ok(catalog)
        });
        listing
            .await
            .map_err(|error| self.failed("list the archive", &error))
    }

    /// The error for a listing without any base or segment.
    pub(super) fn not_found(&self) -> Fatal {
        let text = message![
            format!(
                "{} contains no archive of stream {}",
                self.location,
                self.stream.in_quotes()
            ),
            hint = "check --archive and --stream, and the status of the instance that writes the \
                    archive"
        ];
        Fatal::new(Cause::Failed, text).with_id("archive-not-found")
    }

    /// Passes an object to `receive` in parts. They may be used only after this has succeeded.
    pub(super) async fn get<C: Content>(
        &self,
        object: Object<C>,
        receive: &mut (dyn FnMut(&[u8]) -> Result<(), Fatal> + Send),
    ) -> Result<(), ReadError> {
        let failed = |error: io::Error| ReadError {
            obstacle: if error.kind() == io::ErrorKind::NotFound {
                Obstacle::Missing
            } else {
                Obstacle::Unavailable
            },
            error: self.failed(&format!("read {object}"), &error),
        };
        if object.bytes > C::BYTES_MAX {
            let why = format!(
                "its {} bytes are more than etcd-syncer writes",
                object.bytes
            );
            return Err(ReadError::damaged(&object, &why));
        }
        let path = &object_path(&object);
        let response = self.request(Operation::Other, |objects| async move {
            self.silence.wait(objects.get(path)).await
        });
        let mut parts = response.await.map_err(failed)?.into_stream();
        let mut hash = Box::new(Xxh3::new());
        while let Some(part) = self.silence.wait(parts.try_next()).await.map_err(failed)? {
            hash.update(&part);
            receive(&part)?;
        }
        if object.has_hash(hash.digest()) {
            Ok(())
        } else {
            Err(ReadError::damaged(
                &object,
                &"it does not match the checksum in its name",
            ))
        }
    }

    pub(super) async fn put_segment(
        &self,
        segment: &Object<Segment>,
        content: &Bytes,
    ) -> Result<Tag, Fatal> {
        self.put(&object_path(segment), content).await
    }

    pub(super) async fn put_note(&self, note: &Note) -> Result<(), Fatal> {
        self.put(&note_path(note), &Bytes::new()).await.map(drop)
    }

    async fn put(&self, path: &Path, content: &Bytes) -> Result<Tag, Fatal> {
        self.write(path, |objects| async move {
            let stored = objects.put(path, content.clone().into()).await?;
            Ok(Tag::of(stored.e_tag.as_deref(), content.len() as u64))
        })
        .await
    }

    pub(super) async fn put_base(&self, base: &Object<Base>, file: &File) -> Result<Tag, Fatal> {
        let path = &object_path(base);
        self.write(path, |objects| async move {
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
        send: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> Result<Tag, Fatal> {
        let writing = async {
            self.in_directory(path.as_ref(), directory::prepare).await?;
            let tag = self.request(Operation::Write, send).await?;
            self.in_directory(path.as_ref(), directory::protect).await?;
            io::Result::Ok(tag)
        };
        writing
            .await
            .map_err(|error| self.failed("write to the archive", &error))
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
        roots.flat_map(|root| [OBJECTS, NOTES, WATCHED].map(|name| root.join(name)))
    }

    /// Lists the archive, and tests that objects can be written, read and deleted.
    pub async fn check_access(&self) -> Result<Catalog, Fatal> {
        let catalog = self.list().await?;
        for name in [OBJECTS, NOTES, WATCHED] {
            let checked = self.in_directory(name, directory::check_is_writable).await;
            checked.map_err(|error| self.failed("write to the archive", &error))?;
            if self.directory.is_none() {
                let path = &Path::from(format!("{name}/access-check"));
                self.put(path, &Bytes::new()).await?;
                let reading = self.request(Operation::Other, |objects| async move {
                    Ok(objects.get(path).await.map(drop)?)
                });
                let read = reading.await;
                self.delete_paths(vec![path.clone()]).await?;
                read.map_err(|error| self.failed("read from the archive", &error))?;
            }
        }
        Ok(catalog)
    }

    /// Deletes the bases first, so that an interruption leaves no range with a part of its log.
    pub(super) async fn delete(&self, expired: &Catalog) -> Result<(), Fatal> {
        self.delete_paths(expired.bases.iter().map(object_path).collect())
            .await?;
        self.delete_paths(expired.segments.iter().map(object_path).collect())
            .await?;
        self.delete_paths(expired.notes.iter().map(note_path).collect())
            .await?;
        for name in [OBJECTS, WATCHED] {
            let removed = self
                .in_directory(name, directory::remove_partial_files)
                .await;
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
        deleting
            .await
            .map_err(|error| self.failed("delete from the archive", &error))
    }

    fn failed(&self, what: &str, error: &(dyn std::error::Error + 'static)) -> Fatal {
        let (secrets, parts) = match &self.backend {
            Backend::Objects(_) => (Vec::new(), "permissions and free space"),
            Backend::Bucket(clients) => (
                clients.secrets(),
                "endpoint, ca-file, bucket and credentials",
            ),
        };
        let why = response::explain(&response::root_cause(error), &secrets);
        let text = message![
            "cannot {what}: {why}",
            hint = format!("check the {parts} of {}", self.location)
        ];
        Fatal::new(Cause::Failed, text).with_id("archive-unavailable")
    }
}

fn format_of(timeline: Timeline) -> &'static str {
    if timeline.is_watch() {
        WATCHED
    } else {
        OBJECTS
    }
}

fn directory_of(timeline: Timeline) -> String {
    format!("{}/{timeline}", format_of(timeline))
}

fn object_path<C: Content>(object: &Object<C>) -> Path {
    format!("{}/{object}", format_of(object.timeline)).into()
}

fn note_path(note: &Note) -> Path {
    format!("{NOTES}/{note}").into()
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
