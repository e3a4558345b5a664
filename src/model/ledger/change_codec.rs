//! Encodes a [`Change`] as the body of a ledger record, and decodes it. Pure.
//!
//! Secrets are not stored. A password hash is replaced by a digest under the stream's key, and a
//! plaintext password by a marker that changes with the auth revision.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::{LeaseId, MemberId, Revision};
use etcd_syncer_base::etcd::pb::ledgerpb;
use etcd_syncer_base::etcd::range::KeyRange;
use prost::Message as _;

use super::envelope::RecordError;
use super::{decode_limits, key_columns};
use crate::pipeline::resolve::{
    Alarms, AuthChange, Change, DigestKey, Layers, Login, Password, Permission, Role, StaleUser,
    StaleUsers, User,
};

pub(super) fn encode(
    change: &Change,
    unreplicated_passwords: Option<&BTreeSet<String>>,
    digest_key: &DigestKey,
) -> Vec<u8> {
    let puts = change.puts.iter().map(|(key, row)| (key.as_ref(), &row.meta));
    let granted = change.granted();
    let revoked = change.leases.iter().filter(|(_, ttl)| ttl.is_none());
    let reputs = change.reputs.iter();
    ledgerpb::Part {
        revoked: revoked.map(|(id, _)| id.0).collect(),
        deletes: change.deletes.iter().map(range_out).collect(),
        granted: granted.map(|(id, ttl)| ledgerpb::Lease { id: id.0, ttl }).collect(),
        puts: (!change.puts.is_empty()).then(|| key_columns::encode(puts)),
        reputs: reputs
            .map(|(revision, key)| ledgerpb::Reput { revision: revision.0, key: key.clone() })
            .collect(),
        auth: change.auth.as_ref().map(|auth| auth_out(auth, digest_key)),
        alarms: change.alarms.as_ref().map(alarms_out),
        not_carried: unreplicated_passwords
            .map(|users| ledgerpb::NotCarried { users: users.iter().cloned().collect() }),
    }
    .encode_to_vec()
}

/// Splits a change into parts whose encoded size is at most `bytes_max`, as far as it can be split.
pub(super) fn split(change: Change, bytes_max: usize, digest_key: &DigestKey) -> Vec<Change> {
    change.split_until(&|part| encode(part, None, digest_key).len() <= bytes_max)
}

#[derive(Debug, PartialEq)]
pub(super) struct DecodedRecord {
    pub(super) change: Change,
    /// The users whose password is not replicated to the standby, if the record lists them.
    pub(super) unreplicated_passwords: Option<BTreeSet<String>>,
}

pub(super) fn decode(body: &[u8]) -> Result<DecodedRecord, RecordError> {
    decode_limits::check(body)?;
    let part = ledgerpb::Part::decode(body)
        .map_err(|_| RecordError::Malformed("not a protobuf message"))?;
    if part.encoded_len() != body.len() {
        return Err(RecordError::Malformed("unknown fields"));
    }
    let revoked = part.revoked.into_iter().map(|id| (LeaseId(id), None));
    let granted = part.granted.into_iter().map(|lease| (LeaseId(lease.id), Some(lease.ttl)));
    let rows = key_columns::decode(&part.puts.unwrap_or_default())?.into_iter();
    let reputs = part.reputs.into_iter();
    let unreplicated_passwords = part.not_carried;
    let change = Change {
        deletes: part.deletes.into_iter().map(range_in).collect::<Result<_, _>>()?,
        leases: revoked.chain(granted).collect(),
        puts: rows.map(|(key, meta)| (key, meta.into())).collect(),
        reputs: reputs.map(|reput| (Revision(reput.revision), reput.key)).collect(),
        auth: part.auth.map(auth_in).transpose()?,
        alarms: part.alarms.map(alarms_in).transpose()?,
    };
    Ok(DecodedRecord {
        change,
        unreplicated_passwords: unreplicated_passwords.map(|list| list.users.into_iter().collect()),
    })
}

fn range_out(range: &KeyRange) -> ledgerpb::Range {
    ledgerpb::Range { key: range.start().clone(), range_end: range.request_end() }
}

fn range_in(range: ledgerpb::Range) -> Result<KeyRange, RecordError> {
    KeyRange::of_request(&range.key, &range.range_end)
        .ok_or(RecordError::Malformed("an empty range"))
}

fn auth_out(auth: &AuthChange, digest_key: &DigestKey) -> ledgerpb::Auth {
    let users = auth.users.iter();
    let roles = auth.roles.iter();
    ledgerpb::Auth {
        enabled: auth.enabled,
        revision: auth.revision,
        users: users
            .map(|(name, user)| user_out(name, user.as_ref(), auth.revision, digest_key))
            .collect(),
        roles: roles.map(|(name, role)| role_out(name, role.as_ref())).collect(),
        former: former_out(&auth.stale_users),
        first_written: auth.stale_users.first.clone().unwrap_or_default(),
    }
}

fn former_out(former: &StaleUsers) -> Vec<ledgerpb::Former> {
    former
        .users
        .iter()
        .map(|(name, former)| ledgerpb::Former {
            name: name.clone(),
            is_behind: former.is_behind,
            is_visible: former.is_visible,
        })
        .collect()
}

fn former_in(former: Vec<ledgerpb::Former>, first: String) -> StaleUsers {
    let users = former.into_iter().map(|user| {
        let former = StaleUser { is_behind: user.is_behind, is_visible: user.is_visible };
        (user.name, former)
    });
    StaleUsers {
        users: users.collect(),
        // User names are never empty, so the empty string means none.
        first: Some(first).filter(|first| !first.is_empty()),
    }
}

fn user_out(
    name: &str,
    user: Option<&User>,
    auth_revision: u64,
    digest_key: &DigestKey,
) -> ledgerpb::User {
    let mut out =
        ledgerpb::User { name: name.to_owned(), gone: user.is_none(), ..ledgerpb::User::default() };
    let Some(user) = user else {
        return out;
    };
    let mark = format!("password of {name} at {auth_revision}");
    let digest = user.password.to_digest(&mark, digest_key);
    out.has_password = digest.is_some();
    out.password_digest = digest.map(|digest| digest.to_vec().into()).unwrap_or_default();
    out.login = match user.login {
        Login::Password => 0,
        Login::NoPassword => 1,
        Login::Unspecified => 2,
    };
    out.roles.clone_from(&user.roles);
    out
}

fn role_out(name: &str, role: Option<&Role>) -> ledgerpb::Role {
    let permissions = role.into_iter().flat_map(Role::permissions);
    let unordered = role.into_iter().flat_map(Role::unordered);
    ledgerpb::Role {
        name: name.to_owned(),
        gone: role.is_none(),
        permissions: permissions
            .map(|permission| ledgerpb::Permission {
                kind: permission.kind,
                key: permission.key.clone(),
                range_end: permission.range_end.clone(),
            })
            .collect(),
        unordered: unordered.cloned().collect(),
    }
}

fn auth_in(auth: ledgerpb::Auth) -> Result<AuthChange, RecordError> {
    let mut users = BTreeMap::new();
    for user in auth.users {
        let name = user.name.clone();
        users.insert(name, (!user.gone).then(|| user_in(user)).transpose()?);
    }
    let roles = auth.roles.into_iter();
    Ok(AuthChange {
        toggles: false,
        enabled: auth.enabled,
        revision: auth.revision,
        users,
        roles: roles
            .map(|role| {
                let known = (!role.gone).then(|| role_in(role.permissions, role.unordered));
                (role.name, known)
            })
            .collect(),
        stale_users: former_in(auth.former, auth.first_written),
    })
}

fn user_in(user: ledgerpb::User) -> Result<User, RecordError> {
    let password = if user.has_password {
        let digest = user.password_digest.as_ref().try_into();
        Password::Digest(digest.map_err(|_| RecordError::Malformed("wrong digest length"))?)
    } else {
        Password::None
    };
    let login = match user.login {
        0 => Login::Password,
        1 => Login::NoPassword,
        2 => Login::Unspecified,
        _ => return Err(RecordError::Malformed("unknown login type")),
    };
    Ok(User { password, login, roles: user.roles })
}

fn role_in(permissions: Vec<ledgerpb::Permission>, unordered: Vec<bytes::Bytes>) -> Role {
    let permissions = permissions.into_iter().map(|permission| Permission {
        kind: permission.kind,
        key: permission.key,
        range_end: permission.range_end,
    });
    Role::restored(permissions.collect(), BTreeSet::from_iter(unordered))
}

fn alarms_out(alarms: &Alarms) -> ledgerpb::Alarms {
    let raised = alarms.raised().map(|(member, kind)| ledgerpb::Alarm { member: member.0, kind });
    let flags = |layers: Layers| vec![layers.auth, layers.capped, layers.corrupt];
    ledgerpb::Alarms {
        raised: raised.collect(),
        online: alarms.online.map(flags).unwrap_or_default(),
        restarts_seen: alarms.restarts_seen,
    }
}

fn alarms_in(alarms: ledgerpb::Alarms) -> Result<Alarms, RecordError> {
    let raised = alarms.raised.into_iter();
    let online = match alarms.online.as_slice() {
        [] => None,
        &[auth, capped, corrupt] => Some(Layers { auth, capped, corrupt }),
        _ => return Err(RecordError::Malformed("wrong number of layers")),
    };
    Ok(Alarms {
        raised: raised.map(|alarm| (MemberId(alarm.member), alarm.kind)).collect(),
        online,
        restarts_seen: alarms.restarts_seen,
    })
}
