//! Checks that a standby matches the primary, except for the items that etcd-syncer reports as not
//! replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_syncer_harness::{is_leader_signal, ledger};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::DEFAULT_LEASE_TTL_MIN;
use serde_json::Value;

use crate::histories::log_resolver::LogResolver;
use crate::histories::member_contents::{Kv, MemberContents, Permission, Secret, User};
use crate::histories::secret_leaks::SYNCER_USER;

/// The `standby_users` section of etcd-syncer's status.
#[derive(Clone, Debug)]
pub(crate) struct AuthReport {
    /// The users whose password was not replicated, with the reason.
    pub(crate) not_carried: BTreeMap<String, String>,
    /// The permissions that were not replicated: role, escaped key and escaped range end.
    permissions: BTreeSet<(String, String, String)>,
    pub(crate) pending: Option<String>,
    pub(crate) is_ours_taken: bool,
}

impl AuthReport {
    pub(crate) fn of(status: &Value) -> Result<Self> {
        let users = &status["standby_users"];
        let text = |value: &Value| value.as_str().map(str::to_owned).context("a text");
        let list = |name: &str| users[name].as_array().context("a list");
        let not_carried = list("not_carried")?.iter();
        let permissions = list("permissions_not_carried")?.iter();
        Ok(Self {
            not_carried: not_carried
                .map(|one| Ok((text(&one["user"])?, text(&one["why"])?)))
                .collect::<Result<_>>()?,
            permissions: permissions
                .map(|one| {
                    let role = text(&one["role"])?;
                    let key = text(&one["key"])?;
                    Ok((role, key, text(&one["range_end"])?))
                })
                .collect::<Result<_>>()?,
            pending: users["enable_pending"].as_str().map(str::to_owned),
            is_ours_taken: users["our_name_is_taken"] == true,
        })
    }
}

/// Returns one line for each key, lease, user or role that differs. Set `own_hashes` for a primary
/// up to 3.4, whose members each compute their own password hashes.
pub(crate) fn differences(
    primary: &MemberContents,
    standby: &MemberContents,
    reported: &AuthReport,
    own_hashes: bool,
) -> Vec<String> {
    let mut found = Vec::new();
    keys(&mut found, primary, &standby.keys);
    known(&mut found, primary, &standby.keys);
    // The stream's signal leases outlive the instance by two seconds.
    if standby.leases.keys().any(|lease| !is_leader_signal(*lease)) {
        found.push(format!("leases on the standby: {:?}", standby.leases));
    }
    each(&mut found, "user", &users(primary), &users(standby));
    for (name, user) in primary.users.iter().filter(|(name, _)| *name != SYNCER_USER) {
        let there = standby.users.get(name);
        let is_replicated = !reported.not_carried.contains_key(name);
        if let (true, Some(there)) = (is_replicated, there) {
            found.extend(password(name, user, there, own_hashes));
        }
    }
    let ours = standby.users.get(SYNCER_USER);
    if ours.is_none_or(|user| !user.roles.iter().any(|role| role == "root")) {
        found.push("etcd-syncer's user lacks role root".to_owned());
    }
    let mut a = roles(primary, Some(reported));
    if primary.enabled {
        a.values_mut().for_each(|allowed| *allowed = withheld(allowed));
    }
    let mut b = roles(standby, None);
    // etcd cannot delete role root while auth is enabled.
    if standby.enabled && !a.contains_key("root") {
        b.remove("root");
    }
    each(&mut found, "role", &a, &b);
    if primary.enabled != standby.enabled {
        found.push(format!("auth: primary {}, standby {}", primary.enabled, standby.enabled));
    }
    if !standby.alarms.is_empty() {
        found.push(format!("alarms on the standby: {:?}", standby.alarms));
    }
    found
}

/// The keys of a standby, including the reserved ones.
type Content = BTreeMap<Bytes, Kv>;

/// Checks that the standby has the primary's keys and values, without leases.
fn keys(found: &mut Vec<String>, primary: &MemberContents, standby: &Content) {
    let primary = foreign(&primary.keys).map(|(key, kv)| (key, (&kv.value, 0)));
    let standby = foreign(standby).map(|(key, kv)| (key, (&kv.value, kv.lease)));
    each(found, "key", &primary.collect(), &standby.collect());
}

fn foreign(keys: &Content) -> impl Iterator<Item = (&Bytes, &Kv)> {
    let is_ours = |key: &Bytes| key.starts_with(reserved::PREFIX.as_bytes());
    keys.iter().filter(move |(key, _)| !is_ours(key))
}

/// Checks that the ledger has the primary's metadata for every key, and every lease with its keys.
fn known(found: &mut Vec<String>, primary: &MemberContents, standby: &Content) {
    let record = |key: &[u8]| standby.get(key).map(|record| record.value.clone());
    let state = match ledger("test", record) {
        Ok(state) => state,
        Err(error) => return found.push(format!("no ledger: {error:#}")),
    };
    let theirs = primary.keys.iter().map(|(key, kv)| {
        let digest = state.digest_key().digest(&kv.value);
        let meta = (kv.created, kv.modified, kv.version, kv.lease, digest);
        (&key[..], meta)
    });
    let ours = state.keys().map(|(key, meta)| {
        let created = meta.created.0;
        let modified = meta.modified.0;
        let meta = (created, modified, meta.version, meta.lease.0, meta.digest);
        (key, meta)
    });
    each(found, "known key", &theirs.collect(), &ours.collect());
    let theirs = primary.leases.iter().map(|(id, (ttl, _))| {
        let keys = primary.attached.get(id).into_iter().flatten();
        // These members allow shorter TTLs than the default minimum, which etcd-syncer cannot know.
        let ttl = (*ttl).max(DEFAULT_LEASE_TTL_MIN);
        (*id, (ttl, keys.map(|key| &key[..]).collect::<Vec<_>>()))
    });
    let ours = state.leases().map(|(id, lease)| {
        (id.0, (lease.ttl().max(DEFAULT_LEASE_TTL_MIN), lease.keys().collect()))
    });
    each(found, "known lease", &theirs.collect(), &ours.collect());
}

/// Checks prefix consistency: each uncompacted revision of the standby must match the primary at
/// the index in that revision's checkpoint. Returns the number of revisions compared, and the
/// differences.
pub(crate) fn check_each_revision(
    resolver: &mut LogResolver,
    log: &[Committed],
    standby: &MemberContents,
) -> Result<(usize, Vec<String>)> {
    let key = reserved::checkpoint_key("test");
    let mut there = Content::new();
    let mut compared = 0;
    for (revision, touched) in &standby.history {
        for (key, kv) in touched {
            match kv {
                Some(kv) => there.insert(key.clone(), kv.clone()),
                None => there.remove(key),
            };
        }
        let Some(Some(record)) = touched.get(&key) else {
            continue;
        };
        let checkpoint = Checkpoint::decode(&record.value)?;
        let is_whole = checkpoint.phase == Phase::Streaming;
        if *revision < standby.compact || !is_whole {
            continue;
        }
        let fed = usize::try_from(resolver.state().position().index.0)?;
        let upto = usize::try_from(checkpoint.index.0)?;
        ensure!(upto <= log.len(), "the checkpoint is ahead of the log");
        if fed < upto && resolver.feed_all(&log[fed..upto])?.is_some() {
            // The caller checks how etcd-syncer handled the undecidable entry.
            break;
        }
        if resolver.tally.disagreements.contains_key("FormerRecord") {
            break;
        }
        let ours = resolver.contents()?;
        let mut found = Vec::new();
        keys(&mut found, &ours, &there);
        known(&mut found, &ours, &there);
        let revisions = (checkpoint.revision.0, checkpoint.compact_revision.0);
        if revisions != (ours.revision, ours.compact) {
            found.push(format!("the checkpoint has revisions {revisions:?}"));
        }
        if !found.is_empty() {
            let place = format!("revision {revision}, at entry {upto}");
            let lines = found.into_iter().map(|line| format!("{place}: {line}"));
            return Ok((compared, lines.collect()));
        }
        compared += 1;
    }
    Ok((compared, Vec::new()))
}

/// Each user's roles and `no_password` option.
fn users(contents: &MemberContents) -> BTreeMap<String, (Vec<String>, bool)> {
    let users = contents.users.iter().filter(|(name, _)| *name != SYNCER_USER);
    users.map(|(name, user)| (name.clone(), (user.roles.clone(), user.no_password))).collect()
}

/// Checks that the stored hashes are equal, unless each member computes its own.
fn password(name: &str, primary: &User, standby: &User, own_hashes: bool) -> Option<String> {
    let (Secret::Exactly(a), Secret::Exactly(b)) = (&primary.password, &standby.password) else {
        return None;
    };
    let is_hash = |hash: &Bytes| hash.starts_with(b"$2");
    // A user who cannot log in to the primary has an unusable password on the standby. 3.4 stores a
    // password even for a `no_password` user.
    let is_unusable = primary.no_password || (a.is_empty() && is_hash(b));
    let is_another = own_hashes && is_hash(a) && is_hash(b);
    (a != b && !is_unusable && !is_another).then(|| format!("user {name}: another password"))
}

/// The access that each role grants. Permissions of the root role are ignored, as it allows
/// everything.
fn roles(
    contents: &MemberContents,
    without: Option<&AuthReport>,
) -> BTreeMap<String, BTreeMap<(Bytes, Bytes), u8>> {
    let mut all = BTreeMap::new();
    for (name, permissions) in &contents.roles {
        let allowed: &mut BTreeMap<_, u8> = all.entry(name.clone()).or_default();
        let mut kinds = permissions.iter();
        let is_root = name == "root";
        kinds.by_ref().filter(|_| !is_root).for_each(|(kind, key, end): &Permission| {
            let bits = match kind {
                0 => 1,
                1 => 2,
                2 => 3,
                _ => return,
            };
            let shown = |bytes: &Bytes| bytes.escape_ascii().to_string();
            let place = (name.clone(), shown(key), shown(end));
            if without.is_none_or(|reported| !reported.permissions.contains(&place)) {
                *allowed.entry((key.clone(), end.clone())).or_default() |= bits;
            }
        });
    }
    all
}

/// The access of a role in a read-only standby, as the reference on security describes it.
fn withheld(allowed: &BTreeMap<(Bytes, Bytes), u8>) -> BTreeMap<(Bytes, Bytes), u8> {
    let mut withheld = BTreeMap::new();
    for ((key, end), bits) in allowed {
        if bits & 1 != 0 {
            withheld.insert((key.clone(), end.clone()), 1);
        }
        let name = match bits {
            2 => "-etcd-syncer-meta-/@write",
            3 => "-etcd-syncer-meta-/@readwrite",
            _ => continue,
        };
        let below = |key: &[u8]| Bytes::from([name.as_bytes(), b"/", key].concat());
        let end = match &end[..] {
            [] => Bytes::new(),
            [0] => format!("{name}0").into(),
            end => below(end),
        };
        withheld.insert((below(key), end), 1);
    }
    withheld
}

fn each<K: Ord + Debug, V: Debug + PartialEq>(
    found: &mut Vec<String>,
    what: &str,
    primary: &BTreeMap<K, V>,
    standby: &BTreeMap<K, V>,
) {
    let all: BTreeSet<&K> = primary.keys().chain(standby.keys()).collect();
    for key in all {
        let a = primary.get(key);
        let b = standby.get(key);
        if a != b {
            found.push(format!("{what} {key:?}: primary {a:?}, standby {b:?}"));
        }
    }
}
