//! Reads what a cluster contains, for the other checks.

use std::collections::{BTreeMap, BTreeSet};

use etcd_client::proto::PbKeyValue;
use etcd_syncer_fakes::fake_etcd::Member;
use etcd_syncer_fakes::fake_etcd::store::Keys;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::reserved;

pub(crate) type TenantKeys = BTreeMap<String, PbKeyValue>;

/// `None` for etcd-syncer's own keys.
pub(super) fn tenant_of(key: &[u8]) -> Option<&str> {
    str::from_utf8(key).ok()?.strip_prefix('/')?.split('/').next()
}

pub(crate) fn of_tenant(keys: &Keys, tenant: &str) -> TenantKeys {
    let own = keys.values().filter(|stored| tenant_of(&stored.key) == Some(tenant));
    own.map(|stored| (String::from_utf8_lossy(&stored.key).into_owned(), stored.clone())).collect()
}

pub(super) fn is_lock(key: &str) -> bool {
    key.contains("/lock")
}

/// The keys that only one side has, or whose values differ.
pub(super) fn differences(one: &TenantKeys, other: &TenantKeys) -> BTreeSet<String> {
    let differs = |key: &&String| {
        one.get(*key).map(|stored| &stored.value) != other.get(*key).map(|stored| &stored.value)
    };
    one.keys().chain(other.keys()).filter(differs).cloned().collect()
}

pub(super) fn has_key(cluster: &Member, key: impl AsRef<[u8]>) -> bool {
    cluster.store.keys.contains_key(key.as_ref())
}

fn record(cluster: &Member, stream: &str) -> Option<StreamRecord> {
    let stored = cluster.store.keys.get(&*reserved::checkpoint_key(stream))?;
    StreamRecord::decode(&stored.value).ok()
}

/// True if an instance can write to this cluster, as opposed to a promoted or an unused one.
pub(crate) fn has_checkpoint(cluster: &Member, stream: &str) -> bool {
    matches!(record(cluster, stream), Some(StreamRecord::Following(_)))
}

/// The primary's revision in the checkpoint. `reports` holds it to the keys that the standby has.
pub(crate) fn replicated_revision(standby: &Member, stream: &str) -> i64 {
    record(standby, stream).map_or(0, |record| record.checkpoint().revision.0)
}

/// What keeps a cluster from being a standby of the stream.
pub(super) fn flaw_as_standby(cluster: &Member, stream: &str) -> Option<&'static str> {
    let keys = of_tenant(&cluster.store.keys, stream);
    if !has_checkpoint(cluster, stream) {
        Some("has no checkpoint")
    } else if has_key(cluster, reserved::open_key(stream)) {
        Some("is marked as open")
    } else if keys.values().any(|stored| stored.lease != 0) {
        Some("has keys that can expire")
    } else {
        None
    }
}
