//! Decides which users and roles a stream may change in a standby that it shares with other keys or
//! streams.
//!
//! * A name belongs to the primary whose stream created it. Any other name is a resident's.
//! * The streams of one primary (siblings) share its names. A stream leaves a name alone if a
//!   sibling has written it from a newer state, or has been promoted with it.
//! * Auth is never disabled, and is enabled only if no other client can be locked out.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, message};

use super::known_passwords::may_log_in;
use super::names::{Name, Names, list_of_names, names_of};
use super::owners::{Entry, Owner, Owners, Version};
use super::selection::{Selection, UserSelection};
use super::{KnownPasswords, ROOT, Store};
use crate::pipeline::resolve::{AuthState, User};
use crate::pipeline::scope::Scope;

/// Whether each user may log in with a password, if that is known.
type Logins = BTreeMap<String, Option<bool>>;

/// Another stream in the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbour {
    pub primary: ClusterId,
    pub is_promoted: bool,
}

/// Who else uses the standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Neighbours {
    /// The other streams, by name.
    pub streams: BTreeMap<String, Neighbour>,
    /// The standby has keys that no replicating stream of this primary owns.
    pub has_residents: bool,
}

impl Neighbours {
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty() && !self.has_residents
    }
}

/// A stream with a partial scope, and the standby as it has just read it.
#[derive(Clone, Copy, Debug)]
pub struct Tenant<'a> {
    pub stream: &'a str,
    pub primary: ClusterId,
    pub scope: &'a Scope,
    pub selection: UserSelection,
    pub own_user: &'a str,
    /// The names in the ledger at the start. Without an entry, an earlier release wrote them.
    pub inherited: &'a Names,
    /// The version that the stream last applied. Any other version has just been received.
    pub applied: Version,
    pub neighbours: &'a Neighbours,
    pub owners: &'a Owners,
    pub store: &'a Store,
}

/// The stream's part of the standby's users and roles.
#[derive(Clone, Debug)]
pub struct Share {
    pub wanted: AuthState,
    /// The names that may be changed or deleted. `None` if the stream has the standby to itself.
    pub managed: Option<Names>,
    /// Selected names that keep the standby's definition.
    pub kept: Names,
    /// Roles that are not selected, although some of their permissions lie in the scope.
    pub mixed: Names,
    /// The record to store before any call.
    pub claimed: Owners,
    /// A sibling has a newer state of some names.
    is_behind: bool,
    /// The managed users that exist.
    existing: Logins,
    /// The users whose current password a sibling has set.
    current: BTreeSet<String>,
    /// The keys of this stream's entry in the record of owners.
    primary: String,
    stream: String,
}

impl Tenant<'_> {
    /// Divides the names, given the primary's users and roles.
    pub fn share(&self, auth: &AuthState) -> Share {
        let key = self.primary.to_string();
        let version = Version::of(auth);
        let (mut claimed, mut owner) = self.current_record();
        let earlier = owner.streams.remove(self.stream);
        let Selection { selected, mixed } = self.selection.select(auth, self.scope);
        let mut names = names_of(&selected);
        names.remove(&Name::User(self.own_user.to_owned()));
        let others: Names =
            claimed.primaries.values().flat_map(|other| &other.names).cloned().collect();
        if earlier.is_none() {
            let inherited = self.inherited.iter().filter(|name| self.store.has(name));
            for name in inherited.filter(|name| !others.contains(name)) {
                owner.claim(name, auth);
            }
            owner.names.remove(&Name::User(self.own_user.to_owned()));
        }
        let is_alone = self.neighbours.is_empty() && self.selection == UserSelection::All;
        let mut managed = Names::new();
        let mut kept = Names::new();
        let mut is_behind = false;
        let unwanted = self.unwanted(&owner, earlier.as_ref(), &names, auth);
        for name in names.iter().chain(&unwanted) {
            let is_taken = !owner.names.contains(name) && self.store.has(name);
            if !is_alone && (is_taken || others.contains(name) || owner.has_released(name)) {
                kept.extend(names.get(name).cloned());
            } else if !is_alone && self.is_outdated(&owner, name, version) {
                is_behind = true;
                // An interrupted attempt to create it must not reserve the name.
                if !self.store.has(name) && owner.is_dropped(name) {
                    owner.names.remove(name);
                }
            } else {
                managed.insert(name.clone());
            }
        }
        let existing = owner.existing_users(&managed, self.store);
        managed.iter().for_each(|name| owner.claim(name, auth));
        owner.note_creations(&selected, &managed, self.store);
        let wanted =
            if is_alone { selected } else { self.restrict(&selected, &owner, &managed, &mut kept) };
        let is_current = |name: &&String| {
            let mut siblings = owner.streams.values();
            let name = Name::User((*name).clone());
            siblings.any(|sibling| {
                sibling.is_applied && sibling.version == version && sibling.replicates(&name)
            })
        };
        let current = existing.keys().filter(is_current).cloned().collect();
        let entry = self.entry(&owner, earlier, names, &unwanted, version);
        owner.streams.insert(self.stream.to_owned(), entry);
        claimed.primaries.insert(key.clone(), owner);
        Share {
            wanted,
            managed: (!is_alone).then_some(managed),
            kept,
            mixed,
            claimed,
            is_behind,
            existing,
            current,
            primary: key,
            stream: self.stream.to_owned(),
        }
    }

    /// The other primaries and this stream's, according to the streams that exist now.
    fn current_record(&self) -> (Owners, Owner) {
        let mut others = self.owners.clone();
        let streams = &self.neighbours.streams;
        let mut owner = others.primaries.remove(&self.primary.to_string()).unwrap_or_default();
        let has_stream =
            |id: &String| streams.values().any(|stream| stream.primary.to_string() == *id);
        others.primaries.retain(|id, _| has_stream(id));
        for (name, Neighbour { is_promoted, .. }) in streams {
            match (is_promoted, owner.streams.get_mut(name)) {
                (true, _) => owner.release(name),
                // After an aborted promotion.
                (false, Some(entry)) => entry.is_released = false,
                (false, None) => {}
            }
        }
        owner.streams.retain(|name, entry| {
            let is_sibling = streams.get(name).is_some_and(|stream| stream.primary == self.primary);
            name == self.stream || is_sibling || entry.is_released
        });
        owner.has_residents |= self.neighbours.has_residents;
        (others, owner)
    }

    /// The owned names that this stream is responsible for deleting.
    fn unwanted(
        &self,
        owner: &Owner,
        earlier: Option<&Entry>,
        selected: &Names,
        auth: &AuthState,
    ) -> Names {
        let on_primary = names_of(auth);
        let is_applied = earlier.is_some_and(|entry| entry.is_applied);
        let is_unwanted = |name: &&Name| {
            let mut siblings = owner.streams.values();
            let was_own = earlier.is_some_and(|entry| entry.covers(name));
            let is_own = was_own || self.selection == UserSelection::All;
            // After an interruption, only a sibling that is not behind could still create it.
            let is_pending = was_own && !is_applied && !self.store.has(name);
            let is_left_out =
                |sibling: &Entry| is_pending && sibling.version.revision < auth.revision();
            !siblings.any(|sibling| {
                !sibling.is_released && sibling.replicates(name) && !is_left_out(sibling)
            }) || (is_own && !on_primary.contains(name))
        };
        let unselected = owner.names.difference(selected);
        unselected.filter(is_unwanted).cloned().collect()
    }

    /// True if a sibling has written `name` from a state that may be newer.
    fn is_outdated(&self, owner: &Owner, name: &Name, own: Version) -> bool {
        let mut versions = owner.streams.values().filter(|entry| entry.covers(name));
        versions.any(|Entry { version, .. }| {
            let is_tie = version.revision == own.revision && *version != own;
            version.revision > own.revision || (is_tie && own == self.applied)
        })
    }

    /// The managed part of `selected`. Its users get no role that is not theirs.
    fn restrict(
        &self,
        selected: &AuthState,
        owner: &Owner,
        managed: &Names,
        kept: &mut Names,
    ) -> AuthState {
        let is_whole = self.selection == UserSelection::All;
        let may_enable = is_whole && !owner.has_residents;
        let may_grant_root = may_enable || (is_whole && owner.names.contains(&user(ROOT)));
        let is_enabled = self.store.enabled || (may_enable && selected.is_enabled());
        let mut wanted = AuthState::new(is_enabled, selected.revision());
        // Role root has no definition that could differ.
        kept.remove(&role(ROOT));
        for (name, definition) in selected.roles() {
            if managed.contains(&role(name)) {
                wanted.insert_role(name.clone(), definition.clone());
            }
        }
        for (name, definition) in selected.users() {
            if name != self.own_user && !managed.contains(&user(name)) {
                continue;
            }
            let held = self.store.users.get(name);
            let is_allowed = |role: &&String| {
                if held.is_some_and(|held| held.contains(*role)) {
                    true
                } else if *role == ROOT {
                    may_grant_root
                } else {
                    wanted.roles().contains_key(*role)
                }
            };
            let (roles, withheld): (Vec<_>, Vec<_>) = definition.roles.iter().partition(is_allowed);
            if is_whole && name != self.own_user && withheld.iter().any(|role| *role == ROOT) {
                kept.insert(role(ROOT));
            }
            let roles = roles.into_iter().cloned().collect();
            let definition = User { roles, ..definition.clone() };
            wanted.insert_user(name.clone(), definition);
        }
        wanted
    }

    fn entry(
        &self,
        owner: &Owner,
        earlier: Option<Entry>,
        names: Names,
        unwanted: &Names,
        version: Version,
    ) -> Entry {
        let is_all = self.selection == UserSelection::All;
        // A dropped name stays while a sibling could select it from an older state.
        let mut siblings = owner.streams.values();
        let is_needed =
            !is_all && siblings.any(|sibling| !sibling.is_released && sibling.version != version);
        let earlier = earlier.unwrap_or_default();
        let former = earlier
            .names
            .union(&earlier.former)
            .chain(unwanted)
            .filter(|name| is_needed && !names.contains(name));
        Entry {
            version,
            is_all,
            former: former.cloned().collect(),
            names: if is_all { Names::new() } else { names },
            ..Entry::default()
        }
    }
}

impl Owner {
    fn claim(&mut self, name: &Name, auth: &AuthState) {
        if self.names.insert(name.clone())
            && let Name::User(name) = name
        {
            self.note_login(name, auth);
        }
    }

    fn note_login(&mut self, name: &str, auth: &AuthState) {
        if auth.users().get(name).is_none_or(may_log_in) {
            self.without_password.remove(name);
        } else {
            self.without_password.insert(name.to_owned());
        }
    }

    /// Keeps the record of logins true, wherever the calls that create users are interrupted.
    fn note_creations(&mut self, selected: &AuthState, managed: &Names, store: &Store) {
        let users = selected.users().iter();
        for (name, wanted) in users.filter(|(name, _)| managed.contains(&user(name))) {
            if !store.users.contains_key(name) {
                self.replaced.remove(name);
                self.note_login(name, selected);
            } else if may_log_in(wanted) == self.without_password.contains(name) {
                self.replaced.insert(name.clone());
            }
        }
    }

    /// True if no stream with the newest state replicates `name`, so that none is creating it.
    fn is_dropped(&self, name: &Name) -> bool {
        let entries = self.streams.values().filter(|entry| entry.covers(name));
        let newest = entries.max_by_key(|entry| (entry.version.revision, entry.replicates(name)));
        newest.is_some_and(|entry| !entry.replicates(name))
    }

    fn has_released(&self, name: &Name) -> bool {
        self.streams.values().any(|sibling| sibling.is_released && sibling.names.contains(name))
    }

    fn existing_users(&self, managed: &Names, store: &Store) -> Logins {
        let is_owned = |name: &Name| managed.contains(name) && self.names.contains(name);
        let users = store.users.keys().filter(|name| is_owned(&user(name)));
        let login =
            |name| (!self.replaced.contains(name)).then(|| !self.without_password.contains(name));
        users.map(|name| (name.clone(), login(name))).collect()
    }
}

impl Share {
    /// Tells `passwords` about the users that a sibling has written, so that they are not
    /// recreated.
    pub fn inform(&self, passwords: &mut KnownPasswords) {
        for (name, may_log_in) in self.existing.iter().filter(|_| self.managed.is_some()) {
            match self.wanted.users().get(name) {
                Some(user) if self.current.contains(name) => passwords.assume(name, user),
                Some(_) | None => passwords.compare(name, *may_log_in),
            }
        }
    }

    pub fn manages(&self, name: &Name) -> bool {
        self.managed.as_ref().is_none_or(|managed| managed.contains(name))
    }

    /// The record to store once the standby has the wanted state. `stored` is the current record.
    /// `None` if it needs no change, apart from a version that no other stream depends on.
    pub fn settled(&self, stored: &Owners, has_passwords: bool) -> Option<Owners> {
        let Self { primary, stream, .. } = self;
        let mut settled = self.claimed.clone();
        let owner = settled.primaries.get_mut(primary)?;
        let wanted = names_of(&self.wanted);
        let is_left = |name: &Name| wanted.contains(name) || !self.manages(name);
        owner.names.retain(is_left);
        owner.without_password.retain(|name| is_left(&user(name)));
        owner.replaced.retain(|name| !self.manages(&user(name)));
        for name in self.wanted.users().keys() {
            if owner.names.contains(&user(name)) {
                owner.note_login(name, &self.wanted);
            }
        }
        let mut own = owner.streams.remove(stream)?;
        own.is_applied = has_passwords && !self.is_behind;
        let siblings = || owner.streams.values().filter(|sibling| !sibling.is_released);
        let is_needed = siblings().any(|sibling| sibling.overlaps(&own))
            && !siblings().any(|sibling| sibling.is_all && sibling.version == own.version);
        let earlier = stored
            .primaries
            .get(primary)
            .and_then(|owner| owner.streams.get(stream))
            .filter(|entry| !is_needed && entry.version.revision <= own.version.revision);
        let version = own.version;
        own.version = earlier.map_or(version, |entry| entry.version);
        owner.streams.insert(stream.clone(), own);
        if settled == *stored {
            return None;
        }
        let own = settled.primaries.get_mut(primary)?.streams.get_mut(stream)?;
        own.version = version;
        Some(settled)
    }

    /// What an operator must know about the names that are not replicated.
    pub fn warnings(&self) -> Vec<Message> {
        let kept = (!self.kept.is_empty()).then(|| {
            message![
                format!(
                    "the standby has its own {}: that definition is kept, and replicated users do \
                     not get a role of that name",
                    list_of_names(&self.kept)
                ),
                hint = "rename it on one side before clients move"
            ]
        });
        let mixed = (!self.mixed.is_empty()).then(|| {
            message![
                format!(
                    "--users=scope leaves out {}, with permissions both inside and outside the \
                     scope",
                    list_of_names(&self.mixed)
                ),
                hint = "move the permissions for the scope into a separate role"
            ]
        });
        kept.into_iter().chain(mixed).collect()
    }
}

fn user(name: &str) -> Name {
    Name::User(name.to_owned())
}

fn role(name: &str) -> Name {
    Name::Role(name.to_owned())
}
