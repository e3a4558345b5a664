//! Converts the contents of a database to named items with fields, for `dump snapshot` and `dump
//! diff`. Values and secrets are shown only on request, but are always compared.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use etcd_syncer_archive::{SnapshotKey, open_snapshot};
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_model::pipeline::resolve::{Login, Password, Permission, User};
use etcd_syncer_model::snapshot::bbolt::BboltError;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, FileForm, LiveKey};
use etcd_syncer_net::client::log_if_slow;
use serde_json::{Map, Value, json};

/// What may be shown.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(super) struct Show {
    /// Print the values of keys.
    #[arg(long = "show-values")]
    pub(super) values: bool,
    /// Print password hashes.
    #[arg(long = "show-secrets")]
    pub(super) secrets: bool,
}

/// Field names and values, sorted by name.
pub(super) type Fields = Map<String, Value>;

/// One object in a database, such as a member, a user or a lease.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Item {
    /// The kind of item, such as `user` or `lease`.
    pub(super) kind: &'static str,
    /// The item's name or id.
    pub(super) name: String,
    pub(super) fields: Fields,
    /// A user's password hash.
    pub(super) secret: Option<Secret>,
}

/// A database file and its contents.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) path: PathBuf,
    pub(super) file: DbFile,
    pub(super) form: FileForm,
    pub(super) contents: Contents,
}

impl Database {
    /// Opens and reads a database. `path` is a file or a member's data directory.
    pub(super) fn read(
        path: &Path,
        key: &SnapshotKey,
        skip_hash_check: bool,
    ) -> Result<Self, Message> {
        let path = if path.is_dir() { path.join("member/snap/db") } else { path.to_owned() };
        let activity = format!("reading {}", path.display());
        let key = key.clone();
        let read = move || Self::read_file(path, &key, skip_hash_check);
        let runtime = etcd_syncer_command::runtime().map_err(|fatal| fatal.message)?;
        let reading = log_if_slow(&activity, async { tokio::task::spawn_blocking(read).await });
        runtime.block_on(reading).map_err(|_| Fatal::panicked().message)?
    }

    fn read_file(path: PathBuf, key: &SnapshotKey, skip_hash_check: bool) -> Result<Self, Message> {
        let file = open_snapshot(&path, key)?;
        let failed = |error: snapshot::DatabaseError| {
            let text = message![format!("{}: ", path.display()), error];
            if let snapshot::DatabaseError::Bbolt(BboltError::Truncated { .. }) = error {
                return text.with_id("database-truncated");
            }
            text
        };
        // Read before checking the hash: this error says which part of a truncated file is missing.
        let contents = snapshot::read(&file).map_err(failed)?;
        let form = FileForm::of(snapshot::bbolt::PageSource::size(&file)).map_err(failed)?;
        if !skip_hash_check {
            snapshot::check_hash(&file).map_err(failed)?;
        }
        Ok(Self { path, file, form, contents })
    }
}

/// Bytes as text: backslashes and bytes that are not printable ASCII are escaped.
pub(super) fn text(bytes: &[u8]) -> String {
    bytes.escaped()
}

/// The fields of a JSON object, without those that are null.
pub(super) fn fields(value: Value) -> Fields {
    let Value::Object(fields) = value else {
        return Fields::new();
    };
    fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

impl Item {
    fn new(kind: &'static str, name: impl ToString, shown: Value) -> Self {
        Self { kind, name: name.to_string(), fields: fields(shown), secret: None }
    }

    /// The item's fields, with its secret or a placeholder.
    pub(super) fn shown(&self, show: Show) -> Fields {
        let mut shown = self.fields.clone();
        if let Some(secret) = &self.secret {
            let secret = if show.secrets { text(secret.expose()) } else { HIDDEN.to_owned() };
            shown.insert("password".to_owned(), secret.into());
        }
        shown
    }
}

/// All items except the keys.
pub(super) fn items(contents: &Contents) -> Vec<Item> {
    let mut items = vec![Item::new("state", "", Value::Object(state(contents)))];
    items.extend(contents.cluster.members.iter().map(member));
    let removed = contents.cluster.removed.iter();
    items.extend(removed.map(|id| Item::new("removed", id, Value::Null)));
    for (name, account) in contents.auth.users() {
        items.push(user(name, account));
    }
    for (name, role) in contents.auth.roles() {
        let permissions: Vec<Value> = role.permissions().iter().map(permission).collect();
        items.push(Item::new("role", name, json!({"permissions": permissions})));
    }
    for (member, kind) in &contents.alarms {
        items.push(Item::new("alarm", format!("{member} {}", alarm(*kind)), Value::Null));
    }
    items.extend(leases(contents));
    for (revision, key) in &contents.reputs {
        // Deleted and put in one revision: a compaction at that revision loses the key in the
        // primary.
        let name = format!("{revision} {}", text(key));
        items.push(Item::new("deleted_and_put", name, Value::Null));
    }
    let unknown = contents.unknown_buckets.iter();
    items.extend(unknown.map(|name| Item::new("unknown_bucket", text(name), Value::Null)));
    items
}

/// The fields that describe the database as a whole.
pub(super) fn state(contents: &Contents) -> Fields {
    let members = |ids: &[MemberId]| Value::from_iter(ids.iter().map(ToString::to_string));
    let conf_state = contents.raft.conf_state.as_ref();
    let compaction = &contents.compaction;
    let downgrade = contents.cluster.downgrade.as_ref();
    fields(json!({
        "format": contents.format(),
        "cluster_version": contents.cluster.version,
        "storage_version": contents.cluster.storage_version,
        "downgrade": downgrade.map(|to| json!({"to": to.target, "enabled": to.is_enabled})),
        "consistent_index": contents.raft.index,
        "term": contents.raft.term,
        "voters": conf_state.map(|state| members(&state.voters)),
        "learners": conf_state.map(|state| members(&state.learners)),
        "revision": contents.revision,
        "compact_revision": compaction.revision(),
        "compaction_pending": compaction.is_pending().then_some(true),
        "records": contents.records,
        "keys": contents.keys.len(),
        "keys_of_missing_leases": (contents.orphans > 0).then_some(contents.orphans),
        "leases": contents.leases.len(),
        "auth_enabled": contents.auth.is_enabled(),
        "auth_revision": contents.auth.revision(),
        "users": contents.auth.users().len(),
        "roles": contents.auth.roles().len(),
    }))
}

fn member(member: &Member) -> Item {
    let shown = json!({
        "name": (!member.name.is_empty()).then_some(&member.name),
        "peer_urls": member.peer_urls,
        "client_urls": member.client_urls,
        "learner": member.is_learner.then_some(true),
    });
    Item::new("member", member.id, shown)
}

fn user(name: &str, user: &User) -> Item {
    let login = match user.login {
        Login::Password => None,
        Login::NoPassword => Some("no password"),
        Login::Unspecified => Some("not said"),
    };
    let shown = json!({"login": login, "roles": user.roles});
    let secret = match &user.password {
        Password::None => None,
        Password::Hash(secret) | Password::Clear(secret) => Some(secret.clone()),
        Password::Digest(digest) => Some(Secret::new(digest.to_vec())),
    };
    Item { secret, ..Item::new("user", name, shown) }
}

fn permission(permission: &Permission) -> Value {
    let kind = match permission.kind {
        0 => "read".to_owned(),
        1 => "write".to_owned(),
        2 => "readwrite".to_owned(),
        other => other.to_string(),
    };
    let range_end = (!permission.range_end.is_empty()).then(|| text(&permission.range_end));
    let shown = json!({
        "permission": kind,
        "key": text(&permission.key),
        "range_end": range_end,
    });
    fields(shown).into()
}

fn alarm(kind: i32) -> String {
    match kind {
        1 => "no_space".to_owned(),
        2 => "corrupt".to_owned(),
        other => other.to_string(),
    }
}

fn leases(contents: &Contents) -> impl Iterator<Item = Item> {
    let mut attached: BTreeMap<LeaseId, u64> = BTreeMap::new();
    for key in contents.keys.iter() {
        *attached.entry(key.lease).or_default() += 1;
    }
    contents.leases.iter().map(move |lease| {
        let shown = json!({
            "ttl": lease.ttl,
            "remaining_ttl": (lease.remaining > 0).then_some(lease.remaining),
            "keys": attached.get(&lease.id).unwrap_or(&0),
        });
        Item::new("lease", lease.id, shown)
    })
}

/// A key's metadata, without its value.
pub(super) fn key(key: &LiveKey<'_>) -> Fields {
    fields(json!({
        "created": key.created,
        "modified": key.modified,
        "version": key.version,
        "lease": (key.lease != LeaseId(0)).then(|| key.lease.to_string()),
        "value_bytes": key.value.bytes,
    }))
}

/// The placeholder for a hidden value.
pub(super) const HIDDEN: &str = "(hidden)";
