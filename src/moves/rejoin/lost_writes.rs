//! Computes the writes on the old primary that were never replicated to the new one. `rejoin`
//! lists them before it overwrites them. Pure.

use std::collections::BTreeSet;

use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::pipeline::plan::auth::{Permissions, WriteAccess};
use etcd_syncer_model::pipeline::resolve::{AuthState, DigestKey, PrimaryState, Role, User};
use etcd_syncer_model::pipeline::scope::Scope;

/// The unreplicated changes, by name and without values.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct LostWrites {
    /// Keys that were created or changed.
    pub written: Vec<String>,
    pub deleted: Vec<String>,
    /// The number of keys that were deleted because no client renewed their lease on the old
    /// primary.
    pub expired: usize,
    /// Users and roles that were changed.
    pub users: Vec<String>,
}

impl LostWrites {
    /// `recorded` is the old primary's state as the new primary's ledger recorded it at the
    /// promotion. `own_users` lists etcd-syncer's own users, which are ignored.
    pub fn of(
        old: &PrimaryState,
        recorded: &PrimaryState,
        scope: &Scope,
        own_users: &[String],
    ) -> Self {
        let mut lost = Self::default();
        let name = |key: &[u8]| key.escaped();
        for (key, meta) in old.keys().filter(|(key, _)| scope.contains(key)) {
            let known = recorded.key(key);
            if known.is_none_or(|known| known.digest != meta.digest || known.lease != meta.lease) {
                lost.written.push(name(key));
            }
        }
        for (key, meta) in recorded.keys().filter(|(key, _)| scope.contains(key)) {
            if old.key(key).is_some() {
                continue;
            }
            if recorded.lease(meta.lease).is_some() && old.lease(meta.lease).is_none() {
                lost.expired += 1;
            } else {
                lost.deleted.push(name(key));
            }
        }
        let digest_key = recorded.digest_key();
        lost.users = changed(old.auth(), recorded.auth(), digest_key, own_users);
        lost
    }

    /// True if overwriting the old primary loses nothing. Keys whose lease expired do not count.
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.deleted.is_empty() && self.users.is_empty()
    }
}

fn changed(
    old: &AuthState,
    recorded: &AuthState,
    key: &DigestKey,
    own_users: &[String],
) -> Vec<String> {
    let is_same_user = |old: &User, recorded: &User| {
        // The ledger keeps nothing of a plaintext password, so such a password cannot be compared.
        let digest = |user: &User| user.password.to_digest("", key);
        old.roles == recorded.roles
            && (recorded.password.was_plaintext() || digest(old) == digest(recorded))
    };
    // An interrupted rejoin, or the guard, may have made the old primary read-only.
    let effective = |role: &Role| Permissions::of(&WriteAccess::Granted.apply(role.permissions()));
    let is_same_role = |old: &Role, recorded: &Role| effective(old) == effective(recorded);
    let users: BTreeSet<&String> = old.users().keys().chain(recorded.users().keys()).collect();
    let roles: BTreeSet<&String> = old.roles().keys().chain(recorded.roles().keys()).collect();
    let users = users.into_iter().filter(|name| !own_users.contains(*name)).filter(|name| {
        let both = old.users().get(*name).zip(recorded.users().get(*name));
        !both.is_some_and(|(old, recorded)| is_same_user(old, recorded))
    });
    let roles = roles.into_iter().filter(|name| {
        let both = old.roles().get(*name).zip(recorded.roles().get(*name));
        !both.is_some_and(|(old, recorded)| is_same_role(old, recorded))
    });
    let users = users.map(|name| format!("user {name}"));
    users.chain(roles.map(|name| format!("role {name}"))).collect()
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
    use etcd_syncer_model::pipeline::resolve::{
        KeyMeta, Login, Password, Position, ResolverSettings, Rules,
    };

    use super::*;

    /// Builds a state from keys, each with its value and lease id, and users, each with one role.
    fn state(keys: &[(&str, &str, i64)], users: &[(&str, &str)]) -> PrimaryState {
        let settings = ResolverSettings {
            digest_key: DigestKey::new(&[7; 32]),
            lease_ttl_min: 2,
            rules: Rules::newest(),
            voters: 1,
        };
        let mut state = PrimaryState::new(settings, Position::START);
        if keys.iter().any(|(_, _, lease)| *lease == 5) {
            state.restore_lease(LeaseId(5), 10);
        }
        for (key, value, lease) in keys {
            let meta = KeyMeta {
                created: Revision(1),
                modified: Revision(1),
                version: 1,
                lease: LeaseId(*lease),
                digest: state.digest_key().digest(value.as_bytes()),
            };
            state.restore_key(key.as_bytes(), meta);
        }
        let mut auth = AuthState::default();
        for (name, role) in users {
            let user = User {
                password: Password::None,
                login: Login::NoPassword,
                roles: vec![(*role).to_owned()],
            };
            auth.insert_user((*name).to_owned(), user);
        }
        state.restore_auth(auth);
        state
    }

    #[test]
    fn unreplicated_writes_are_distinguished_from_expired_keys() {
        let recorded = [("a", "1", 0), ("b", "1", 0), ("c", "1", 0), ("held", "1", 5)];
        let recorded = state(&recorded, &[("alice", "r"), ("bob", "r"), ("us", "root")]);
        let own_users = ["us".to_owned()];
        let of = |old: &PrimaryState| LostWrites::of(old, &recorded, &Scope::all(), &own_users);
        assert!(of(&recorded).is_empty());
        let old = [("-etcd-syncer-meta-/s/x", "", 0), ("a", "1", 0), ("b", "2", 0), ("d", "1", 0)];
        let old = state(&old, &[("alice", "r"), ("bob", "other")]);
        let found = of(&old);
        assert_eq!(found.written, ["b", "d"]);
        assert_eq!(found.deleted, ["c"]);
        assert_eq!(found.expired, 1);
        assert_eq!(found.users, ["user bob"]);

        let lease_is_alive = of(&state(&[("a", "1", 5), ("b", "1", 0), ("c", "1", 0)], &[]));
        assert_eq!(lease_is_alive.written, ["a"]);
        assert_eq!(lease_is_alive.deleted, ["held"]);
    }
}
