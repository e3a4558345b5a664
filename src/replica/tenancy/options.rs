//! The options of a stream that protect the other users of its standby. An instance stores them in
//! the standby, so that every command honours them, on any host.

use bytes::Bytes;
use etcd_syncer_model::pipeline::plan::auth::UserSelection;
use etcd_syncer_model::pipeline::plan::{CompactionPolicy, Write};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure};
use serde::{Deserialize, Serialize};

use crate::ReplicaOptions;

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
        stored.map_or(Ok(Self::default()), |stored| super::owners::decode(&key, &stored.value))
    }

    /// The users that a stream with a partial scope replicates. By default, a new stream keeps
    /// them within its keys, and an existing one continues as before. A site is no tenant: it
    /// replaces the other site, and needs all users for that.
    pub fn selection(self, options: &ReplicaOptions, is_new: bool) -> UserSelection {
        let is_tenant = options.site.is_none() && !options.scope.is_shared();
        match options.users {
            Some(configured) => configured,
            None if is_new && is_tenant => UserSelection::Scope,
            None => self.users,
        }
    }

    pub fn encode(self) -> Bytes {
        serde_json::json!(self).to_string().into()
    }

    pub(crate) fn to_write(self, stream: &str) -> Write {
        Write::put(reserved::options_key(stream), self.encode())
    }
}
