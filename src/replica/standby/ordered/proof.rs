//! Proves that a connection to a peer port leads to the cluster at the standby's client port. The
//! cluster ID does not, because clusters with the same member names and peer URLs share one.
//!
//! The client API creates something with a random ID, which only the standby can then know. Another
//! cluster at the peer port gets no key or value, and its data does not change.

use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};
use etcd_syncer_base::text::message;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_net::client::Cluster;

use super::leader::{Leader, LeaderError, Member, TIMEOUT};
use super::proposal::{Proposal, REQUEST_IDS};

/// In seconds. The lease expires by itself if this process is killed.
const LEASE_TTL: i64 = 5;
/// The owner of the alarm. No stream name contains NUL.
const ALARM_OWNER: &str = "\0proof";

/// `alarms` are the standby's current ones.
pub(super) async fn prove(
    leader: &mut Leader,
    standby: &Cluster,
    alarms: &[(MemberId, AlarmType)],
) -> Result<(), LeaderError> {
    let is_raised = |kind: &AlarmType| {
        alarms.iter().any(|(member, raised)| raised == kind && freeze::is_member(*member))
    };
    match [AlarmType::Nospace, AlarmType::Corrupt].into_iter().find(is_raised) {
        Some(kind) => by_alarm(leader, standby, kind).await,
        None => by_lease(&mut leader.member, standby).await,
    }
}

/// Renews a new lease through the peer port.
pub(super) async fn by_lease(member: &mut Member, standby: &Cluster) -> Result<(), LeaderError> {
    let lease = LeaseId(fastrand::i64(1..));
    let granted = standby.grant(&[(lease, LEASE_TTL)]).await;
    granted.into_iter().collect::<Result<(), _>>().map_err(LeaderError::NoProof)?;
    let is_known = member.has_lease(lease).await;
    standby.revoke(&[lease]).await.map_err(LeaderError::NoProof)?;
    if is_known? { Ok(()) } else { Err(other_cluster(member)) }
}

/// Clears a new alarm through the peer port, because a frozen cluster grants no lease. A second
/// alarm of a `kind` that is already raised has no effect on clients, and ends with the freeze.
async fn by_alarm(
    leader: &mut Leader,
    standby: &Cluster,
    kind: AlarmType,
) -> Result<(), LeaderError> {
    let owner = freeze::member(leader.cluster, ALARM_OWNER, fastrand::u16(..));
    standby.alarm(AlarmAction::Activate, owner, kind).await.map_err(LeaderError::NoProof)?;
    let mut proposal = Proposal::new(leader.id, &leader.login, fastrand::u64(..REQUEST_IDS));
    proposal.push_alarm(AlarmAction::Deactivate, owner, kind);
    let proposed = match proposal.take() {
        Some(message) => leader.propose(message, TIMEOUT).await,
        None => Ok(()),
    };
    // These requests follow the proposal in the log.
    let remaining = standby.try_alarms().await;
    standby.alarm(AlarmAction::Deactivate, owner, kind).await.map_err(LeaderError::NoProof)?;
    proposed?;
    if remaining.map_err(LeaderError::NoProof)?.contains(&(owner, kind)) {
        return Err(other_cluster(&leader.member));
    }
    Ok(())
}

fn other_cluster(member: &Member) -> LeaderError {
    LeaderError::Other(message![member.url, " belongs to another cluster with the standby's ID"])
}
