//! Checks that the roles can write in the cluster that has the clients, and not in its standby.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::pb::etcdpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, Permission,
};
use etcd_syncer_fakes::fake_etcd::Member;

use crate::world::World;

const READ: i32 = 0;

/// A role for each type of permission.
fn roles() -> BTreeMap<String, Vec<Permission>> {
    let roles = ["reader", "writer", "app"].into_iter().zip(0..).map(|(name, perm_type)| {
        let permission = Permission { perm_type, key: "/blue/".into(), range_end: "/blue0".into() };
        (name.to_owned(), vec![permission])
    });
    roles.collect()
}

pub(crate) fn set_up(world: &World) {
    world.standby().enable_auth();
    let mut primary = world.primary();
    primary.enable_auth();
    for (name, mut permissions) in roles() {
        primary.add_role(AuthRoleAddRequest { name: name.clone() }).unwrap();
        let perm = permissions.pop();
        primary.grant_permission(AuthRoleGrantPermissionRequest { name, perm }).unwrap();
    }
}

pub(super) fn are_granted(world: &World, cluster: &Member) {
    let found = &cluster.auth.roles;
    let is_right = !world.scenario.has_auth || *found == roles();
    require!(world, is_right, "the clients' cluster lacks the primary's permissions: {found:?}");
}

pub(super) fn can_write(cluster: &Member) -> bool {
    cluster.auth.roles.values().flatten().any(|permission| permission.perm_type != READ)
}
