//! The objects of a simulated archive, and the keys with which its users open it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_syncer_archive::{KeyFile, Location, Store};
use etcd_syncer_harness::{NEW_KEY, OLD_KEY};
use object_store::ObjectStore;
use object_store::memory::InMemory;
use tempfile::NamedTempFile;

use super::store::FaultyStore;

pub(super) struct Bucket {
    pub(super) objects: Arc<InMemory>,
    /// Has every key. `None` without encryption.
    key_file: Option<NamedTempFile>,
}

impl Bucket {
    /// The runs with an odd seed are encrypted, and with `ETCD_SYNCER_TEST_ENCRYPTED` all runs.
    pub(super) fn for_seed(seed: u64) -> Self {
        let is_encrypted =
            seed % 2 == 1 || std::env::var_os("ETCD_SYNCER_TEST_ENCRYPTED").is_some();
        Self {
            objects: Arc::default(),
            key_file: is_encrypted.then(|| key_file(&[OLD_KEY, NEW_KEY])),
        }
    }

    pub(super) fn key_path(&self) -> Option<PathBuf> {
        self.key_file.as_ref().map(|file| file.path().to_owned())
    }

    /// For a command, whose requests never fail.
    pub(super) fn open(&self) -> Store {
        open(self.objects.clone(), self.key_path())
    }

    /// For an instance.
    pub(super) fn view(&self) -> Arc<FaultyStore> {
        FaultyStore::of(&self.objects, self.key_path())
    }
}

pub(super) fn key_file(keys: &[&str]) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, keys.concat()).unwrap();
    file
}

pub(super) fn open(objects: Arc<dyn ObjectStore>, key_path: Option<PathBuf>) -> Store {
    let store = Store::of_objects(objects, &Location::parse("/simulated").unwrap(), "default");
    let read = |path: &Path| Ok(std::fs::read_to_string(path).unwrap());
    match key_path {
        Some(path) => store.encrypted_by(KeyFile::open(path, read).unwrap()),
        None => store,
    }
}
