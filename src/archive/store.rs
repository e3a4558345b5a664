//! Lists, reads, writes and deletes the objects of one stream's archive. IO.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _};
use xxhash_rust::xxh3::Xxh3;

use super::catalog::Catalog;
use super::credentials;
use super::location::{Kind, Location};
use super::object::{Base, Content, Object};
use crate::exit::{Cause, Fatal};
use crate::text::{Escape as _, printable};

/// S3 allows 10,000 parts.
const PART_BYTES: usize = 8 << 20;
/// No writer still works on a partial file of this age.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// `None` for a bucket.
    directory: Option<PathBuf>,
    pub location: Location,
    stream: String,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Display::fmt(&self.location, f)
    }
}

impl Store {
    /// Reads the credentials, but neither connects nor creates anything.
    pub fn open(location: &Location, stream: &str) -> Result<Self, String> {
        let invalid = |error| format!("invalid path: {error}");
        let (objects, directory): (Arc<dyn ObjectStore>, _) = match &location.kind {
            Kind::Directory(root) => {
                let directory = root.join(stream).join("v1");
                let prefix = Path::from_absolute_path(&directory).map_err(invalid)?;
                let files = LocalFileSystem::new().with_fsync(true);
                (Arc::new(PrefixStore::new(files, prefix)), Some(directory))
            }
            Kind::Bucket(bucket) => {
                let prefix = format!("{}/{stream}/v1", bucket.prefix.trim_end_matches('/'));
                let prefix = Path::from_url_path(prefix).map_err(invalid)?;
                let client = credentials::client(bucket, &credentials::environment())?;
                (Arc::new(PrefixStore::new(client, prefix)), None)
            }
        };
        Ok(Self {
            objects,
            directory,
            location: location.clone(),
            stream: stream.to_owned(),
        })
    }

    pub async fn list(&self) -> Result<Catalog, Fatal> {
        let (mut listing, mut catalog) = (self.objects.list(None), Catalog::default());
        while let Some(found) = listing.next().await {
            let found = found.map_err(|error| self.failed("list the archive", &error))?;
            catalog.add(found.location.as_ref(), found.size);
        }
        Ok(catalog)
    }

    /// The error for a listing without any base or segment.
    pub(super) fn not_found(&self) -> Fatal {
        let text = format!(
            "{} contains no archive of stream {}; hint: check --archive and --stream, and the \
             status of the instance that writes the archive",
            self.location,
            self.stream.in_quotes()
        );
        Fatal::new(Cause::Failed, text).with_id("archive-not-found")
    }

    pub(super) async fn has(&self, base: &Object<Base>) -> Result<bool, Fatal> {
        match self.objects.head(&base.to_string().into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed(&format!("read {base}"), &error)),
        }
    }

    /// Copies an object to `out`. Its content may be used only after this has succeeded.
    pub(super) async fn get<C: Content>(
        &self,
        object: Object<C>,
        out: &mut (dyn Write + Send),
    ) -> Result<(), Fatal> {
        let (name, mut hash) = (object.to_string(), Box::new(Xxh3::new()));
        let copying = async {
            let mut parts = self.objects.get(&name.as_str().into()).await?.into_stream();
            while let Some(part) = parts.try_next().await? {
                hash.update(&part);
                out.write_all(&part)?;
            }
            io::Result::Ok(())
        };
        copying
            .await
            .map_err(|error| self.failed(&format!("read {name}"), &error))?;
        match object.has_hash(hash.digest()) {
            true => Ok(()),
            false => Err(damaged(
                &name,
                &"it does not match the checksum in its name",
            )),
        }
    }

    pub(super) async fn put(&self, name: &str, content: Bytes) -> Result<(), Fatal> {
        let writing = async {
            Ok(self
                .objects
                .put(&name.into(), content.into())
                .await
                .map(drop)?)
        };
        self.privately(name, writing).await
    }

    pub(super) async fn put_base(&self, base: &Object<Base>, file: &File) -> Result<(), Fatal> {
        let name = base.to_string();
        let writing = async {
            let mut upload = self.objects.put_multipart(&name.as_str().into()).await?;
            let written = put_parts(&mut *upload, file, base.bytes).await;
            if written.is_err()
                && let Err(error) = upload.abort().await
            {
                tracing::warn!("{}", self.failed("remove an unfinished upload", &error));
            }
            written
        };
        self.privately(&name, writing).await
    }

    /// object_store creates files by the umask, so the directory protects them from the start.
    async fn privately(
        &self,
        name: &str,
        writing: impl Future<Output = io::Result<()>>,
    ) -> Result<(), Fatal> {
        let written = async {
            let Some(directory) = self.directory.clone() else {
                return writing.await;
            };
            let file = directory.join(name);
            let create = move || {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(directory)
            };
            tokio::task::spawn_blocking(create).await??;
            writing.await?;
            tokio::fs::set_permissions(file, Permissions::from_mode(0o600)).await
        };
        written
            .await
            .map_err(|error| self.failed("write to the archive", &error))
    }

    /// Writes and deletes an empty object, and lists the archive.
    pub async fn check_access(&self) -> Result<Catalog, Fatal> {
        const NAME: &str = "access-check";
        self.put(NAME, Bytes::new()).await?;
        self.delete_names(vec![NAME.to_owned()]).await?;
        self.list().await
    }

    /// Deletes the bases first, so that an interruption leaves no range with a part of its log.
    pub(super) async fn delete(&self, expired: &Catalog) -> Result<(), Fatal> {
        self.delete_names(expired.bases.iter().map(ToString::to_string).collect())
            .await?;
        self.delete_names(expired.segments.iter().map(ToString::to_string).collect())
            .await?;
        let Some(directory) = self.directory.clone() else {
            return Ok(());
        };
        let removed = tokio::task::spawn_blocking(move || remove_partial_files(&directory)).await;
        let removed = removed.map_err(|_| Fatal::panicked())?;
        removed.map_err(|error| self.failed("delete from the archive", &error))
    }

    fn failed(&self, what: &str, error: &(dyn std::error::Error + 'static)) -> Fatal {
        let root = std::iter::successors(Some(error), |it| it.source()).last();
        let why = without_response_body(&root.unwrap_or(error).to_string());
        let parts = match self.directory {
            Some(_) => "permissions and free space",
            None => "endpoint, ca-file, bucket and credentials",
        };
        let text = format!(
            "cannot {what}: {why}; hint: check the {parts} of {}",
            self.location
        );
        Fatal::new(Cause::Failed, text).with_id("archive-unavailable")
    }

    async fn delete_names(&self, names: Vec<String>) -> Result<(), Fatal> {
        let paths = stream::iter(names).map(|name| Ok(Path::from(name))).boxed();
        let mut results = self.objects.delete_stream(paths);
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed("delete from the archive", &error)),
            }
        }
        Ok(())
    }
}

async fn put_parts(upload: &mut dyn MultipartUpload, file: &File, bytes: u64) -> io::Result<()> {
    for offset in (0..bytes).step_by(PART_BYTES) {
        let left = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
        let mut part = vec![0; left.min(PART_BYTES)];
        file.read_exact_at(&mut part, offset)?;
        upload.put_part(part.into()).await?;
    }
    Ok(upload.complete().await.map(drop)?)
}

/// A killed writer leaves a file `NAME#NUMBER`, which object_store does not list.
fn remove_partial_files(directory: &std::path::Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_partial_files(&entry.path())?;
        } else if entry.file_name().to_string_lossy().contains(".lz4#")
            // A file that is being written may have been renamed by now.
            && let Ok(modified) = entry.metadata().and_then(|it| it.modified())
            && modified.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The body of an S3 error can repeat the request, with its access key and session token.
pub(super) fn without_response_body(error: &str) -> String {
    let (head, body) = error.split_once('<').unwrap_or((error, ""));
    let code = body
        .split_once("<Code>")
        .and_then(|it| it.1.split('<').next());
    printable(format!("{head}{}", code.unwrap_or_default()).trim_end())
}

pub(super) fn damaged(name: &dyn Display, why: &dyn Display) -> Fatal {
    let text = format!(
        "the archive's object {name} is damaged or foreign: {why}; hint: replace it with an intact \
         copy, or move it out of the archive to use the states that do not need it"
    );
    Fatal::new(Cause::Failed, text).with_id("archive-object-damaged")
}
