//! Finds out whether a primary that still serves other keys has changed those of one stream.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure, over};

/// The keys in a stream's scope, at the last revision that the standby has.
#[derive(Debug)]
pub struct MovedKeys {
    revision: Revision,
    parts: Vec<Part>,
    /// The leases of stopped clients expire in both clusters, so these keys may vanish.
    leased: BTreeSet<Bytes>,
}

#[derive(Debug)]
struct Part {
    range: BoundedRange,
    keys: usize,
    keys_without_lease: usize,
}

impl MovedKeys {
    pub fn of(state: &PrimaryState, scope: &Scope, revision: Revision) -> Self {
        let landmarks = Landmarks::of(state.keys().map(|(key, _)| key));
        let mut moved = Self { revision, parts: Vec::new(), leased: BTreeSet::new() };
        for range in scope.parts().flat_map(|(part, _)| landmarks.split(part)) {
            let mut keys = 0;
            let mut keys_without_lease = 0;
            for (key, meta) in state.keys_in(&range) {
                keys += 1;
                if meta.lease == LeaseId(0) {
                    keys_without_lease += 1;
                } else {
                    moved.leased.insert(Bytes::copy_from_slice(key));
                }
            }
            moved.parts.push(Part { range, keys, keys_without_lease });
        }
        moved
    }

    /// Describes a later write to these keys, if `primary` has any. Reads no values and no history.
    pub async fn find_change(&self, primary: &Cluster) -> Result<Option<Message>, Failure> {
        for Part { range, keys, keys_without_lease } in &self.parts {
            // One key more than expected is enough, because it must be a new one.
            let limit = i64::try_from(keys + 1).unwrap_or(i64::MAX);
            let options = over(range, GetOptions::new()).with_keys_only().with_limit(limit);
            let response = primary.get_large(range.start(), options).await?;
            let found = response.kvs();
            if let Some(written) = found.iter().find(|kv| kv.mod_revision() > self.revision.0) {
                return Ok(Some(message!["key ", written.key().in_quotes(), " was written"]));
            }
            let kept = found.iter().filter(|kv| !self.leased.contains(kv.key()));
            if kept.count() != *keys_without_lease {
                return Ok(Some("a key of the stream was deleted".into()));
            }
        }
        Ok(None)
    }
}
