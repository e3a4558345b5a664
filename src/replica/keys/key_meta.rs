//! Describes a key that a cluster has returned in the terms of the primary state. Pure.

use etcd_client::KeyValue;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_model::pipeline::resolve::{DigestKey, KeyMeta};

pub fn key_meta(found: &KeyValue, digest_key: &DigestKey) -> KeyMeta {
    KeyMeta {
        created: Revision(found.create_revision()),
        modified: Revision(found.mod_revision()),
        version: found.version(),
        lease: LeaseId(found.lease()),
        digest: digest_key.digest(found.value()),
    }
}
