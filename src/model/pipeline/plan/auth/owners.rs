//! The record of which primary owns which users and roles of a standby. Its streams store it as
//! JSON in one reserved key, and replace it only if it has not changed since they read it.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::ClusterId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::names::{Name, Names};
use crate::pipeline::resolve::AuthState;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owners {
    /// By cluster id.
    pub(super) primaries: BTreeMap<String, Owner>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    /// A name is added before its user or role is created, and removed after that is deleted.
    pub(super) names: Names,
    /// The users that were created with `no_password`, which etcd does not report.
    pub(super) without_password: BTreeSet<String>,
    /// The users that are being created again to change that option, so that it is unknown.
    pub(super) replaced: BTreeSet<String>,
    pub(super) streams: BTreeMap<String, Entry>,
    /// The standby has had keys of other clients or of another primary.
    pub(super) has_residents: bool,
}

/// What one stream of a primary has written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) version: Version,
    /// The standby has all of the stream's names at this version, with their passwords.
    pub(super) is_applied: bool,
    /// The stream replicates all names. `names` then stays empty until they are released.
    pub(super) is_all: bool,
    pub(super) names: Names,
    /// Names that the stream has dropped, but that a stream with an older state could write.
    pub(super) former: Names,
    /// The stream was promoted, so `names` belong to the standby's administrators.
    pub(super) is_released: bool,
}

/// Identifies a state of the primary's users and roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub(super) revision: u64,
    /// Of everything but the passwords. A watch source sees changes before their auth revision.
    pub(super) digest: u64,
}

impl Version {
    pub fn of(auth: &AuthState) -> Self {
        let mut parts: Vec<&[u8]> = Vec::new();
        for (name, user) in auth.users() {
            parts.extend([b"user", name.as_bytes()]);
            parts.extend(user.roles.iter().map(String::as_bytes));
        }
        for (name, role) in auth.roles() {
            parts.extend([b"role", name.as_bytes()]);
            for permission in role.permissions() {
                let kind = usize::try_from(permission.kind).ok().and_then(|at| b"rwb".get(at..=at));
                parts.extend([kind.unwrap_or_default(), &permission.key, &permission.range_end]);
            }
        }
        Self { revision: auth.revision(), digest: xxh3_64(&parts.join(&0)) }
    }
}

impl Entry {
    pub(super) fn replicates(&self, name: &Name) -> bool {
        self.is_all || self.names.contains(name)
    }

    pub(super) fn covers(&self, name: &Name) -> bool {
        self.replicates(name) || self.former.contains(name)
    }

    /// True if either stream depends on the other's version.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let is_open = |entry: &Self| entry.is_all || !entry.former.is_empty();
        is_open(self) || is_open(other) || !self.names.is_disjoint(&other.names)
    }
}

impl Owner {
    pub(super) fn release(&mut self, stream: &str) {
        if let Some(entry) = self.streams.get_mut(stream)
            && !std::mem::replace(&mut entry.is_released, true)
            && entry.is_all
        {
            entry.names.clone_from(&self.names);
        }
    }
}

impl Owners {
    /// The streams that have an entry.
    pub fn streams(&self) -> impl Iterator<Item = &String> {
        self.primaries.values().flat_map(|owner| owner.streams.keys())
    }

    pub fn has_residents(&self, primary: ClusterId) -> bool {
        let owner = self.primaries.get(&primary.to_string());
        owner.is_some_and(|owner| owner.has_residents)
    }

    /// Leaves the names of a promoted stream to the standby's administrators.
    pub fn release(&mut self, primary: ClusterId, stream: &str) {
        if let Some(owner) = self.primaries.get_mut(&primary.to_string()) {
            owner.release(stream);
        }
    }

    /// For a failback: gives `new` the names that `stream` has moved there from `old`, according to
    /// the record `moved` in that cluster.
    pub fn reverse(&mut self, moved: &Self, (old, new): (ClusterId, ClusterId), stream: &str) {
        let Some(mut forward) = moved.primaries.get(&old.to_string()).cloned() else {
            return;
        };
        forward.release(stream);
        let Some(entry) = forward.streams.get(stream) else {
            return;
        };
        let owner = self.primaries.entry(new.to_string()).or_default();
        let names = entry.names.intersection(&forward.names);
        owner.names.extend(names.cloned());
        owner.without_password.extend(forward.without_password);
        let entry = Entry {
            is_all: entry.is_all,
            names: entry.names.iter().filter(|_| !entry.is_all).cloned().collect(),
            ..Entry::default()
        };
        owner.streams.insert(stream.to_owned(), entry);
    }
}
