//! Fetches a snapshot from a running primary, with the metadata that only a running member can
//! report. `seed` and `rejoin` use it, as does the raft source.
//!
//! From etcd 3.5 on, a database records the index and the term of its last entry. A database of 3.4
//! has no term, so the term is derived from the member's status before and after the snapshot.
//! Terms only increase, so an entry applied between two entries of the same term has that term.
//! The database contains every entry that was applied at the first status, even if its own index is
//! lower. Behind grpc-proxy any member may send the snapshot, so the status of each counts.
//!
//! # Source
//! etcd 3.4 `etcdserver/server.go`, `apply`: a member reports the term of its last applied entry,
//! and sets it right after the index. `mvcc/kvstore_txn.go`, `End`: the database's index is that of
//! the last entry that changed keys.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::log_position::MemberIds;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{ToMessage, join_failures};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, RaftPosition};
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_replica::install::SnapshotFile;
use futures_util::future::join_all;
use itertools::Itertools as _;

use super::diverged_members::DivergedMembers;

/// The metadata that a database file does not contain, as far as it is known.
#[derive(Clone, Debug)]
pub struct DatabaseOrigin {
    pub cluster: ClusterId,
    /// What the member reported identically before and after its snapshot. `None` behind
    /// grpc-proxy, and for a snapshot that was saved earlier.
    members: Option<Vec<Member>>,
    /// An entry in the snapshot whose term all later entries have too, or else the remedy for a
    /// database that records no term.
    applied: Result<LastEntry, &'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LastEntry {
    pub(crate) index: RaftIndex,
    pub(crate) term: Term,
}

/// Enough requests to reach every member through grpc-proxy, which takes them in turn.
const SAMPLES_OF_SEVERAL_MEMBERS: usize = 16;

/// The responses to consecutive status requests on one connection.
struct MemberStatus {
    cluster: ClusterId,
    responders: BTreeSet<MemberId>,
    members: Option<Vec<Member>>,
    /// The terms of the responders' last applied entries.
    terms: BTreeSet<Term>,
    /// The index of an entry that every responder has applied, in one of those terms.
    applied: RaftIndex,
}

/// Which entries a snapshot must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness<'a> {
    /// Those that its member has applied. This needs no quorum.
    Applied,
    /// All that were committed before the fetch, as the majority has applied them.
    Committed(&'a DivergedMembers),
}

/// Fetches a snapshot from the first member that serves one.
pub(crate) async fn fetch(
    primary: &ClusterConfig,
    file: &File,
    freshness: Freshness<'_>,
    bytes_max: u64,
) -> Result<DatabaseOrigin, Fatal> {
    let mut causes = Vec::new();
    for endpoint in &primary.endpoints {
        let member = ClusterConfig { endpoints: vec![endpoint.clone()], ..primary.clone() };
        match fetch_from(&member, file, freshness, bytes_max).await {
            Ok(origin) => return Ok(origin),
            Err(fatal) => causes.push(fatal.message),
        }
    }
    Err(Fatal::new(Cause::Failed, join_failures(causes)))
}

/// Adds the remedy to the error of a fetch, if the primary does not grant role root to its login.
pub(crate) async fn with_root_hint<T>(
    primary: &ClusterConfig,
    fetched: Result<T, Fatal>,
) -> Result<T, Fatal> {
    let error = match fetched {
        Ok(fetched) => return Ok(fetched),
        Err(error) => error,
    };
    let cluster = primary.cluster(Role::PRIMARY, Duration::ZERO);
    let members = Vec::from_iter(primary.endpoints.iter().map(|url| cluster.member(url)));
    let denials = join_all(members.iter().map(Cluster::root_denial)).await;
    if denials.iter().all(Option::is_none) {
        return Err(error);
    }
    Err(error
        .with_hint(
            "set --primary-user and --primary-password-file to a user with role root, or \
             --primary-cert to that user's certificate",
        )
        .with_hint("with --source watch, `seed` and `run` need only permission to read all keys"))
}

/// Fetches a current snapshot and determines its position in the raft log, ready for installation.
pub async fn fetch_target(
    primary: &ClusterConfig,
    file: &File,
    path: &Path,
    bytes_max: u64,
) -> Result<SnapshotFile, Fatal> {
    let diverged = DivergedMembers::find(primary).await;
    fetch_target_avoiding(primary, &diverged, file, path, bytes_max).await
}

/// Like [`fetch_target`], for a caller that has compared the members.
pub(super) async fn fetch_target_avoiding(
    primary: &ClusterConfig,
    diverged: &DivergedMembers,
    file: &File,
    path: &Path,
    bytes_max: u64,
) -> Result<SnapshotFile, Fatal> {
    let origin = fetch(primary, file, Freshness::Committed(diverged), bytes_max).await?;
    let unreadable = |error: &dyn ToMessage| {
        fatal![Cause::Failed, "cannot read the primary's database: ", error]
    };
    let source = DbFile::open(path).map_err(|error| unreadable(&error))?;
    let raft = snapshot::position(source).map_err(|error| unreadable(&error))?;
    origin.target(path, &raft)
}

async fn fetch_from(
    member: &ClusterConfig,
    file: &File,
    freshness: Freshness<'_>,
    bytes_max: u64,
) -> Result<DatabaseOrigin, Fatal> {
    let cluster = member.connect(Role::PRIMARY).await?;
    let before = MemberStatus::of(&cluster, freshness).await?;
    if let Freshness::Committed(diverged) = freshness
        && let Some(refusal) = diverged.refusal(&before.responders)
    {
        return Err(Fatal::new(Cause::Failed, refusal));
    }
    let copy = truncated(file).map_err(|error| {
        fatal![Cause::Failed, "cannot write the primary's snapshot to a file: {error}"]
    })?;
    let saved = cluster.download(copy, bytes_max).await;
    saved.map_err(|error| cluster.not_saved(&error))?;
    // Through a load balancer, only the same connection leads to the same member.
    let after = MemberStatus::of(&cluster, Freshness::Applied).await?;
    if before.cluster != after.cluster || before.members != after.members {
        return Err(fatal![
            Cause::Failed,
            "the primary's membership changed during the snapshot",
            hint = "run the command again"
        ]);
    }
    let term = before.terms.union(&after.terms).copied().exactly_one().ok();
    let term = term.filter(|_| after.responders.is_subset(&before.responders));
    let applied = term
        .map(|term| LastEntry { index: before.applied, term })
        .ok_or("the primary has elected a leader meanwhile, so run the command again");
    Ok(DatabaseOrigin { cluster: before.cluster, members: before.members, applied })
}

/// Truncates the file, which may contain a partial snapshot from another member.
fn truncated(file: &File) -> io::Result<File> {
    file.set_len(0)?;
    let mut copy = file.try_clone()?;
    copy.rewind()?;
    Ok(copy)
}

impl MemberStatus {
    async fn of(cluster: &Cluster, freshness: Freshness<'_>) -> Result<Self, Fatal> {
        let failed = |failure| cluster.fatal("query the members of", &failure);
        let members = cluster.try_member_list().await.map_err(failed)?;
        let voters = members.iter().flatten().filter(|member| !member.is_learner);
        let samples = match voters.count() {
            1 => 1,
            _ => SAMPLES_OF_SEVERAL_MEMBERS,
        };
        if freshness != Freshness::Applied {
            // A linearizable read makes a lagging member catch up.
            for _ in 0..samples {
                cluster.revision().await?;
            }
        }
        let first = cluster.status().await?;
        let mut found = Self {
            cluster: first.cluster,
            responders: BTreeSet::new(),
            members,
            terms: BTreeSet::from([first.term]),
            applied: RaftIndex(u64::MAX),
        };
        for _ in 0..samples {
            let status = cluster.status().await?;
            found.responders.insert(status.member);
            found.terms.insert(status.term);
            found.applied = found.applied.min(status.applied);
        }
        Ok(found)
    }
}

impl DatabaseOrigin {
    /// The origin of a saved snapshot, of which only the cluster id is known.
    pub fn of(cluster: ClusterId) -> Self {
        let remedy = "pass --primary-endpoints instead of --from, so that etcd-syncer fetches the \
                      snapshot itself";
        Self { cluster, members: None, applied: Err(remedy) }
    }

    /// The last entry that the database is known to contain.
    pub(crate) fn last_entry(&self, raft: &RaftPosition) -> Result<LastEntry, Fatal> {
        let index = raft.index;
        if let Some(term) = raft.term {
            return Ok(LastEntry { term, index });
        }
        match self.applied {
            Ok(applied) => Ok(LastEntry { index: index.max(applied.index), ..applied }),
            Err(remedy) => Err(fatal![
                Cause::Failed,
                "an etcd 3.4 database does not record the term of its last entry (index {index})",
                hint = remedy
            ]
            .with_id("term-unknown")),
        }
    }

    pub fn member_ids(&self, contents: &Contents) -> MemberIds {
        self.reported_member_ids().unwrap_or_else(|| contents.member_ids())
    }

    /// The voters and the learners, as the running member reported them.
    fn reported_member_ids(&self) -> Option<MemberIds> {
        self.members.as_deref().map(MemberIds::of)
    }

    /// Describes the database at `path` for installation.
    fn target(&self, path: &Path, raft: &RaftPosition) -> Result<SnapshotFile, Fatal> {
        let MemberIds { voters, learners } = self.reported_member_ids().unwrap_or_default();
        let LastEntry { term, index } = self.last_entry(raft)?;
        Ok(SnapshotFile { path: path.to_owned(), index, term, voters, learners })
    }

    pub fn voters<'a>(&'a self, contents: &'a Contents) -> impl Iterator<Item = &'a Member> {
        let members = self.members.as_ref().unwrap_or(&contents.cluster.members);
        members.iter().filter(|member| !member.is_learner)
    }
}
