//! Reads a stream's keys from the standby. In a shared scope it reads the stream's private copies,
//! and returns them under the keys' own names.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_net::client::{Cluster, Failure, over};

use crate::standby::shared::Copies;
use crate::standby::{KeyRevisions, KeyValue};

#[derive(Clone, Copy)]
pub(super) struct KeyReader<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) copies: Option<&'a Copies>,
}

impl KeyReader<'_> {
    pub(super) async fn values(
        self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Failure> {
        let stored = self.stored(range);
        let key = stored.start();
        let options = up_to(&stored, limit);
        let mut response = match limit {
            1 => self.cluster.get_large(key, options).await?,
            _ => self.cluster.get(key, options).await?,
        };
        let found = response
            .take_kvs()
            .into_iter()
            .map(KeyValue::from)
            .map(|kv| KeyValue { key: self.name(range, kv.key), ..kv });
        Ok(found.collect())
    }

    pub(super) async fn revisions(
        self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<(Bytes, KeyRevisions)>, Failure> {
        let stored = self.stored(range);
        let options = up_to(&stored, limit).with_keys_only();
        let mut response = self.cluster.get_large(stored.start(), options).await?;
        let found = response.take_kvs().into_iter().map(|kv| {
            let revisions = revisions_of(&kv);
            let (key, _) = kv.into_key_value();
            (self.name(range, key.into()), revisions)
        });
        Ok(found.collect())
    }

    pub(super) async fn visit_keys(
        self,
        keys: Vec<Bytes>,
        mut visit: impl FnMut(KeyValue, KeyRevisions) + Send,
    ) -> Result<(), Failure> {
        let stored = |key: &Bytes| self.stored(&BoundedRange::single(key)).start().clone();
        let names: BTreeMap<Bytes, Bytes> =
            keys.into_iter().map(|key| (stored(&key), key)).collect();
        let rename = |kv: etcd_client::KeyValue| {
            if let Some(key) = names.get(kv.key()).cloned() {
                let revisions = revisions_of(&kv);
                visit(KeyValue { key, ..kv.into() }, revisions);
            }
        };
        let stored = names.keys().cloned().collect();
        self.cluster.read_each(stored, rename).await
    }

    fn stored(self, range: &BoundedRange) -> BoundedRange {
        match self.copies {
            Some(copies) => range.renamed(|range| copies.range(range)),
            None => range.clone(),
        }
    }

    fn name(self, range: &BoundedRange, stored: Bytes) -> Bytes {
        match self.copies {
            Some(copies) => copies.original(range, stored),
            None => stored,
        }
    }
}

pub(super) fn up_to(range: &BoundedRange, limit: usize) -> GetOptions {
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    over(range, GetOptions::new().with_limit(limit))
}

fn revisions_of(kv: &etcd_client::KeyValue) -> KeyRevisions {
    KeyRevisions {
        created: Revision(kv.create_revision()),
        modified: Revision(kv.mod_revision()),
        version: kv.version(),
    }
}

impl From<etcd_client::KeyValue> for KeyValue {
    fn from(kv: etcd_client::KeyValue) -> Self {
        let lease = LeaseId(kv.lease());
        let created = Revision(kv.create_revision());
        let (key, value) = kv.into_key_value();
        Self { key: key.into(), value: value.into(), lease, created }
    }
}
