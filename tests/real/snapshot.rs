//! Tests reading databases and saved snapshots of each etcd version, against the responses of the
//! member that wrote them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Client, CompactionOptions, DeleteOptions,
    LeaseGrantOptions, Permission, PutOptions, RoleRevokePermissionOptions, Txn, TxnOp,
    UserAddOptions,
};
use etcd_syncer_fakes::snapshot::compare::{assert_equal, elements};
use etcd_syncer_fakes::snapshot::judge::ReferenceReader;
use etcd_syncer_harness::{
    CaptureBlocking as _, Cluster, Keys, LeaseInfo, Version, Workload, on, read_keys, read_leases,
};
use etcd_syncer_model::pipeline::resolve::{
    DigestKey, Login, Password, PrimaryState, ResolverSettings, Rules,
};
use etcd_syncer_model::snapshot::bbolt::BboltError;
use etcd_syncer_model::snapshot::{
    Contents, DatabaseError, DbFile, FileForm, check_hash, digests, read, value,
};

/// The type, key and range end of a permission.
type Granted = (i32, Vec<u8>, Vec<u8>);

/// A member's state, as reported by its client API.
#[derive(Debug)]
struct Responses {
    keys: Keys,
    revision: i64,
    compact_revision: i64,
    hash_kv: u32,
    leases: BTreeMap<i64, LeaseInfo>,
    users: BTreeMap<String, Vec<String>>,
    roles: BTreeMap<String, Vec<Granted>>,
    auth_revision: Option<u64>,
    alarms: Vec<(u64, i32)>,
    members: Vec<(u64, String, Vec<String>, bool)>,
    /// The index of the last entry that wrote a key, a user or a role.
    written: u64,
    applied: u64,
    term: u64,
}

const ROOT: &str = "--user=root:secret";

/// Writes every kind of data that a database can contain. Returns the revision that deletes a key
/// and puts it again.
async fn fill(cluster: &Cluster) -> Result<i64> {
    let mut client = cluster.client().await?;
    let work = Workload::new(17).keys(80).operations(500);
    work.run(cluster).await?;
    for (id, ttl) in [(4242, 4000), (-5, 700), (11, 650)] {
        let options = LeaseGrantOptions::new().with_id(id);
        client.lease_grant(ttl, Some(options)).await?;
    }
    let leased = |id| Some(PutOptions::new().with_lease(id));
    client.put("leased/a", "1", leased(4242)).await?;
    client.put("leased/b", "2", leased(-5)).await?;
    client.put("leased/c", "3", leased(4242)).await?;
    client.put("leased/c", "4", None).await?;
    client.put("large", vec![b'v'; 300_000], None).await?;
    client.put("empty", "", None).await?;
    client.put(vec![0, 0xff, 0], vec![0, 0xff], None).await?;
    let status = client.status().await?;
    let revision = status.header().context("no header")?.revision();
    let physical = Some(CompactionOptions::new().with_physical());
    client.compact(revision - 30, physical).await?;
    let more = Workload::new(18).keys(80).operations(120).prefix("more/");
    more.run(cluster).await?;

    // Delete a key and put it again in one revision.
    client.put("zz/m", "1", None).await?;
    let everything = DeleteOptions::new().with_from_key();
    let reput = Txn::new()
        .and_then([TxnOp::delete("zz/", Some(everything)), TxnOp::put("zz/m", "2", None)]);
    let response = client.txn(reput).await?;
    let reput = response.header().context("no header")?.revision();
    client.put("last", "1", None).await?;
    client.delete("last", None).await?;
    users(&mut client).await?;
    Ok(reput)
}

async fn users(client: &mut Client) -> Result<()> {
    for role in ["ranges", "one", "empty", "gone"] {
        client.role_add(role).await?;
    }
    for permission in [
        Permission::read("k"),
        Permission::write("k").with_range_end("z"),
        Permission::read_write("a").with_from_key(),
        Permission::read("p/").with_prefix(),
    ] {
        client.role_grant_permission("ranges", permission).await?;
    }
    client.role_grant_permission("one", Permission::read_write("one")).await?;
    client.role_grant_permission("gone", Permission::read("one")).await?;
    let revoked = None::<RoleRevokePermissionOptions>;
    client.role_revoke_permission("gone", "one", revoked).await?;
    for user in ["root", "alice", "bob"] {
        client.user_add(user, "secret", None).await?;
    }
    let no_password = UserAddOptions::new().with_no_pwd();
    client.user_add("cert", "", Some(no_password)).await?;
    for (user, role) in [("root", "root"), ("alice", "ranges"), ("alice", "one"), ("cert", "one")] {
        client.user_grant_role(user, role).await?;
    }
    client.user_change_password("bob", "other").await?;
    Ok(())
}

async fn query(cluster: &Cluster, version: Version, written: u64) -> Result<Responses> {
    let mut client = cluster.client().await?;
    let (revision, keys) = read_keys(&client).await?;
    let hash = client.hash_kv(0).await?;
    let mut users = BTreeMap::new();
    for user in client.user_list().await?.users() {
        users.insert(user.clone(), client.user_get(user.as_str()).await?.roles().to_vec());
    }
    let mut roles = BTreeMap::new();
    for role in client.role_list().await?.roles() {
        let permissions = client.role_get(role.as_str()).await?.permissions();
        let permissions = permissions.iter();
        let permissions =
            permissions.map(|one| (one.get_type(), one.key().to_vec(), one.range_end().to_vec()));
        roles.insert(role.clone(), permissions.collect());
    }
    let members = client.member_list().await?;
    let members = members.members().iter().map(|member| {
        let name = member.name().to_owned();
        let urls = member.peer_urls().to_vec();
        (member.id(), name, urls, member.is_learner())
    });
    let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    let alarms = alarms.alarms().iter();
    let status = client.status().await?;
    Ok(Responses {
        keys,
        revision,
        compact_revision: hash.compact_version(),
        hash_kv: hash.hash(),
        leases: read_leases(&client).await?,
        users,
        roles,
        auth_revision: match version {
            Version::V3_4 => None,
            Version::V3_5 | Version::V3_6 | Version::V3_7 => {
                let response = cluster.etcdctl(&["auth", "status"]).await?;
                let number = response.rsplit(' ').next().context("an empty response")?;
                Some(number.trim().parse()?)
            }
        },
        alarms: alarms.map(|alarm| (alarm.member_id(), alarm.alarm() as i32)).collect(),
        members: members.collect(),
        written,
        applied: status.raft_applied_index(),
        term: status.raft_term(),
    })
}

fn assert_matches_responses(
    contents: &Contents,
    file: &DbFile,
    responses: &Responses,
) -> Result<()> {
    assert_eq!(contents.revision.0, responses.revision);
    assert_eq!(contents.compaction.revision().0, responses.compact_revision);
    assert!(!contents.compaction.is_pending());
    assert_eq!(contents.keys.len(), responses.keys.len());
    for (key, (name, stored)) in contents.keys.iter().zip(&responses.keys) {
        let found = etcd_syncer_harness::Stored {
            value: value(file, key.value)?.to_vec(),
            create_revision: key.created.0,
            mod_revision: key.modified.0,
            version: key.version,
            lease: key.lease.0,
        };
        assert_eq!((key.key, &found), (name.as_slice(), stored));
    }
    let leases = contents.leases.iter();
    let leases: Vec<_> = leases.map(|lease| (lease.id.0, lease.ttl, lease.remaining)).collect();
    let granted = responses.leases.iter();
    let granted: Vec<_> = granted.map(|(id, lease)| (*id, lease.granted_ttl, 0)).collect();
    assert_eq!(leases, granted);
    assert_eq!(contents.orphans, 0);
    // etcd 3.4 stores its consistent index only with writes of keys, users and roles.
    let index = contents.raft.index.0;
    match contents.raft.term {
        Some(_) => assert!(index > responses.applied, "{index} {responses:?}"),
        None => assert_eq!(index, responses.written),
    }
    let alarms = contents.alarms.iter().map(|(member, kind)| (member.0, *kind));
    assert_eq!(alarms.collect::<Vec<_>>(), responses.alarms);
    let members = contents.cluster.members.iter().map(|member| {
        (member.id.0, member.name.clone(), member.peer_urls.clone(), member.is_learner)
    });
    assert_eq!(members.collect::<Vec<_>>(), responses.members);
    assert!(contents.unknown_buckets.is_empty(), "{:?}", contents.unknown_buckets);
    assert_auth(contents, responses);
    Ok(())
}

fn assert_auth(contents: &Contents, responses: &Responses) {
    assert!(contents.auth.is_enabled());
    if let Some(revision) = responses.auth_revision {
        assert_eq!(contents.auth.revision(), revision);
    }
    let users = contents.auth.users().iter();
    let users = users.map(|(name, user)| (name.clone(), user.roles.clone()));
    assert_eq!(users.collect::<BTreeMap<_, _>>(), responses.users);
    let mut hashes = BTreeSet::new();
    for (name, user) in contents.auth.users() {
        match (&user.password, user.login) {
            (Password::Hash(hash), Login::Password) => {
                let hash = hash.expose();
                assert!(hash.starts_with(b"$2a$04$") && hash.len() == 60, "{name}");
                hashes.insert(hash.clone());
            }
            (Password::None, Login::NoPassword) => assert_eq!(name, "cert"),
            other => panic!("{name}: {other:?}"),
        }
    }
    assert_eq!(hashes.len(), 3);
    let roles = contents.auth.roles().iter().map(|(name, role)| {
        let permissions = role.permissions().iter();
        let permissions =
            permissions.map(|one| (one.kind, one.key.to_vec(), one.range_end.to_vec()));
        (name.clone(), permissions.collect())
    });
    assert_eq!(roles.collect::<BTreeMap<_, Vec<_>>>(), responses.roles);
}

/// Asserts that the version-specific metadata is read: cluster and storage version, term, and
/// voters.
fn assert_version_metadata(contents: &Contents, responses: &Responses, version: Version) {
    let cluster_version = format!("{}.0", version.minor());
    let cluster = &contents.cluster;
    assert_eq!(cluster.version.as_ref(), Some(&cluster_version));
    let is_new = matches!(version, Version::V3_6 | Version::V3_7);
    assert_eq!(cluster.storage_version, is_new.then_some(cluster_version));
    let term = (version != Version::V3_4).then_some(responses.term);
    assert_eq!(contents.raft.term.map(|term| term.0), term);
    let voters = contents.raft.conf_state.as_ref().map(|state| state.voters.clone());
    let ids = cluster.members.iter().map(|member| member.id).collect();
    assert_eq!(voters, (version != Version::V3_4).then_some(ids));
    let format = match version {
        Version::V3_4 => "3.4 or older",
        Version::V3_5 => "3.5",
        Version::V3_6 => "3.6.0",
        Version::V3_7 => "3.7.0",
    };
    assert_eq!(contents.format(), format);
}

fn assert_state(contents: &Contents, file: &DbFile, responses: &Responses) -> Result<PrimaryState> {
    let key = DigestKey::new(&[9; 32]);
    let settings = ResolverSettings {
        digest_key: key.clone(),
        lease_ttl_min: 2,
        rules: Rules::of(etcd_syncer_model::pipeline::resolve::Version::new(3, 6, 14))?,
        voters: 1,
    };
    let found = digests(file, &contents.keys, &key)?;
    let state = contents.primary_state(settings, |place, _| found[place]);
    assert_eq!(state.position(), contents.position());
    assert_eq!(state.keys().len(), responses.keys.len());
    for ((name, meta), (expected, stored)) in state.keys().zip(&responses.keys) {
        assert_eq!(name, expected.as_slice());
        assert_eq!(meta.digest, key.digest(&stored.value));
        assert_eq!((meta.modified.0, meta.lease.0), (stored.mod_revision, stored.lease));
    }
    for ((id, lease), (expected, reported)) in state.leases().zip(&responses.leases) {
        assert_eq!((id.0, lease.ttl()), (*expected, reported.granted_ttl));
        let attached = reported.keys.iter().map(Vec::as_slice);
        assert!(lease.keys().eq(attached), "lease {id}");
    }
    assert_eq!(state.leases().len(), responses.leases.len());
    assert_eq!(state.auth(), &contents.auth);
    let alarms = state.alarms().raised();
    assert_eq!(alarms.collect::<Vec<_>>(), contents.alarms);
    Ok(state)
}

async fn check(version: Version) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut cluster = Cluster::builder(version).start().await?;
    let reput = fill(&cluster).await?;
    let mut client = cluster.client().await?;
    // Use the raft index: etcd responds to a write just before its applied index advances.
    let written = client.status().await?.raft_index();
    let mut member = AlarmOptions::new();
    member.with_member(cluster.member_id(0)?);
    client.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(member)).await?;
    let responses = query(&cluster, version, written).await?;
    assert_eq!((responses.alarms.len(), responses.users.len(), responses.roles.len()), (1, 4, 4));
    assert!(responses.leases.len() > 3 && responses.leases[&4242].keys.len() == 1);
    client.auth_enable().await?;

    let saved = directory.path().join("saved");
    let path = saved.to_str().context("a path that is not UTF-8")?;
    cluster.etcdctl(&[ROOT, "snapshot", "save", path]).await?;
    let database = cluster.database(0)?;
    let in_use = DbFile::open(&database).err().context("opened a database that is in use")?;
    assert!(in_use.to_string().contains("is in use by a running etcd"), "{in_use}");
    cluster.stop(0).await?;

    for (path, form) in [(saved, FileForm::Saved), (database, FileForm::Plain)] {
        let file = DbFile::open(&path)?;
        assert_eq!(check_hash(&file)?, form);
        let contents = read(&file)?;
        assert_matches_responses(&contents, &file, &responses)?;
        assert_version_metadata(&contents, &responses, version);
        let state = assert_state(&contents, &file, &responses)?;
        let reputs: Vec<_> = contents.reputs.iter().map(|(at, key)| (at.0, &**key)).collect();
        assert!(reputs.contains(&(reput, b"zz/m")), "{reputs:?}");
        let restored = state.reputs().flat_map(|(at, keys)| keys.map(move |key| (at.0, key)));
        assert_eq!(restored.collect::<Vec<_>>(), reputs);

        let bytes = std::fs::read(&path)?;
        let reference = ReferenceReader::read(&bytes);
        assert_eq!(reference.hash_kv(), responses.hash_kv);
        assert_eq!(elements(&bytes), reference);
        assert_equal(&contents, &bytes, &reference.keyspace());
        if form == FileForm::Saved {
            assert_damage_is_found(&bytes, &contents)?;
        }
    }
    Ok(())
}

/// Asserts that truncated and modified copies of a saved snapshot are detected.
fn assert_damage_is_found(saved: &[u8], contents: &Contents) -> Result<()> {
    let length = contents.database.database_bytes();
    assert_eq!(saved.len() as u64, length + 32);
    let mut changed = saved.to_vec();
    changed[saved.len() / 2] ^= 1;
    let error = check_hash(changed.as_slice()).err().context("changed")?;
    assert!(error.to_string().contains("does not match its content"), "{error}");

    let without_hash = &saved[..saved.len() - 32];
    assert_eq!(check_hash(without_hash)?, FileForm::Plain);
    assert_eq!(read(without_hash)?.revision, contents.revision);
    let cut_hash = &saved[..saved.len() - 5];
    let error = check_hash(cut_hash).err().context("half a hash")?;
    assert!(error.to_string().contains("not a whole number of pages"), "{error}");
    let truncated = &saved[..saved.len() - 4096];
    let error = read(truncated).err().context("a page is missing")?;
    let is_truncated = matches!(error, DatabaseError::Bbolt(BboltError::Truncated { .. }));
    assert!(is_truncated, "{error}");
    let error = check_hash(truncated).err().context("a page is missing")?;
    assert!(error.to_string().contains("does not match its content"), "{error}");
    Ok(())
}

/// Checks a database whose last revision is a deletion that has been compacted.
async fn check_compacted_tail(version: Version) -> Result<()> {
    let mut cluster = Cluster::builder(version).start().await?;
    let mut client = cluster.client().await?;
    client.put("kept", "1", None).await?;
    client.put("gone", "1", None).await?;
    let response = client.delete("gone", None).await?;
    let revision = response.header().context("no header")?.revision();
    let physical = Some(CompactionOptions::new().with_physical());
    client.compact(revision, physical).await?;
    cluster.stop(0).await?;
    let file = DbFile::open(&cluster.database(0)?)?;
    let contents = read(&file)?;
    assert_eq!((contents.revision.0, contents.compaction.revision().0), (4, 4));
    let keys: Vec<_> = contents.keys.iter().map(|key| key.key).collect();
    assert_eq!(keys, [b"kept"]);
    // Before 3.4.34, etcd also deletes the tombstone at the compact revision.
    let deletes_tombstone = version.is_3_4_before(34)?;
    assert_eq!(contents.records, if deletes_tombstone { 1 } else { 2 });
    Ok(())
}

/// Checks a database restored with `--bump-revision`, before its member has started.
async fn check_bumped(version: Version) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let cluster = Cluster::builder(version).start().await?;
    let mut client = cluster.client().await?;
    for value in ["1", "2"] {
        client.put("a", value, None).await?;
    }
    client.put("b", "1", None).await?;
    let saved = directory.path().join("saved");
    let path = saved.to_str().context("a path that is not UTF-8")?;
    cluster.etcdctl(&["snapshot", "save", path]).await?;
    let restored = restore(&cluster, &saved, &directory.path().join("restored"))?;
    let contents = read(DbFile::open(&restored)?)?;
    assert_eq!((contents.revision.0, contents.compaction.revision().0), (1004, 1004));
    assert!(contents.compaction.is_pending());
    assert_eq!((contents.records, contents.keys.len()), (4, 2));
    let a = contents.keys.find(b"a").context("a is live")?;
    assert_eq!((a.created.0, a.modified.0, a.version), (2, 3, 2));
    Ok(())
}

/// Restores `saved` with a bumped revision, and returns the path of the new database.
fn restore(cluster: &Cluster, saved: &Path, directory: &Path) -> Result<PathBuf> {
    let etcdutl = cluster.binaries()?.etcdutl.as_ref().context("etcdutl")?;
    let output = Command::new(etcdutl)
        .args(["snapshot", "restore", "--bump-revision=1000", "--mark-compacted"])
        .arg("--data-dir")
        .arg(directory)
        .arg(saved)
        .capture_blocking()?;
    output.assert_success()?;
    Ok(directory.join("member/snap/db"))
}

async fn check_all(version: Version) -> Result<()> {
    check(version).await?;
    check_compacted_tail(version).await?;
    // etcdctl 3.4 has no `--bump-revision`.
    if version > Version::V3_4 {
        check_bumped(version).await?;
    }
    Ok(())
}

#[tokio::test]
async fn database_contents_match_the_responses_of_its_member() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], check_all).await
}
