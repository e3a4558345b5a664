//! Compares two sets of users and roles, as etcd's API lists them. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_model::pipeline::plan::auth::{Name, Permissions, ROOT, Store, WriteAccess};
use etcd_syncer_model::pipeline::resolve::{AuthState, Permission};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub text: String,
    /// The content on both sides. If it changes between rounds, the finding is a different one.
    pub content: String,
    /// Set if the finding is about a user or a role.
    pub name: Option<Name>,
}

/// The number of rounds in which a difference must persist before it is reported.
pub const ROUNDS: u32 = 3;
pub const ROUND_INTERVAL: Duration = Duration::from_secs(1);

pub fn store_of(auth: &AuthState) -> Store {
    let users = auth.users().iter();
    let roles = auth.roles().iter();
    Store {
        enabled: auth.is_enabled(),
        accepts_hashes: false,
        users: users
            .map(|(name, user)| (name.clone(), user.roles.iter().cloned().collect()))
            .collect(),
        roles: roles.map(|(name, role)| (name.clone(), role.permissions().to_vec())).collect(),
    }
}

/// Compares effective permissions, not their stored form, and counts those that a standby
/// withholds. Skips etcd-syncer's own user, which is not replicated from the primary.
pub fn differing_users(
    primary: &Store,
    other: &Store,
    own_user: &str,
    place: &str,
) -> BTreeSet<Finding> {
    // A role that does not exist grants no permission.
    let exists = |role: &&String| *role == ROOT || primary.roles.contains_key(*role);
    let roles_of = |store: &Store, name: &String| {
        let roles = store.users.get(name)?.iter().filter(exists);
        Some(roles.cloned().collect::<Vec<_>>())
    };
    let mut found = BTreeSet::new();
    let mut compare = |name: Name, expected: Option<String>, actual: Option<String>| {
        let how = match (&expected, &actual) {
            (None, None) => return,
            (Some(_), None) => "is missing in",
            (None, Some(_)) => "is only in",
            (Some(expected), Some(actual)) if expected == actual => return,
            (Some(_), Some(_)) => "has different permissions in",
        };
        found.insert(Finding {
            text: format!("{name} {how} {place}"),
            content: format!("{name:?} {expected:?} {actual:?}"),
            name: Some(name),
        });
    };
    let users: BTreeSet<&String> = primary.users.keys().chain(other.users.keys()).collect();
    for name in users.into_iter().filter(|name| *name != own_user) {
        let roles = |store| roles_of(store, name).map(|roles| format!("{roles:?}"));
        compare(Name::User(name.clone()), roles(primary), roles(other));
    }
    // Role root permits everything, whether or not it exists as a role.
    let roles: BTreeSet<&String> = primary.roles.keys().chain(other.roles.keys()).collect();
    for name in roles.into_iter().filter(|name| *name != ROOT) {
        let permissions = |store: &Store| {
            let stored = store.roles.get(name)?;
            let allowed: Vec<_> =
                Permissions::of(&WriteAccess::Granted.apply(stored)).iter().collect();
            Some(format!("{allowed:?}"))
        };
        compare(Name::Role(name.clone()), permissions(primary), permissions(other));
    }
    found
}

/// The roles of a standby whose write permissions are not withheld.
pub fn roles_that_write(standby: &Store) -> impl Iterator<Item = Finding> {
    let writes = |stored: &Permission| {
        matches!(stored.kind, Permission::WRITE | Permission::BOTH) && stored.has_valid_range()
    };
    let roles = standby.roles.iter();
    let roles = roles.filter(move |(name, stored)| *name != ROOT && stored.iter().any(writes));
    roles.map(|(name, _)| {
        let name = Name::Role(name.clone());
        let text = format!("{name} can write to the standby");
        Finding { content: text.clone(), text, name: Some(name) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(found: &BTreeSet<Finding>) -> Vec<&str> {
        found.iter().map(|finding| finding.text.as_str()).collect()
    }

    #[test]
    fn effective_permissions_are_compared_except_for_own_user() {
        let may =
            |kind, key: &'static str| Permission { kind, key: key.into(), range_end: "".into() };
        let users = |list: &[(&str, &[&str])]| {
            let users = list.iter().map(|(name, roles)| {
                let roles = roles.iter().map(ToString::to_string);
                ((*name).to_owned(), roles.collect())
            });
            users.collect()
        };
        let primary = Store {
            users: users(&[("a", &["r", "gone"]), ("b", &["r"]), ("c", &[])]),
            roles: [
                ("r".to_owned(), vec![may(0, "k"), may(1, "k")]),
                ("s".to_owned(), vec![may(0, "k")]),
            ]
            .into(),
            ..Store::default()
        };
        let other = Store {
            users: users(&[("a", &["r"]), ("b", &[]), ("us", &["root"]), ("d", &[])]),
            roles: [
                ("r".to_owned(), vec![may(2, "k")]),
                ("s".to_owned(), vec![may(0, "l")]),
                (ROOT.to_owned(), vec![]),
            ]
            .into(),
            ..Store::default()
        };
        let found = differing_users(&primary, &other, "us", "x");
        let expected = [
            "role \"s\" has different permissions in x",
            "user \"b\" has different permissions in x",
            "user \"c\" is missing in x",
            "user \"d\" is only in x",
        ];
        assert_eq!(texts(&found), expected);
    }
}
