//! The responses of the primary's members, and what follows from them. Pure.

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::text::{Message, ToMessage, join_by_cause};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_status::{Doubt, Proof, Writability};
use itertools::Itertools as _;

#[derive(Clone, Debug)]
pub struct QueriedMember {
    pub endpoint: String,
    pub response: Result<MemberResponse, QueryError>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum QueryError {
    /// Nothing shows that a member of the primary is running at the endpoint.
    #[error("{0}")]
    Silent(Message),
    /// A running server has rejected the connection or the request.
    #[error("{0}")]
    Rejected(Message),
}

impl ToMessage for QueryError {
    fn to_message(&self) -> Message {
        match self {
            Self::Silent(reason) | Self::Rejected(reason) => reason.clone(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct MemberResponse {
    /// `None` if the member denies access.
    pub status: Option<Status>,
    /// True if a linearizable read through this member reached a quorum.
    pub has_quorum: bool,
    /// The voters that a member without a quorum lists. Empty if they are not known.
    pub voters: Vec<MemberId>,
}

#[derive(Clone, Debug)]
pub struct Status {
    pub cluster: ClusterId,
    pub member: MemberId,
    /// Always false for a learner, which never notices that its leader is gone.
    pub has_leader: bool,
    /// The commit index as this member knows it.
    pub index: RaftIndex,
    pub revision: i64,
    pub version: String,
    pub database_bytes: i64,
    /// The member ids whose alarms make the primary reject writes, as after a switchover.
    pub frozen_by: Vec<MemberId>,
}

/// A member's status, and the endpoint that has reported it.
#[derive(Clone, Copy, Debug)]
pub struct ReportedStatus<'a> {
    pub endpoint: &'a str,
    pub status: &'a Status,
}

impl Status {
    pub fn is_of_other_history(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.is_other_history(self.index, Revision(self.revision))
    }

    /// The number of entries that the member has beyond a checkpoint. `None` if the member is
    /// behind or has a different history. Without a raft index, only entries with a revision can be
    /// counted.
    pub fn ahead_of(&self, checkpoint: &Checkpoint) -> Option<u64> {
        if self.is_of_other_history(checkpoint) {
            return None;
        }
        if checkpoint.source.traits().has_raft_index {
            self.index.0.checked_sub(checkpoint.index.0)
        } else {
            u64::try_from(self.revision - checkpoint.revision.0).ok()
        }
    }
}

impl MemberResponse {
    fn current_status(&self) -> Option<&Status> {
        self.status.as_ref().filter(|_| self.has_quorum)
    }

    fn problem(&self) -> Option<&'static str> {
        match &self.status {
            Some(_) if self.has_quorum => None,
            None if self.has_quorum => Some("denies access to its status"),
            Some(status) if status.has_leader => Some("has a leader, but serves no read in time"),
            Some(_) | None => Some("has no leader"),
        }
    }

    /// True if an alarm makes the primary reject writes.
    pub fn is_frozen(&self) -> bool {
        let status = self.status.as_ref();
        status.is_some_and(|status| !status.frozen_by.is_empty())
    }
}

/// Each queried endpoint, with its response or error.
#[derive(Clone, Debug, Default)]
pub struct PrimaryStatus {
    pub members: Vec<QueriedMember>,
}

impl PrimaryStatus {
    pub fn writability(&self) -> Writability {
        let has_rejected =
            |member: &QueriedMember| matches!(member.response, Err(QueryError::Rejected(_)));
        if self.current().any(|status| status.frozen_by.is_empty()) {
            Writability::Writable
        } else if self.current().next().is_some() {
            Writability::FROZEN
        } else if self.has_quorum() {
            Writability::UNVERIFIABLE
        } else if self.rules_out_a_quorum() {
            Writability::Unable(Proof::NoQuorum)
        } else if self.members.iter().any(has_rejected)
            || self.statuses().any(|status| status.has_leader)
        {
            Writability::UNVERIFIABLE
        } else if self.has_response() {
            Writability::Unknown(Doubt::Minority)
        } else if self.members.is_empty() {
            Writability::Unknown(Doubt::NotQueried)
        } else {
            Writability::Unknown(Doubt::Silent)
        }
    }

    /// The statuses that a quorum has confirmed. Any other member may have missed later entries.
    fn current(&self) -> impl Iterator<Item = &Status> {
        self.responses().filter_map(MemberResponse::current_status)
    }

    /// True if at least half of the voters have no leader, by every member list.
    fn rules_out_a_quorum(&self) -> bool {
        let is_leaderless = |voter: &&MemberId| {
            self.statuses().any(|status| status.member == **voter && !status.has_leader)
        };
        let mut lists = self
            .responses()
            .map(|response| &response.voters)
            .filter(|voters| !voters.is_empty())
            .peekable();
        lists.peek().is_some()
            && lists.all(|voters| 2 * voters.iter().filter(is_leaderless).count() >= voters.len())
    }

    /// Why the members have no current status.
    pub fn problems(&self) -> Message {
        join_by_cause(self.members.iter().filter_map(|member| {
            let problem = match &member.response {
                Ok(response) => response.problem()?.into(),
                Err(error) => error.to_message(),
            };
            Some((member.endpoint.as_str(), problem))
        }))
    }

    /// The endpoints with the unresponsive ones last, because requests try them in order.
    pub fn sorted_endpoints(&self) -> Vec<String> {
        let members = self.members.iter().sorted_by_key(|member| member.response.is_err());
        members.map(|member| member.endpoint.clone()).collect()
    }

    /// Replaces the responses of the members of `cluster` with an error.
    pub fn disregard(&mut self, cluster: ClusterId, why: &QueryError) {
        for QueriedMember { response, .. } in &mut self.members {
            let status = response.as_ref().ok().and_then(|response| response.status.as_ref());
            if status.is_some_and(|status| status.cluster == cluster) {
                *response = Err(why.clone());
            }
        }
    }

    /// A DNS name or a load balancer of the old primary may have been pointed at the new one.
    pub fn disregard_new_primary(&mut self, cluster: ClusterId) {
        let why = QueryError::Silent("now leads to the new primary".into());
        self.disregard(cluster, &why);
    }

    pub fn responses(&self) -> impl Iterator<Item = &MemberResponse> {
        self.members.iter().filter_map(|member| member.response.as_ref().ok())
    }

    /// The endpoint and the status of the first member whose status is current.
    pub fn serving(&self) -> Option<ReportedStatus<'_>> {
        self.members.iter().find_map(|member| {
            let status = member.response.as_ref().ok()?.current_status()?;
            Some(ReportedStatus { endpoint: &member.endpoint, status })
        })
    }

    /// The statuses of the members that accepted the login.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.responses().filter_map(|response| response.status.as_ref())
    }

    /// False if no member responded. The cause may be a network partition as well as a lost
    /// primary.
    pub fn has_response(&self) -> bool {
        self.responses().next().is_some()
    }

    pub fn has_quorum(&self) -> bool {
        self.responses().any(|response| response.has_quorum)
    }

    /// True for a primary with a quorum, unless it is proven to be frozen.
    pub fn accepts_writes(&self) -> bool {
        self.has_quorum() && self.writability() != Writability::FROZEN
    }

    /// True if the primary is proven to still have the alarms of this freeze.
    pub fn is_frozen_by(&self, member: MemberId) -> bool {
        self.writability() == Writability::FROZEN
            && self.current().all(|status| status.frozen_by.contains(&member))
    }

    /// True if the primary is frozen for a different standby or stream.
    pub fn is_frozen_for_another(&self, is_own: impl Fn(MemberId) -> bool) -> bool {
        let mut members = self.statuses().flat_map(|status| &status.frozen_by);
        members.any(|by| freeze::is_member(*by) && !is_own(*by))
    }

    /// The highest commit index that any member reports.
    pub fn index(&self) -> Option<RaftIndex> {
        self.statuses().map(|status| status.index).max()
    }

    /// The endpoint and status of the member with the highest commit index.
    pub fn furthest(&self) -> Option<ReportedStatus<'_>> {
        self.reported().max_by_key(|member| member.status.index)
    }

    /// Like `furthest`, among the members whose data may be copied.
    pub fn furthest_intact(&self) -> Option<ReportedStatus<'_>> {
        let intact = self.reported().filter(|member| !self.is_corrupt(member));
        intact.max_by_key(|member| member.status.index)
    }

    /// The members that a CORRUPT alarm names.
    pub fn corrupt_members(&self) -> impl Iterator<Item = ReportedStatus<'_>> {
        self.reported().filter(|member| self.is_corrupt(member))
    }

    fn is_corrupt(&self, member: &ReportedStatus<'_>) -> bool {
        let mut statuses = self.statuses();
        statuses.any(|status| status.frozen_by.contains(&member.status.member))
    }

    fn reported(&self) -> impl Iterator<Item = ReportedStatus<'_>> {
        let members = self.members.iter();
        members.filter_map(|QueriedMember { endpoint, response }| {
            let status = response.as_ref().ok()?.status.as_ref()?;
            Some(ReportedStatus { endpoint, status })
        })
    }

    /// The highest revision that any member reports.
    pub fn revision(&self) -> Option<i64> {
        self.statuses().map(|status| status.revision).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FREEZE: MemberId = MemberId(0x5357_4348_0000_0001);

    /// Each letter is a voter: `w`ritable, `f`rozen, `l`eaderless, leaderless with the `a`larms of
    /// a freeze, `h`anging with a leader, `d`enying the login, `r`ejecting, or `s`ilent.
    fn primary(letters: &str) -> PrimaryStatus {
        let voters = Vec::from_iter((0..).map(MemberId).take(letters.len()));
        let members = letters
            .chars()
            .zip(&voters)
            .map(|(letter, member)| {
                let status = Status {
                    cluster: ClusterId(1),
                    member: *member,
                    has_leader: "wfh".contains(letter),
                    index: RaftIndex(5),
                    revision: 1,
                    version: String::new(),
                    database_bytes: 0,
                    frozen_by: Vec::from_iter("fa".contains(letter).then_some(FREEZE)),
                };
                let response = match letter {
                    's' => Err(QueryError::Silent(Message::default())),
                    'r' => Err(QueryError::Rejected(Message::default())),
                    _ => Ok(MemberResponse {
                        status: (letter != 'd').then_some(status),
                        has_quorum: "wfd".contains(letter),
                        voters: voters.clone(),
                    }),
                };
                let endpoint = member.to_string();
                QueriedMember { endpoint, response }
            })
            .collect();
        PrimaryStatus { members }
    }

    #[test]
    fn only_a_majority_proves_that_the_primary_cannot_write() {
        use Writability::{Unable, Unknown, Writable};
        for (expected, cases) in [
            (Unknown(Doubt::NotQueried), ""),
            (Unknown(Doubt::Silent), "s sss"),
            (Unknown(Doubt::Minority), "lss sas llsss lsss"),
            (Unknown(Doubt::Unverifiable), "r d h lrs lhs lld"),
            (Unable(Proof::NoQuorum), "lls llr ls llss lllss"),
            (Unable(Proof::Frozen), "f fss fdr fl"),
            (Writable, "w wss wff wll wr"),
        ] {
            for letters in cases.split(' ') {
                let primary = primary(letters);
                assert_eq!(primary.writability(), expected, "{letters}");
                let is_frozen = expected == Writability::FROZEN;
                assert_eq!(primary.is_frozen_by(FREEZE), is_frozen, "{letters}");
                assert!(!primary.is_frozen_by(MemberId(FREEZE.0 + 1)));
            }
        }
    }

    #[test]
    fn two_endpoints_of_one_member_count_once() {
        let mut primary = primary("lss");
        primary.members[1] = primary.members[0].clone();
        assert_eq!(primary.writability(), Writability::Unknown(Doubt::Minority));
    }

    #[test]
    fn even_a_minority_shows_a_freeze_for_another_standby() {
        assert!(primary("sas").is_frozen_for_another(|_| false));
        assert!(!primary("sas").is_frozen_for_another(|by| by == FREEZE));
    }
}
