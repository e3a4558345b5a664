//! The options of a stream that protect the other users of its standby. An instance stores them in
//! the standby, so that every command honours them, on any host.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::client::{Cluster, Failure};
use crate::pipeline::plan::auth::UserSelection;
use crate::pipeline::plan::{CompactionPolicy, Write};
use crate::pipeline::reserved;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredOptions {
    pub users: UserSelection,
    pub compaction: CompactionPolicy,
}

impl StoredOptions {
    pub async fn read(cluster: &Cluster, stream: &str) -> Result<Self, Failure> {
        let key = reserved::options_key(stream);
        let stored = cluster.read(&key).await?;
        stored.map_or(Ok(Self::default()), |stored| {
            super::owners::decode(&key, &stored.value)
        })
    }

    #[must_use]
    pub fn encode(self) -> Bytes {
        serde_json::json!(self).to_string().into()
    }

    pub(in crate::replica) fn to_write(self, stream: &str) -> Write {
        Write::put(reserved::options_key(stream), self.encode())
    }
}
