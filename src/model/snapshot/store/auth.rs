//! Decodes and encodes the records of buckets `authUsers` and `authRoles`.

use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::etcd::secret::Secret;
use prost::Message as _;

use super::RecordDecodeError;
use crate::pipeline::resolve::{Login, Password, Permission, Role, User};

/// If a 3.4 entry set the password, each member hashed it separately, so the hash differs between
/// members.
pub fn user(key: &[u8], value: &[u8]) -> Result<(String, User), RecordDecodeError> {
    let etcdpb::StoredUser { name, password, mut roles, options } =
        etcdpb::StoredUser::decode(value)?;
    if name.as_bytes() != key {
        return Err(RecordDecodeError::Mismatch("users"));
    }
    roles.sort();
    let login = match options {
        None => Login::Unspecified,
        Some(options) if options.no_password => Login::NoPassword,
        Some(_) => Login::Password,
    };
    let password = if password.is_empty() && login == Login::NoPassword {
        Password::None
    } else {
        Password::Hash(Secret::new(password))
    };
    Ok((name, User { password, login, roles }))
}

/// Keeps the permissions in etcd's order.
pub fn role(key: &[u8], value: &[u8]) -> Result<(String, Role), RecordDecodeError> {
    let etcdpb::StoredRole { name, permissions } = etcdpb::StoredRole::decode(value)?;
    if name.as_bytes() != key {
        return Err(RecordDecodeError::Mismatch("roles"));
    }
    Ok((name, Role::new(permissions.into_iter().map(Permission::from).collect())))
}

/// `None` if the hash of the user's password is unknown.
pub fn stored_user(name: &str, user: &User) -> Option<etcdpb::StoredUser> {
    let hash = match &user.password {
        Password::None => Vec::new(),
        Password::Hash(hash) => hash.expose().to_vec(),
        Password::Clear(_) | Password::Digest(_) => return None,
    };
    let options = etcdpb::UserAddOptions { no_password: user.login == Login::NoPassword };
    Some(etcdpb::StoredUser {
        name: name.to_owned(),
        password: hash.into(),
        roles: user.roles.clone(),
        options: (user.login != Login::Unspecified).then_some(options),
    })
}

pub fn stored_role(name: &str, role: &Role) -> etcdpb::StoredRole {
    let permissions = role.permissions().iter().map(|permission| etcdpb::Permission {
        perm_type: permission.kind,
        key: permission.key.clone(),
        range_end: permission.range_end.clone(),
    });
    etcdpb::StoredRole { name: name.to_owned(), permissions: permissions.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_read() {
        let stored = b"\x0a\x05alice\x12\x04hash\x1a\x01b\x1a\x01a\x22\x00";
        let (name, found) = user(b"alice", stored).unwrap();
        let expected = User {
            password: Password::Hash(Secret::new("hash")),
            login: Login::Password,
            roles: vec!["a".into(), "b".into()],
        };
        assert_eq!((name.as_str(), found), ("alice", expected));
    }

    #[test]
    fn a_password_may_be_missing_in_three_ways() {
        let login = |options: &[u8]| {
            let (_, user) = user(b"a", &[b"\x0a\x01a", options].concat()).unwrap();
            (user.login, user.password)
        };
        let empty = Password::Hash(Secret::new(""));
        assert_eq!(login(b"\x22\x02\x08\x01"), (Login::NoPassword, Password::None));
        assert_eq!(login(b"\x22\x00"), (Login::Password, empty.clone()));
        assert_eq!(login(b"\x22\x02\x08\x00"), (Login::Password, empty.clone()));
        assert_eq!(login(b""), (Login::Unspecified, empty));
    }

    #[test]
    fn a_role_keeps_the_order_of_its_permissions() {
        let stored = b"\x0a\x01r\x12\x03\x12\x01k\x12\x08\x08\x02\x12\x01k\x1a\x01z";
        let (name, role) = role(b"r", stored).unwrap();
        let permission = |kind, range_end: &'static str| Permission {
            kind,
            key: "k".into(),
            range_end: range_end.into(),
        };
        assert_eq!(name, "r");
        assert_eq!(role.permissions(), [permission(0, ""), permission(2, "z")]);
    }

    #[test]
    fn names_must_be_utf8_and_match_the_record_key() {
        assert!(user(b"b", b"\x0a\x01a").is_err());
        assert!(user(b"\xff", b"\x0a\x01\xff").is_err());
        assert!(user(b"a", b"\x0a\x01a\x1a\x01\xff").is_err());
        assert!(role(b"b", b"\x0a\x01a").is_err());
        assert!(role(b"\xff", b"\x0a\x01\xff").is_err());
    }
}
