//! The fake cluster's roles. With auth enabled, it has the user root, without a password, and takes
//! every client for that user, as if all had its certificate.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::{self, Permission};
use prost::Message as _;
use tonic::Status;

use super::Member;

pub(super) const ROOT: &str = "root";

#[derive(Clone)]
pub struct Auth {
    pub is_enabled: bool,
    pub revision: u64,
    /// The permissions of each role, sorted by key.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl Auth {
    pub(super) fn unused() -> Self {
        Self { is_enabled: false, revision: 1, roles: BTreeMap::new() }
    }

    pub(super) fn users(&self) -> Vec<String> {
        Vec::from_iter(self.is_enabled.then(|| ROOT.to_owned()))
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<Permission>, Status> {
        let unknown = || Status::failed_precondition("etcdserver: role name not found");
        self.roles.get_mut(name).ok_or_else(unknown)
    }

    /// The buckets `auth`, `authUsers` and `authRoles`.
    pub(super) fn buckets(&self) -> [BTreeMap<Vec<u8>, Vec<u8>>; 3] {
        let setting = [
            ("authEnabled".into(), vec![u8::from(self.is_enabled)]),
            ("authRevision".into(), self.revision.to_be_bytes().into()),
        ];
        let users = self.users().into_iter().map(|name| {
            let user = etcdpb::StoredUser {
                name: name.clone(),
                password: Bytes::new(),
                roles: vec![ROOT.to_owned()],
                options: Some(etcdpb::UserAddOptions { no_password: true }),
            };
            (name.into(), user.encode_to_vec())
        });
        let roles = self.roles.iter().map(|(name, permissions)| {
            let role = etcdpb::StoredRole { name: name.clone(), permissions: permissions.clone() };
            (name.clone().into(), role.encode_to_vec())
        });
        [setting.into(), users.collect(), roles.collect()]
    }
}

impl Member {
    pub fn enable_auth(&mut self) {
        let name = ROOT.to_owned();
        let options = Some(etcdpb::UserAddOptions { no_password: true });
        let user = etcdpb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() };
        self.append(|entry| entry.auth_user_add = Some(user));
        let grant = etcdpb::AuthUserGrantRoleRequest { user: name.clone(), role: name };
        self.append(|entry| entry.auth_user_grant_role = Some(grant));
        self.append(|entry| entry.auth_enable = Some(etcdpb::AuthEnableRequest {}));
        self.auth.revision += 2;
        self.auth.is_enabled = true;
    }

    pub fn add_role(&mut self, request: etcdpb::AuthRoleAddRequest) -> Result<(), Status> {
        self.append(|entry| entry.auth_role_add = Some(request.clone()));
        if self.auth.roles.contains_key(&request.name) {
            return Err(Status::failed_precondition("etcdserver: role name already exists"));
        }
        self.auth.roles.insert(request.name, Vec::new());
        self.auth.revision += 1;
        Ok(())
    }

    pub fn grant_permission(
        &mut self,
        request: etcdpb::AuthRoleGrantPermissionRequest,
    ) -> Result<(), Status> {
        self.append(|entry| entry.auth_role_grant_permission = Some(request.clone()));
        let new = request.perm.expect("a permission");
        let permissions = self.auth.role(&request.name)?;
        permissions.retain(|old| (&old.key, &old.range_end) != (&new.key, &new.range_end));
        permissions.push(new);
        permissions.sort_by_key(|permission| permission.key.clone());
        self.auth.revision += 1;
        Ok(())
    }

    pub(super) fn revoke_permission(
        &mut self,
        request: &etcdpb::AuthRoleRevokePermissionRequest,
    ) -> Result<(), Status> {
        self.append(|entry| entry.auth_role_revoke_permission = Some(request.clone()));
        let permissions = self.auth.role(&request.role)?;
        let range = (&request.key, &request.range_end);
        let Some(at) = permissions.iter().position(|old| (&old.key, &old.range_end) == range)
        else {
            let text = "etcdserver: permission is not granted to the role";
            return Err(Status::failed_precondition(text));
        };
        permissions.remove(at);
        self.auth.revision += 1;
        Ok(())
    }

    pub(super) fn permissions(&mut self, role: &str) -> Result<Vec<Permission>, Status> {
        self.auth.role(role).cloned()
    }
}
