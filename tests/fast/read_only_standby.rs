//! The roles of a stored read-only standby must keep their meaning.

use etcd_syncer_base::etcd::base64;
use etcd_syncer_model::pipeline::plan::auth::{Permissions, WriteAccess};
use etcd_syncer_model::pipeline::resolve::Permission;
use serde_json::Value;

/// The permissions that `etcdctl role get` has listed at this site.
fn stored(site: &str) -> Vec<Permission> {
    let path = format!("{}/fixtures/read-only-standby/{site}.json", env!("CARGO_MANIFEST_DIR"));
    let role: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let bytes = |text: &Value| base64::decode(text.as_str().unwrap_or_default()).unwrap().into();
    let permissions = role["perm"].as_array().unwrap().iter().map(|permission| Permission {
        kind: permission["permType"].as_i64().unwrap_or_default().try_into().unwrap(),
        key: bytes(&permission["key"]),
        range_end: bytes(&permission["range_end"]),
    });
    permissions.collect()
}

#[test]
fn a_stored_standby_gets_the_permissions_of_its_primary() {
    let (primary, standby) = (stored("primary"), stored("standby"));
    assert_eq!(primary.len(), 5);
    assert!(standby.iter().all(|permission| permission.kind == Permission::READ));
    assert_eq!(Permissions::of(&WriteAccess::Granted.apply(&standby)), Permissions::of(&primary));
}
