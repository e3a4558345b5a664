//! Determines the request size limit and the quota of each member of a cluster for `attach`,
//! `seed` and `rejoin`, using only read requests.
//!
//! A member rejects an oversized gRPC message before reading it, and states the limit in the error.
//! The probe is therefore a serializable read of an oversized key, which adds no entry to the log.
//!
//! # Source
//! etcd 3.4 to 3.7 `server/etcdserver/api/v3rpc/grpc.go`, Server: messages may be longer than
//! `--max-request-bytes` by `grpcOverheadBytes`.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_client::{Error, GetOptions};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{Cluster, ClusterOptions, Role, exceeded_message_limit};
use etcd_syncer_net::peer::member_flags::Flags;
use etcd_syncer_replica::standby::Space;
use futures_util::future::join_all;
use itertools::Itertools as _;

use crate::check_rules::REQUEST_BYTES;
use crate::primary::RESPONSE_TIMEOUT;

/// etcd's `grpcOverheadBytes`: how much a message may exceed `--max-request-bytes`.
const OVERHEAD_BYTES: u64 = 512 << 10;
/// The largest probe. No member should have to allocate more for a single request.
const PROBE_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestLimits {
    pub(super) name: String,
    /// The member's `--max-request-bytes`.
    pub(super) request_bytes: u64,
    /// The member's `--quota-backend-bytes`, unless the quota is disabled or cannot be read.
    pub(super) quota_bytes: Option<u64>,
    /// Empty if the member does not show them.
    pub(super) flags: Flags,
}

pub(super) struct ClusterLimits {
    /// The limits of each reachable voter.
    pub(super) members: Vec<RequestLimits>,
    /// The names of the other voters.
    pub(super) unreachable: Vec<String>,
}

/// Queries the limits of each voter.
pub(super) async fn of(
    members: &[Member],
    endpoints: &[String],
    session: &AuthSession,
) -> ClusterLimits {
    let mut urls: Vec<&String> = endpoints.iter().collect();
    let advertised = members.iter().flat_map(|member| &member.client_urls);
    urls.extend(advertised.filter(|url| !endpoints.contains(url)));
    let reachable = join_all(urls.into_iter().map(|url| connect_member(url, session))).await;
    // A member may have several URLs.
    let reachable: BTreeMap<MemberId, ReachableMember> =
        reachable.into_iter().flatten().map(|member| (member.id, member)).collect();
    let queries = members.iter().filter(|member| !member.is_learner).map(|member| async {
        let name = match member.name.as_str() {
            "" => member.id.to_string(),
            name => name.to_owned(),
        };
        let reachable = reachable.get(&member.id).ok_or_else(|| name.clone())?;
        query_limits(reachable, &name).await.ok_or(name)
    });
    let (members, unreachable) = join_all(queries).await.into_iter().partition_result();
    ClusterLimits { members, unreachable }
}

/// The `--max-request-bytes` at each of the cluster's endpoints that responds.
pub async fn request_limits_at_endpoints(cluster: &Cluster) -> Vec<u64> {
    at_endpoints(cluster).await.iter().map(|member| member.request_bytes).collect()
}

pub(super) async fn at_endpoints(cluster: &Cluster) -> Vec<RequestLimits> {
    let queries = cluster.endpoints().iter().map(|url| async {
        let member = connect_member(url, cluster.session()).await?;
        query_limits(&member, url).await
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// A member that responded to a status request.
struct ReachableMember {
    id: MemberId,
    member: Cluster,
    quota_bytes: Option<u64>,
}

async fn connect_member(url: &str, session: &AuthSession) -> Option<ReachableMember> {
    let options = ClusterOptions {
        role: Role::STANDBY,
        endpoints: vec![url.to_owned()],
        timeout: RESPONSE_TIMEOUT,
        retry_timeout: Duration::ZERO,
        needs_leader: false,
    };
    let member = Cluster::new(options, session.clone());
    let status = member.try_status().await.ok()?;
    let space = Space::of(&member, &status).await;
    Some(ReachableMember { id: status.member, member, quota_bytes: space.map(|space| space.quota) })
}

async fn query_limits(reachable: &ReachableMember, name: &str) -> Option<RequestLimits> {
    let member = &reachable.member;
    let flags = Flags::fetch(member.session().tls(), member.endpoint(), RESPONSE_TIMEOUT)
        .await
        .unwrap_or_default();
    let flag_bytes = flags.number("max-request-bytes").unwrap_or(REQUEST_BYTES);
    Some(RequestLimits {
        name: name.to_owned(),
        request_bytes: probe_request_limit(member, flag_bytes).await?,
        quota_bytes: reachable.quota_bytes,
        flags,
    })
}

/// The largest request that the member accepts. The value of its flag is only a starting
/// point: a configuration file or an environment variable may set a different limit.
async fn probe_request_limit(member: &Cluster, flag_bytes: u64) -> Option<u64> {
    let connection = member.connection_without_login().await.ok()?;
    let mut probe_bytes = flag_bytes.saturating_add(OVERHEAD_BYTES + 1);
    while probe_bytes <= PROBE_BYTES_MAX {
        let name = vec![b'-'; usize::try_from(probe_bytes).ok()?];
        let options = GetOptions::new().with_serializable().with_count_only();
        let mut kv = connection.client.kv_client();
        let timeout = RESPONSE_TIMEOUT + Duration::from_secs(probe_bytes >> 20);
        let response = tokio::time::timeout(timeout, kv.get(name, Some(options))).await;
        match response.ok()? {
            Ok(_) => probe_bytes *= 2,
            Err(Error::GRpcStatus(status)) => match exceeded_message_limit(status.message()) {
                Some(limit) => return Some(limit.saturating_sub(OVERHEAD_BYTES)),
                // The member read the whole message, and rejected it for another reason such as
                // auth.
                None if status.code() != tonic::Code::Unavailable => probe_bytes *= 2,
                None => return None,
            },
            Err(_) => return None,
        }
    }
    Some(PROBE_BYTES_MAX)
}
