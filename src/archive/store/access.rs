//! Tests what the credentials and the rules of a store permit. IO.

use bytes::Bytes;
use etcd_syncer_base::exit::Fatal;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;

use super::credentials::CredentialsSource;
use super::service::Operation;
use super::{Backend, NOTES, OBJECTS, Store, WATCHED, directory};
use crate::catalog::Catalog;

#[derive(Debug)]
pub struct Access {
    pub catalog: Catalog,
    /// Why a new object cannot be deleted, as in a locked or append-only bucket.
    pub refused_deletion: Option<Fatal>,
}

impl Store {
    /// Lists the archive, and fails unless objects can be written and read.
    pub async fn check_access(&self) -> Result<Access, Fatal> {
        let catalog = self.list().await?;
        let mut refused_deletion = None;
        // An empty object that cannot be deleted is ignored, by every version only among the notes.
        for name in [NOTES, OBJECTS, WATCHED] {
            let checked = self.in_directory(name, directory::check_is_writable).await;
            checked.map_err(|error| self.failed("write to the archive", &error))?;
            if self.directory.is_some() || refused_deletion.is_some() {
                continue;
            }
            // A locked bucket would refuse to replace the object of an earlier check.
            let path = &Path::from(format!("{name}/access-check-{:016x}", fastrand::u64(..)));
            self.put(path, &Bytes::new()).await?;
            let reading = self.request(Operation::Other, |objects| async move {
                Ok(objects.get(path).await.map(drop)?)
            });
            let read = reading.await;
            refused_deletion = self.delete_paths(vec![path.clone()]).await.err();
            read.map_err(|error| self.failed("read from the archive", &error))?;
        }
        Ok(Access {
            catalog,
            refused_deletion,
        })
    }

    /// `None` for a directory.
    #[must_use]
    pub fn credentials_source(&self) -> Option<CredentialsSource> {
        match &self.backend {
            Backend::Objects(_) => None,
            Backend::Bucket(clients) => Some(clients.service.credentials_source()),
        }
    }
}
