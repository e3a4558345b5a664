//! Makes a standby's roles read-only, and writable again.
//!
//! A withheld permission stays in its role, as a *marker*: a permission to read the same range
//! below a reserved prefix, where no key exists. Any cluster's roles therefore tell what to grant,
//! also after an interruption, in a backup, or without the ledger.
//!
//! | primary | standby |
//! | --- | --- |
//! | read `k` | read `k` |
//! | write `k` | read `-etcd-syncer-meta-/@write/k` |
//! | readwrite `k` | read `k`, and read `-etcd-syncer-meta-/@readwrite/k` |

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;

use super::roles::{MARKERS, in_rounds, permission_calls};
use super::{AuthCall, Permissions, ROOT, Store};
use crate::pipeline::resolve::{AuthState, Permission, Role};

/// The range end that stands for all later keys.
const UNBOUNDED: &[u8] = &[0];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteAccess {
    #[default]
    Withheld,
    Granted,
}

impl WriteAccess {
    /// The permissions of a role with this access, whichever it has now.
    pub fn apply(self, stored: &[Permission]) -> Vec<Permission> {
        let granted = stored.iter().map(|stored| marked(stored).unwrap_or_else(|| stored.clone()));
        let granted = Vec::from_iter(granted);
        if self == Self::Granted {
            return granted;
        }
        // One marker stands for all permissions of a range, or one of them could be lost.
        let union = Permissions::of(&granted);
        let united = granted.into_iter().map(|it| {
            let kind = union.kind(&it.key, &it.range_end).unwrap_or(it.kind);
            Permission { kind, ..it }
        });
        united.flat_map(withhold).collect()
    }

    /// These users and roles with this access.
    pub fn apply_to_state(self, auth: &AuthState) -> AuthState {
        let mut changed = auth.clone();
        for (name, role) in auth.roles().iter().filter(|(name, _)| *name != ROOT) {
            let mut permissions = self.apply(role.permissions());
            if permissions != role.permissions() {
                permissions.sort_by(|a, b| a.key.cmp(&b.key));
                changed.insert_role(name.clone(), Role::new(permissions));
            }
        }
        changed
    }

    /// The calls that give this access to all roles of `store`. If they are interrupted at any
    /// point, a new plan reaches the same state.
    pub fn plan(self, store: &Store) -> Vec<AuthCall> {
        let roles = store.roles.iter().filter(|(name, _)| *name != ROOT);
        in_rounds(roles.map(|(name, stored)| permission_calls(name, stored, &self.apply(stored))))
    }
}

/// A range that etcd would not grant again is left alone. It permits nothing.
fn withhold(permission: Permission) -> Vec<Permission> {
    let found = MARKERS.iter().find(|(kind, _)| *kind == permission.kind);
    let Some((kind, prefix)) = found.filter(|_| permission.has_valid_range()) else {
        return vec![permission];
    };
    let below_prefix = |key: &[u8]| Bytes::from([prefix, key].concat());
    let range_end = match &permission.range_end[..] {
        [] => Bytes::new(),
        UNBOUNDED => end_of(prefix),
        end => below_prefix(end),
    };
    let marker =
        Permission { kind: Permission::READ, key: below_prefix(&permission.key), range_end };
    if *kind == Permission::WRITE {
        return vec![marker];
    }
    vec![marker, Permission { kind: Permission::READ, ..permission }]
}

/// The permission that `marker` stands for. `None` if it is no marker.
fn marked(marker: &Permission) -> Option<Permission> {
    let (kind, prefix) = MARKERS.iter().find(|(_, prefix)| marker.key.starts_with(prefix))?;
    let range_end = match &marker.range_end[..] {
        [] => &[],
        end if end == end_of(prefix) => UNBOUNDED,
        end => end.strip_prefix(*prefix)?,
    };
    Some(Permission {
        kind: *kind,
        key: marker.key.slice(prefix.len()..),
        range_end: Bytes::copy_from_slice(range_end),
    })
}

fn end_of(prefix: &'static [u8]) -> Bytes {
    KeyRange::prefix(&Bytes::from_static(prefix)).request_end()
}

#[cfg(test)]
mod tests {
    use itertools::{Itertools as _, iproduct};

    use super::super::roles::is_marker;
    use super::*;
    use crate::pipeline::reserved;

    /// Every role with one or two permissions, on ranges that share their keys.
    fn roles() -> impl Iterator<Item = Vec<Permission>> {
        let ranges = [("a", ""), ("a", "b"), ("a", "\0"), ("\0", "\0")];
        let all = iproduct!(ranges, 0..3).map(|((key, end), kind)| Permission {
            kind,
            key: key.into(),
            range_end: end.into(),
        });
        let roles = all.powerset().take_while(|role| role.len() < 3);
        roles.map(|role| role.into_iter().sorted_by_key(|it| it.key.clone()).collect())
    }

    fn after(access: WriteAccess, count: usize, mut store: Store) -> Store {
        access.plan(&store).iter().take(count).for_each(|call| store.apply(call));
        store
    }

    #[test]
    fn a_withheld_role_reads_what_it_read_and_writes_nothing() {
        for role in roles() {
            let (markers, others): (Vec<_>, Vec<_>) =
                WriteAccess::Withheld.apply(&role).into_iter().partition(|it| is_marker(&it.key));
            let reads = role.iter().filter(|it| it.kind != Permission::WRITE);
            let reads = reads.map(|it| Permission { kind: Permission::READ, ..it.clone() });
            assert_eq!(Permissions::of(&others), Permissions::of(&Vec::from_iter(reads)));
            for marker in markers {
                assert!(marker.kind == Permission::READ && marker.has_valid_range(), "{marker:?}");
                let is_reserved = |key: &Bytes| key.is_empty() || reserved::is_reserved(key);
                assert!(is_reserved(&marker.key) && is_reserved(&marker.range_end), "{marker:?}");
            }
        }
    }

    #[test]
    fn a_grant_restores_the_role_after_any_interruptions() {
        use WriteAccess::{Granted, Withheld};
        for (role, withheld, granted) in iproduct!(roles(), 0..8, 0..8) {
            let store =
                Store { roles: [("r".to_owned(), role.clone())].into(), ..Store::default() };
            let store = after(Granted, granted, after(Withheld, withheld, store));
            let store = after(Withheld, usize::MAX, store);
            assert!(store.roles["r"].iter().all(|it| it.kind == Permission::READ), "{store:?}");
            assert_eq!(Withheld.plan(&store), []);
            let store = after(Granted, usize::MAX, store);
            assert_eq!(Permissions::of(&store.roles["r"]), Permissions::of(&role));
            assert_eq!(Granted.plan(&store), []);
        }
    }
}
