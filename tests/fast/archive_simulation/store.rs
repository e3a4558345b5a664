//! One instance's view of an in-memory store, which can be full or unavailable.

use std::sync::{Arc, Mutex};

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Down,
    Full,
    Up,
}

#[derive(Debug)]
pub(super) struct FaultyStore {
    objects: Arc<InMemory>,
    pub(super) health: Mutex<Health>,
    /// The names that were deleted through this view.
    pub(super) deleted: Arc<Mutex<Vec<String>>>,
}

impl FaultyStore {
    pub(super) fn of(objects: &Arc<InMemory>) -> Arc<Self> {
        Arc::new(Self {
            objects: Arc::clone(objects),
            health: Mutex::new(Health::Up),
            deleted: Arc::default(),
        })
    }

    fn require(&self, needed: Health) -> Result<()> {
        let health = *self.health.lock().unwrap();
        match health >= needed {
            true => Ok(()),
            false => Err(Error::Generic {
                store: "simulated",
                source: format!("{health:?}").into(),
            }),
        }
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
        self.objects.put_opts(path, content, options).await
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
        self.require(Health::Full)?;
        self.objects.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        if let Err(error) = self.require(Health::Full) {
            return stream::iter([Err(error)]).boxed();
        }
        let deleted = Arc::clone(&self.deleted);
        let results = self.objects.delete_stream(paths);
        results
            .inspect_ok(move |path| deleted.lock().unwrap().push(path.to_string()))
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match self.require(Health::Full) {
            Ok(()) => self.objects.list(prefix),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        panic!("the archive lists no directories")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        panic!("the archive copies no objects")
    }
}
