//! The names of users and roles, and how messages list them.

use std::collections::BTreeSet;
use std::fmt;

use etcd_syncer_base::text::Escape as _;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use crate::pipeline::resolve::AuthState;

/// More names than this are counted instead of listed.
const LISTED_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Name {
    User(String),
    Role(String),
}

pub type Names = BTreeSet<Name>;

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {}", name.in_quotes()),
            Self::Role(name) => write!(f, "role {}", name.in_quotes()),
        }
    }
}

pub fn names_of(auth: &AuthState) -> Names {
    let users = auth.users().keys().cloned().map(Name::User);
    let roles = auth.roles().keys().cloned().map(Name::Role);
    users.chain(roles).collect()
}

/// Formats names for a message.
pub fn list_of_names(names: &Names) -> String {
    let listed = names.iter().take(LISTED_MAX).join(", ");
    match names.len().saturating_sub(LISTED_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
