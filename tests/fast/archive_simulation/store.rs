//! One instance's view of an in-memory store, which can be full, unavailable or locked, and can
//! have cold objects.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::time::sleep;

const START_OF_LOG: &str = "/0000000000000000-0000000000000000-0";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Down,
    /// The credentials have lost the permission to write.
    ReadOnly,
    Full,
    Up,
}

#[derive(Debug)]
pub(super) struct FaultyStore {
    objects: Arc<InMemory>,
    /// The key file of the instance's next start.
    pub(super) key_path: Mutex<Option<PathBuf>>,
    /// Uploads of segments succeed, but report a failure.
    pub(super) loses_responses: AtomicBool,
    pub(super) health: Mutex<Health>,
    /// No object can be deleted.
    pub(super) is_locked: AtomicBool,
    /// Objects whose names contain this text cannot be read.
    pub(super) cold: Mutex<Option<String>>,
    /// How long a listing of all segments takes.
    pub(super) listing_time: Mutex<Duration>,
    /// A download of this object gets no response.
    pub(super) hangs_at: Mutex<Option<String>>,
    pub(super) requests: AtomicUsize,
    /// How many names the listings have delivered.
    pub(super) listed_names: Arc<AtomicUsize>,
    /// The names that were downloaded completely through this view.
    pub(super) downloaded: Mutex<Vec<String>>,
    /// The names that were deleted through this view.
    pub(super) deleted: Arc<Mutex<Vec<String>>>,
}

impl FaultyStore {
    pub(super) fn of(objects: &Arc<InMemory>, key_path: Option<PathBuf>) -> Arc<Self> {
        Arc::new(Self {
            objects: Arc::clone(objects),
            key_path: Mutex::new(key_path),
            loses_responses: AtomicBool::new(false),
            health: Mutex::new(Health::Up),
            is_locked: AtomicBool::new(false),
            cold: Mutex::default(),
            listing_time: Mutex::default(),
            hangs_at: Mutex::default(),
            requests: AtomicUsize::default(),
            listed_names: Arc::default(),
            downloaded: Mutex::default(),
            deleted: Arc::default(),
        })
    }

    fn count_names(
        &self,
        listing: BoxStream<'static, Result<ObjectMeta>>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        if let Err(error) = self.require(Health::ReadOnly) {
            return stream::iter([Err(error)]).boxed();
        }
        let names = Arc::clone(&self.listed_names);
        let count = move |_: &_| {
            names.fetch_add(1, Ordering::Relaxed);
        };
        listing.inspect(count).boxed()
    }

    fn require(&self, needed: Health) -> Result<()> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let health = *self.health.lock().unwrap();
        match health {
            _ if health >= needed => Ok(()),
            Health::ReadOnly => Err(refusal("AccessDenied")),
            Health::Full => Err(refusal("QuotaExceeded")),
            Health::Down | Health::Up => Err(no_response()),
        }
    }
}

fn no_response() -> Error {
    Error::Generic { store: "simulated", source: "connection reset".into() }
}

fn refusal(code: &str) -> Error {
    Error::Generic {
        store: "simulated",
        source: format!("status code: 403 <Error><Code>{code}</Code></Error>").into(),
    }
}

impl std::fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FaultyStore")
    }
}

#[async_trait::async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        path: &Path,
        content: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.require(Health::Up)?;
        let stored = self.objects.put_opts(path, content, options).await;
        if self.loses_responses.load(Ordering::Relaxed) {
            return Err(no_response());
        }
        stored
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.require(Health::Up)?;
        self.objects.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.require(Health::ReadOnly)?;
        let cold = self.cold.lock().unwrap().clone();
        if cold.is_some_and(|name| path.as_ref().contains(&name)) {
            return Err(refusal("InvalidObjectState"));
        }
        if options.range.is_none() {
            if self.hangs_at.lock().unwrap().as_deref() == Some(path.as_ref()) {
                return std::future::pending().await;
            }
            self.downloaded.lock().unwrap().push(path.to_string());
        }
        self.objects.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        if let Err(error) = self.require(Health::ReadOnly) {
            return stream::iter([Err(error)]).boxed();
        }
        if self.is_locked.load(Ordering::Relaxed) {
            return paths.map(|_| Err(refusal("AccessDenied"))).boxed();
        }
        let deleted = Arc::clone(&self.deleted);
        let results = self.objects.delete_stream(paths);
        results.inspect_ok(move |path| deleted.lock().unwrap().push(path.to_string())).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.count_names(self.objects.list(prefix))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let listing = self.count_names(self.objects.list_with_offset(prefix, offset));
        let time = *self.listing_time.lock().unwrap();
        if time.is_zero() || !offset.as_ref().ends_with(START_OF_LOG) {
            return listing;
        }
        let end = stream::once(sleep(time)).filter_map(async |()| None);
        listing.chain(end).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.require(Health::ReadOnly)?;
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        panic!("the archive copies no objects")
    }
}
