//! A small JSON file in the spool's directory, in which a task saves its state for the next
//! process. A failure to read or write the file causes only a warning. IO.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use etcd_syncer_net::service_files;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::store::Store;

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    /// The store and the stream to which the content applies.
    location: String,
    #[serde(flatten)]
    content: T,
}

pub(super) struct StateFile {
    path: PathBuf,
    location: String,
    /// Describes the effect of losing the file, for the warning.
    consequence: &'static str,
}

impl StateFile {
    pub(super) fn new(path: PathBuf, store: &Store, consequence: &'static str) -> Self {
        Self { path, location: format!("{} {}", store.location, store.stream), consequence }
    }

    /// Returns the file's content, or the default if the file is unreadable or describes another
    /// archive.
    pub(super) fn load<T: DeserializeOwned + Default>(&self) -> T {
        let stored =
            fs::read(&self.path).and_then(|text| Ok(serde_json::from_slice::<Stored<T>>(&text)?));
        match stored {
            Ok(stored) if stored.location == self.location => return stored.content,
            Err(error) if error.kind() != ErrorKind::NotFound => self.warn("read", &error),
            Ok(_) | Err(_) => {}
        }
        T::default()
    }

    pub(super) fn save<T: Serialize>(&self, content: &T) {
        let location = self.location.clone();
        let saved = serde_json::to_vec(&Stored { location, content })
            .map_err(io::Error::from)
            .and_then(|text| service_files::replace(&self.path, &text));
        if let Err(error) = saved {
            self.warn("write", &error);
        }
    }

    fn warn(&self, action: &str, error: &io::Error) {
        let path = self.path.display();
        tracing::warn!(%error, "cannot {action} {path}, so {}", self.consequence);
    }
}
