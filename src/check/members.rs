//! Implements `check --members`: verifies that all voters of the primary contain the same data.
//!
//! Members can diverge through etcd bugs or disk faults, which goes unnoticed until the diverged
//! member becomes the leader. Each member is asked for a hash of its database at a common revision.
//! A member applies no writes while it computes the hash, so the members are queried one at a time,
//! the leader last.
//!
//! # Source
//! etcd `server/storage/mvcc/kvstore.go`, `hashByRev`: the hash depends on the compact revision.

use std::time::Duration;

use etcd_client::GetOptions;
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Cluster, MemberStatus, Role, over};
use etcd_syncer_replica::standby::read_users_of;
use itertools::Itertools as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::leases_and_users::users_unreadable;

#[derive(Clone, Debug, serde::Serialize)]
pub struct Member {
    /// In hexadecimal.
    pub id: String,
    pub name: String,
    pub endpoint: String,
    pub version: String,
    pub is_leader: bool,
    pub keys: i64,
    pub digest: u32,
    /// `None` if any member may run etcd 3.4, which does not report the auth revision.
    pub auth_revision: Option<u64>,
    /// A digest of users and roles, used when `auth_revision` is `None`.
    pub users_digest: Option<u64>,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct MembersReport {
    /// The revision at which all digests were computed.
    pub revision: i64,
    pub members: Vec<Member>,
    /// The voters that do not respond, each with the reason.
    pub unreachable: Vec<Message>,
    pub verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Same,
    /// A majority of the voters agree, and the members with these ids differ from it.
    Off(Vec<String>),
    /// The members differ, and no majority of the voters agrees.
    Unclear,
}

/// Attempts at the comparison, which a concurrent compaction or change of users can disturb.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);
const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";

/// A connection to a single member.
struct MemberConnection {
    cluster: Cluster,
    client: ClusterConfig,
    status: MemberStatus,
    name: String,
}

impl MemberConnection {
    async fn connect(primary: &ClusterConfig, endpoint: &str) -> Result<Self, Fatal> {
        let client = ClusterConfig { endpoints: vec![endpoint.to_owned()], ..primary.clone() };
        let cluster = client.connect(Role::PRIMARY).await?;
        let status = cluster.status().await?;
        Ok(Self { cluster, client, status, name: String::new() })
    }
}

/// Compares all voters of a cluster, including those that are not among the endpoints of `primary`.
pub async fn compare(primary: &ClusterConfig) -> Result<MembersReport, Fatal> {
    let voters = connect_voters(primary).await?;
    let mut attempts = 0;
    loop {
        attempts += 1;
        match read_and_compare(&voters).await {
            // Confirm a difference with a second attempt: users may have changed between two
            // responses.
            Ok(report) if report.verdict == Verdict::Same || attempts >= 2 => return Ok(report),
            Err(error) if attempts == ATTEMPTS_MAX => return Err(error),
            Ok(_) | Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

struct Voters {
    /// The reachable voters, with the leader last.
    peers: Vec<MemberConnection>,
    /// A description of each unreachable voter.
    unreachable: Vec<Message>,
}

async fn connect_voters(primary: &ClusterConfig) -> Result<Voters, Fatal> {
    let any = primary.connect(Role::PRIMARY).await?;
    let listed = any.member_list().await?;
    let mut found: Vec<MemberConnection> = Vec::new();
    for endpoint in &primary.endpoints {
        // An unreachable voter is reported in the next loop.
        if let Ok(peer) = MemberConnection::connect(primary, endpoint).await
            && found.iter().all(|known| known.status.member != peer.status.member)
        {
            found.push(peer);
        }
    }
    let mut peers = Vec::new();
    let mut unreachable = Vec::new();
    for member in listed.into_iter().filter(|member| !member.is_learner) {
        let at = found.iter().position(|peer| peer.status.member == member.id);
        let mut peer = at.map(|at| found.swap_remove(at));
        let mut why = Message::plain("no client URL");
        for url in &member.client_urls {
            if peer.is_some() {
                break;
            }
            match MemberConnection::connect(primary, url).await {
                Ok(found) if found.status.member == member.id => peer = Some(found),
                Ok(_) => why = message!["another member responds at ", url.escaped()],
                Err(error) => why = error.message,
            }
        }
        match peer {
            Some(peer) => peers.push(MemberConnection { name: member.name, ..peer }),
            None => unreachable
                .push(message![format!("member {} ({}): ", member.id, member.name.escaped()), why]),
        }
    }
    peers.sort_by_key(|peer| peer.status.is_leader());
    Ok(Voters { peers, unreachable })
}

/// Reads each member's digest at one common revision, and compares them.
async fn read_and_compare(Voters { peers, unreachable }: &Voters) -> Result<MembersReport, Fatal> {
    let mut revision = i64::MAX;
    for peer in peers {
        let status = peer.cluster.status().await?;
        revision = revision.min(status.revision.0);
    }
    let is_older = |peer: &MemberConnection| peer.status.version.starts_with("3.4.");
    let has_auth_status = unreachable.is_empty() && !peers.iter().any(is_older);
    let mut members = Vec::new();
    let mut compacted = None;
    let all = BoundedRange::unchecked(KeyRange::from("\0".into()));
    for peer in peers {
        let cluster = &peer.cluster;
        let counted = over(&all, GetOptions::new())
            .with_count_only()
            .with_serializable()
            .with_revision(revision);
        let keys = cluster
            .get(all.start(), counted)
            .await
            .map_err(|failure| cluster.fatal("count the keys of", &failure))?;
        let digest = cluster.hash_kv(revision).await?;
        let headers = [keys.header(), digest.header()];
        if headers.iter().flatten().any(|header| header.member_id() != peer.status.member.0) {
            return Err(fatal![
                Cause::CannotTell,
                format!("several members respond at {}", cluster.endpoint()),
                hint = "list the members' own URLs in --primary-endpoints"
            ]);
        }
        if *compacted.get_or_insert(digest.compact_version()) != digest.compact_version() {
            return Err(fatal![
                Cause::CannotTell,
                "the primary is compacted faster than its members can be compared"
            ]);
        }
        let mut member = Member {
            id: peer.status.member.to_string(),
            name: peer.name.clone(),
            endpoint: peer.client.endpoints.concat(),
            version: peer.status.version.clone(),
            is_leader: peer.status.is_leader(),
            keys: keys.count(),
            digest: digest.hash(),
            auth_revision: None,
            users_digest: None,
        };
        if has_auth_status {
            member.auth_revision = Some(auth_revision(cluster).await?);
        } else {
            member.users_digest = Some(users_digest(&peer.client).await?);
        }
        members.push(member);
    }
    let verdict = compare_digests(&members, peers.len() + unreachable.len());
    Ok(MembersReport { revision, members, unreachable: unreachable.clone(), verdict })
}

/// The auth revision of the responding member. No member of the cluster may run etcd 3.4:
/// AuthStatus goes through the raft log, and versions before 3.4.31 panic when they apply that
/// entry.
async fn auth_revision(cluster: &Cluster) -> Result<u64, Fatal> {
    let request = etcdpb::AuthStatusRequest {};
    let response: etcdpb::AuthStatusResponse = cluster
        .send(AUTH_STATUS, &request)
        .await
        .map_err(|failure| cluster.fatal("read the auth revision of", &failure))?;
    Ok(response.auth_revision)
}

async fn users_digest(member: &ClusterConfig) -> Result<u64, Fatal> {
    let member = member.cluster(Role::PRIMARY, Duration::ZERO);
    let users = read_users_of(&member).await.map_err(users_unreadable("primary"))?;
    Ok(xxh3_64(format!("{users:?}").as_bytes()))
}

/// `voters` is the total number of voters in the cluster, including unreachable ones.
fn compare_digests(members: &[Member], voters: usize) -> Verdict {
    let contents =
        |member: &Member| (member.keys, member.digest, member.auth_revision, member.users_digest);
    let groups = members.iter().counts_by(contents);
    if groups.len() < 2 {
        return Verdict::Same;
    }
    let Some((majority, _)) = groups.into_iter().find(|(_, count)| count * 2 > voters) else {
        return Verdict::Unclear;
    };
    let off = members.iter().filter(|member| contents(member) != majority);
    Verdict::Off(off.map(|member| member.id.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str, digest: u32, auth_revision: u64) -> Member {
        Member {
            id: id.to_owned(),
            name: String::new(),
            endpoint: String::new(),
            version: String::new(),
            is_leader: false,
            keys: 1,
            digest,
            auth_revision: Some(auth_revision),
            users_digest: None,
        }
    }

    #[test]
    fn members_that_differ_from_the_majority_are_reported() {
        let a = member("a", 1, 1);
        let b = member("b", 1, 1);
        let c = member("c", 2, 1);
        let d = member("d", 1, 2);
        let off = |ids: &[&str]| Verdict::Off(ids.iter().map(ToString::to_string).collect());
        for (members, voters, expected) in [
            (vec![&a, &b], 3, Verdict::Same),
            (vec![&a, &b, &c], 3, off(&["c"])),
            (vec![&a, &d, &b], 3, off(&["d"])),
            (vec![&a, &c, &d], 3, Verdict::Unclear),
            (vec![&a, &c], 2, Verdict::Unclear),
            (vec![&a, &b, &c], 5, Verdict::Unclear),
        ] {
            let members: Vec<Member> = members.into_iter().cloned().collect();
            assert_eq!(compare_digests(&members, voters), expected);
        }
    }
}
