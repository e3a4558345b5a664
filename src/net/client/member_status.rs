//! The status of one member, as its response to `Status` describes it. Pure.

use etcd_client::{AlarmType, StatusResponse};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::version::Version;

use super::{Failure, Responder};

/// etcd does not sample the indexes and the revision atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub cluster: ClusterId,
    pub member: MemberId,
    /// `None` while the member knows no leader.
    pub leader: Option<MemberId>,
    pub is_learner: bool,
    pub term: Term,
    /// The commit index, as far as this member knows it.
    pub committed: RaftIndex,
    pub applied: RaftIndex,
    pub revision: Revision,
    /// The version as the member spells it. A server that is not etcd may send any text.
    pub version: String,
    /// The size of the database file.
    pub database_bytes: u64,
    /// The size of the database without its free pages.
    pub used_bytes: u64,
    /// `None` before etcd 3.6. Negative if the quota is disabled.
    pub quota_bytes: Option<i64>,
    /// The active alarms of the whole cluster, each with the member id that it was raised for.
    pub alarms: Vec<(MemberId, AlarmType)>,
}

impl MemberStatus {
    /// Fails if the response has no header.
    pub fn of(response: &StatusResponse) -> Result<Self, Failure> {
        let Responder { cluster, member, revision } = Responder::of(response.header())?;
        Ok(Self {
            cluster,
            member,
            leader: (response.leader() != 0).then_some(MemberId(response.leader())),
            is_learner: response.is_learner(),
            term: Term(response.raft_term()),
            committed: RaftIndex(response.raft_index()),
            applied: RaftIndex(response.raft_applied_index()),
            revision: Revision(revision),
            version: response.version().to_owned(),
            database_bytes: response.db_size().unsigned_abs(),
            used_bytes: response.raft_used_db_size().unsigned_abs(),
            quota_bytes: (response.db_size_quota() != 0).then_some(response.db_size_quota()),
            alarms: response.errors().iter().filter_map(|error| parse_alarm(error)).collect(),
        })
    }

    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.member)
    }

    /// `None` if the member's text is not a version.
    pub fn parsed_version(&self) -> Option<Version> {
        Version::parse(&self.version)
    }
}

/// Parses an alarm such as `memberID:7 alarm:CORRUPT` from the errors in a member's status.
pub fn parse_alarm(error: &str) -> Option<(MemberId, AlarmType)> {
    let field = |name| {
        let mut fields = error.split_whitespace();
        fields.find_map(|field| field.strip_prefix(name))
    };
    let member = field("memberID:").and_then(|id| id.parse().ok());
    let kind = AlarmType::from_str_name(field("alarm:")?)?;
    Some((MemberId(member.unwrap_or_default()), kind))
}

#[cfg(test)]
mod tests {
    use etcd_client::proto::{PbResponseHeader, PbStatusResponse};

    use super::*;

    fn response() -> PbStatusResponse {
        let header =
            PbResponseHeader { cluster_id: 1, member_id: 2, revision: 3, ..Default::default() };
        PbStatusResponse {
            header: Some(header),
            leader: 2,
            raft_term: 4,
            raft_index: 6,
            raft_applied_index: 5,
            version: "3.6.4".to_owned(),
            db_size: 8,
            db_size_in_use: 7,
            db_size_quota: 9,
            ..Default::default()
        }
    }

    fn status(response: PbStatusResponse) -> Result<MemberStatus, Failure> {
        MemberStatus::of(&StatusResponse(response))
    }

    #[test]
    fn each_field_comes_from_its_counterpart() {
        let expected = MemberStatus {
            cluster: ClusterId(1),
            member: MemberId(2),
            leader: Some(MemberId(2)),
            is_learner: false,
            term: Term(4),
            committed: RaftIndex(6),
            applied: RaftIndex(5),
            revision: Revision(3),
            version: "3.6.4".to_owned(),
            database_bytes: 8,
            used_bytes: 7,
            quota_bytes: Some(9),
            alarms: Vec::new(),
        };
        assert_eq!(status(response()), Ok(expected));
    }

    #[test]
    fn a_response_without_a_header_is_an_error() {
        let failure = status(PbStatusResponse { header: None, ..response() });
        assert!(matches!(failure, Err(Failure::Unknown(_))), "{failure:?}");
    }

    #[test]
    fn zero_means_no_leader_and_no_known_quota() {
        let found = status(PbStatusResponse { leader: 0, db_size_quota: 0, ..response() }).unwrap();
        assert_eq!((found.leader, found.quota_bytes), (None, None));
        assert!(!found.is_leader());
    }

    #[test]
    fn the_alarms_are_found_among_the_errors() {
        let errors = [
            "memberID:7 alarm:NOSPACE ",
            "etcdserver: no leader",
            "memberID:8  alarm:CORRUPT",
            "alarm:CORRUPT",
        ];
        let errors = errors.map(str::to_owned).to_vec();
        let found = status(PbStatusResponse { errors, ..response() }).unwrap();
        let expected = [
            (MemberId(7), AlarmType::Nospace),
            (MemberId(8), AlarmType::Corrupt),
            (MemberId(0), AlarmType::Corrupt),
        ];
        assert_eq!(found.alarms, expected);
    }
}
