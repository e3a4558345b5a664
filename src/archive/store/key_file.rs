//! The file with an archive's keys, and its last valid content. IO.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_syncer_base::text::Message;
use itertools::Itertools as _;
use tokio::sync::watch;

use crate::encryption::Keys;

/// Reads a text file. Its errors quote neither the content nor the path.
type ReadText = fn(&Path) -> Result<String, Message>;

/// Clones share the keys.
#[derive(Clone)]
pub struct KeyFile {
    pub path: PathBuf,
    /// `None` for a pipe, which can be read only once.
    read_again: Option<ReadText>,
    keys: Arc<watch::Sender<Keys>>,
}

impl KeyFile {
    pub fn open(path: PathBuf, read: ReadText) -> Result<Self, Message> {
        let keys = Keys::parse(&read(&path)?)?;
        Ok(Self {
            read_again: path.is_file().then_some(read),
            keys: Arc::new(watch::Sender::new(keys)),
            path,
        })
    }

    pub(crate) fn keys(&self) -> Keys {
        self.keys.borrow().clone()
    }

    /// Keeps the earlier keys if the file has become unusable.
    pub(crate) fn reload(&self) -> Result<(), Message> {
        let Some(read) = self.read_again else {
            return Ok(());
        };
        let keys = Keys::parse(&read(&self.path)?)?;
        let ids = keys.ids();
        if self.keys.send_replace(keys).ids() != ids {
            let keys = ids.iter().join(",");
            tracing::info!(event = "archive-keys-reloaded", keys, "reloaded the archive's keys");
        }
        Ok(())
    }
}

impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}
