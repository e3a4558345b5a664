//! Tests what the credentials and the rules of a store permit. IO.

use bytes::Bytes;
use etcd_syncer_base::exit::Fatal;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;

use super::credentials::CredentialsSource;
use super::service::{Operation, Service};
use super::{NOTES, OBJECTS, Store, WATCHED};
use crate::catalog::Catalog;

#[derive(Debug)]
pub struct Access {
    pub catalog: Catalog,
    /// Why a new object cannot be deleted, as in a locked or append-only bucket.
    pub refused_deletion: Option<Fatal>,
}

impl Store {
    /// Lists the ends of the archive's timelines, and fails unless objects can be written and read.
    pub async fn check_access(&self) -> Result<Access, Fatal> {
        let catalog = self.list_ends().await?;
        let mut refused_deletion = None;
        // An empty object that cannot be deleted is ignored, by every version only among the notes.
        for name in [NOTES, OBJECTS, WATCHED] {
            // A locked bucket would refuse to replace the object of an earlier check.
            let object = format!("access-check-{:016x}", fastrand::u64(..));
            refused_deletion = match &self.directory {
                Some(root) => {
                    let store = self.in_existing_ancestor(&root.join(name))?;
                    store.try_object(&object.into()).await?
                }
                None => self.try_object(&format!("{name}/{object}").into()).await?,
            };
            if refused_deletion.is_some() {
                break;
            }
        }
        Ok(Access { catalog, refused_deletion })
    }

    /// Writes, reads and deletes an empty object, as an instance would. Returns the error of a
    /// refused deletion.
    async fn try_object(&self, path: &Path) -> Result<Option<Fatal>, Fatal> {
        self.put(path, &Bytes::new()).await?;
        let reading = self.request(Operation::Other, |objects| async move {
            Ok(objects.get(path).await.map(drop)?)
        });
        let read = reading.await;
        let refused_deletion = self.delete_paths(vec![path.clone()]).await.err();
        read.map_err(|error| self.failed("read from the archive", &error))?;
        Ok(refused_deletion)
    }

    /// A store in `directory`, or else in its nearest ancestor that exists. A check must create no
    /// directory, because the service may run as another user than the command.
    fn in_existing_ancestor(&self, directory: &std::path::Path) -> Result<Self, Fatal> {
        let existing = directory.ancestors().find(|path| path.exists());
        let existing = existing.unwrap_or(directory).to_owned();
        Self::of_directory(existing, &self.location, &self.stream)
            .map_err(|error| self.failed("write to the archive", &error))
    }

    /// `None` for a directory.
    pub fn credentials_source(&self) -> Option<CredentialsSource> {
        self.service().map(Service::credentials_source)
    }
}
