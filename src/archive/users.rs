//! The users and roles that are recorded beside a watch, and their stored form. Pure.

use etcd_syncer_base::etcd::pb::archivepb;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::resolve::AuthState;
use etcd_syncer_model::snapshot::{self, RecordDecodeError};
use prost::Message as _;

/// etcd's default for `--bcrypt-cost`.
pub const BCRYPT_COST: u32 = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedUsers {
    pub auth: AuthState,
    pub polled_at: Timestamp,
    /// No change from before this time is missing.
    pub complete_at: Timestamp,
}

impl ArchivedUsers {
    /// `None` if a password is unknown. A cluster with such a user could lock out its operator.
    pub(super) fn encode(&self) -> Option<archivepb::Users> {
        let users = self.auth.users().iter();
        let users = users.map(|(name, user)| snapshot::stored_user(name, user));
        let roles = self.auth.roles().iter();
        let roles = roles.map(|(name, role)| snapshot::stored_role(name, role));
        Some(archivepb::Users {
            polled_at: self.polled_at.0,
            complete_at: self.complete_at.0,
            is_auth_enabled: self.auth.is_enabled(),
            auth_revision: self.auth.revision(),
            users: users.collect::<Option<_>>()?,
            roles: roles.collect(),
        })
    }

    pub(super) fn decode(record: &archivepb::Users) -> Result<Self, RecordDecodeError> {
        let mut auth = AuthState::new(record.is_auth_enabled, record.auth_revision);
        for stored in &record.users {
            let (name, user) = snapshot::user(stored.name.as_bytes(), &stored.encode_to_vec())?;
            auth.insert_user(name, user);
        }
        for stored in &record.roles {
            let (name, role) = snapshot::role(stored.name.as_bytes(), &stored.encode_to_vec())?;
            auth.insert_role(name, role);
        }
        Ok(Self {
            auth,
            polled_at: Timestamp(record.polled_at),
            complete_at: Timestamp(record.complete_at),
        })
    }

    /// True if these users are no older than `other`, which the same cluster had at `time`.
    pub fn supersedes(&self, other: &AuthState, time: Timestamp) -> bool {
        // Enabling auth is the only change that keeps the auth revision. The clock decides between
        // polls whose auth revision is unknown.
        let by_revision = self.auth.revision().cmp(&other.revision());
        by_revision
            .then(self.auth.is_enabled().cmp(&other.is_enabled()))
            .then(self.polled_at.cmp(&time))
            .is_gt()
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::secret::Secret;
    use etcd_syncer_model::pipeline::resolve::{Login, Password, User};

    use super::*;

    fn archived(auth: AuthState) -> ArchivedUsers {
        ArchivedUsers { auth, polled_at: Timestamp(20), complete_at: Timestamp(10) }
    }

    #[test]
    fn users_are_stored_only_with_their_passwords() {
        let with = |password, login| {
            let mut auth = AuthState::new(true, 7);
            let roles = vec!["root".to_owned()];
            auth.insert_user("root".to_owned(), User { password, login, roles });
            archived(auth)
        };
        for users in [
            with(Password::Hash(Secret::new("hash")), Login::Password),
            with(Password::Hash(Secret::new("hash")), Login::Unspecified),
            with(Password::None, Login::NoPassword),
        ] {
            assert_eq!(ArchivedUsers::decode(&users.encode().unwrap()).unwrap(), users);
        }
        assert!(with(Password::Digest([1; 16]), Login::Password).encode().is_none());
    }

    #[test]
    fn the_clock_never_lets_earlier_users_replace_later_ones() {
        let history = [
            AuthState::new(false, 3),
            AuthState::new(true, 3),
            AuthState::new(false, 4),
            AuthState::new(false, 5),
        ];
        for (place, auth) in history.iter().enumerate() {
            let users = archived(auth.clone());
            for (other_place, other) in history.iter().enumerate() {
                assert_eq!(users.supersedes(other, Timestamp(0)), place >= other_place);
                assert_eq!(users.supersedes(other, Timestamp(30)), place > other_place);
            }
        }
    }
}
