//! The contents of the auth store.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::ROOT;
use crate::etcd::secret::Secret;
use crate::pipeline::resolve::digest::DigestKey;

/// Users, roles, whether they matter, and how often they changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Role>,
}

impl Default for AuthState {
    /// That of a new cluster.
    fn default() -> Self {
        Self::new(false, 1)
    }
}

impl AuthState {
    #[must_use]
    pub fn new(enabled: bool, revision: u64) -> Self {
        Self {
            enabled,
            revision,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }

    pub fn insert_user(&mut self, name: String, user: User) {
        self.users.insert(name, user);
    }

    pub fn insert_role(&mut self, name: String, role: Role) {
        self.roles.insert(name, role);
    }

    /// True if anything about it was ever changed.
    #[must_use]
    pub fn is_used(&self) -> bool {
        *self != Self::default()
    }

    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Rises with every change of users and roles; 1 at first.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    #[must_use]
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// The roles, by name. Role root means everything even if it is not among them.
    #[must_use]
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub password: Password,
    pub login: Login,
    /// Names of the user's roles, ascending.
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
    /// To log in by certificate only.
    NoPassword,
    /// By 3.3 or earlier, which did not ask; with a password.
    Unspecified,
}

/// A user's password, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    None,
    /// The hash that every member stores; without any bytes the user cannot log in.
    Hash(Secret),
    /// The password itself, of which each member stores another hash (written by 3.4).
    Clear(Secret),
    /// There is one, and all that is kept of it is a digest, as in a state restored from a ledger.
    Digest([u8; 16]),
}

impl Password {
    /// A digest that is safe to store where others can read it, none if there is no password.
    /// `mark` stands for one in the clear, of which any digest could be tried out.
    #[must_use]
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

    /// True if all that is known is that a password in the clear was set.
    #[must_use]
    pub fn was_clear(&self) -> bool {
        match self {
            Self::Digest(digest) => digest[..MARKED_BYTES].iter().all(|byte| *byte == 0),
            Self::None | Self::Hash(_) | Self::Clear(_) => false,
        }
    }

    /// True if it is known that the user gets in with an empty password.
    #[must_use]
    pub fn is_empty_clear(&self) -> bool {
        match self {
            Self::Clear(clear) => clear.expose().is_empty(),
            Self::Digest(digest) => *digest == EMPTY,
            Self::None | Self::Hash(_) => false,
        }
    }
}

/// Stands for a password in the clear that is empty: any client can try that anyway, and no
/// standby can be given it.
const EMPTY: [u8; 16] = [0; 16];

/// How many zero bytes tell the mark for a password in the clear from the digest of a hash.
const MARKED_BYTES: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub(super) permissions: Vec<Permission>,
    /// Keys with several permissions whose order in the primary is not known.
    pub(super) unordered: BTreeSet<Bytes>,
}

impl Role {
    /// A role with these permissions, in the order in which the primary stores them.
    #[must_use]
    pub fn new(permissions: Vec<Permission>) -> Self {
        Self::restored(permissions, BTreeSet::new())
    }

    /// A role as it was; the permissions for the keys in `unordered` have no known order.
    #[must_use]
    pub fn restored(permissions: Vec<Permission>, unordered: BTreeSet<Bytes>) -> Self {
        Self {
            permissions,
            unordered,
        }
    }

    /// The permissions, sorted by key.
    #[must_use]
    pub fn permissions(&self) -> &[Permission] {
        &self.permissions
    }

    /// Keys with several permissions whose order among each other depends on how the primary's etcd
    /// was built. A later grant for one of them may be undecidable.
    #[must_use]
    pub fn unordered(&self) -> &BTreeSet<Bytes> {
        &self.unordered
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// 0 read, 1 write, 2 both; any other number is stored and means nothing.
    pub kind: i32,
    /// The key, or the first one.
    pub key: Bytes,
    /// As in requests: empty for one key, one zero byte for no end.
    pub range_end: Bytes,
}

impl Permission {
    pub const READ: i32 = 0;
    pub const WRITE: i32 = 1;
    pub const BOTH: i32 = 2;

    /// False without a key, or for an inverted range. Older releases stored such permissions, and
    /// later ones refuse to grant them.
    #[must_use]
    pub fn has_valid_range(&self) -> bool {
        let Self { key, range_end, .. } = self;
        !key.is_empty() && (range_end.is_empty() || range_end.as_ref() == [0] || key < range_end)
    }
}
