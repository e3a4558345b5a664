//! The contents of the primary's auth store, as part of the primary state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::etcd::secret::Secret;

use super::ROOT;
use crate::pipeline::resolve::digest::DigestKey;

/// Users, roles, whether auth is enabled, and the auth revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    pub(in crate::pipeline) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Role>,
}

impl Default for AuthState {
    /// The auth store of a new cluster.
    fn default() -> Self {
        Self::new(false, 1)
    }
}

impl AuthState {
    pub fn new(enabled: bool, revision: u64) -> Self {
        Self { enabled, revision, users: BTreeMap::new(), roles: BTreeMap::new() }
    }

    pub fn insert_user(&mut self, name: String, user: User) {
        self.users.insert(name, user);
    }

    pub fn insert_role(&mut self, name: String, role: Role) {
        self.roles.insert(name, role);
    }

    /// True if the store differs from that of a new cluster.
    pub fn is_used(&self) -> bool {
        *self != Self::default()
    }

    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Starts at 1. Every successful auth change except AuthEnable increments it.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// The roles by name. The root role grants all permissions even if it is not in this map.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub password: Password,
    pub login: Login,
    /// The names of the user's roles, in ascending order.
    pub roles: Vec<String>,
}

impl User {
    pub(in crate::pipeline::resolve) fn is_root(&self) -> bool {
        self.roles.iter().any(|role| role == ROOT)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    Password,
    /// Created with `no_password`: the user can only authenticate with a certificate.
    NoPassword,
    /// Stored without options by etcd 3.3 or earlier. The user has a password.
    Unspecified,
}

/// A user's password, in the form in which it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    None,
    /// The bcrypt hash that every member stores. If it is empty, the user cannot log in.
    Hash(Secret),
    /// The plaintext, as etcd 3.4 logs it. Each member stores its own salted hash.
    Clear(Secret),
    /// Only a digest of the password is known, as in a state restored from the ledger.
    Digest([u8; 16]),
}

impl Password {
    /// A digest that is safe to store where other clients can read it, or `None` without a
    /// password. A plaintext password could be brute-forced from its digest, so `mark` is digested
    /// in its place.
    pub fn to_digest(&self, mark: &str, key: &DigestKey) -> Option<[u8; 16]> {
        match self {
            Self::None => None,
            Self::Hash(hash) => Some(key.digest(hash.expose()).to_bytes()),
            Self::Clear(clear) if clear.expose().is_empty() => Some(EMPTY),
            Self::Clear(_) => {
                let mut digest = key.digest(mark.as_bytes()).to_bytes();
                digest[..MARKED_BYTES].fill(0);
                Some(digest)
            }
            Self::Digest(digest) => Some(*digest),
        }
    }

    /// True for a digest that only records that a plaintext password was set.
    pub fn was_plaintext(&self) -> bool {
        match self {
            Self::Digest(digest) => digest[..MARKED_BYTES].iter().all(|byte| *byte == 0),
            Self::None | Self::Hash(_) | Self::Clear(_) => false,
        }
    }

    /// True if the user is known to be able to log in with an empty password.
    pub fn is_empty_plaintext(&self) -> bool {
        match self {
            Self::Clear(clear) => clear.expose().is_empty(),
            Self::Digest(digest) => *digest == EMPTY,
            Self::None | Self::Hash(_) => false,
        }
    }
}

/// The digest that represents an empty plaintext password. It reveals nothing, as any client can
/// try that password, and the password cannot be set on a standby.
const EMPTY: [u8; 16] = [0; 16];

/// The number of leading zero bytes that distinguish the marker of a plaintext password from the
/// digest of a hash.
const MARKED_BYTES: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub(super) permissions: Vec<Permission>,
    /// Keys that have several permissions whose order on the primary is unknown.
    pub(super) unordered: BTreeSet<Bytes>,
}

impl Role {
    /// `permissions` must be in the order in which the primary stores them.
    pub fn new(permissions: Vec<Permission>) -> Self {
        Self::restored(permissions, BTreeSet::new())
    }

    /// Restores a stored role. The order of the permissions for the keys in `unordered` is unknown.
    pub fn restored(permissions: Vec<Permission>, unordered: BTreeSet<Bytes>) -> Self {
        Self { permissions, unordered }
    }

    /// The permissions, sorted by key.
    pub fn permissions(&self) -> &[Permission] {
        &self.permissions
    }

    /// Keys that have several permissions whose relative order depends on the Go version of the
    /// primary's build. A later grant for such a key may need a lookup.
    pub fn unordered(&self) -> &BTreeSet<Bytes> {
        &self.unordered
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// 0 is READ, 1 is WRITE and 2 is READWRITE. etcd stores other numbers too, but they grant
    /// nothing.
    pub kind: i32,
    /// The key, or the start of the range.
    pub key: Bytes,
    /// As in requests: empty for a single key, and one zero byte for an unbounded range.
    pub range_end: Bytes,
}

impl From<etcdpb::Permission> for Permission {
    fn from(permission: etcdpb::Permission) -> Self {
        Self { kind: permission.perm_type, key: permission.key, range_end: permission.range_end }
    }
}

impl Permission {
    pub const READ: i32 = 0;
    pub const WRITE: i32 = 1;
    pub const BOTH: i32 = 2;

    pub fn has_same_range(&self, other: &Self) -> bool {
        self.key == other.key && self.range_end == other.range_end
    }

    /// False for an empty key or an inverted range. Older etcd versions store such permissions, and
    /// newer ones refuse to grant them.
    pub fn has_valid_range(&self) -> bool {
        let Self { key, range_end, .. } = self;
        !key.is_empty() && (range_end.is_empty() || range_end.as_ref() == [0] || key < range_end)
    }
}
