//! A position in a cluster's raft log, with everything that is needed to continue from it. Pure.

use itertools::{Either, Itertools as _};
use raft::eraftpb::ConfState;
use serde::{Deserialize, Serialize};

use super::fingerprint::Fingerprint;
use super::ids::{MemberId, RaftIndex, Term};
use super::member::Member;

/// The entry after which a log continues: that of a checkpoint, a snapshot or the archive's last
/// record. The default is the position before the cluster's first entry.
///
/// The serialized form is a released format, which the archive's `position.json` contains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    pub index: RaftIndex,
    pub term: Term,
    /// The entry's fingerprint is unknown after a snapshot.
    pub fingerprint: Option<Fingerprint>,
    /// There are no members at index 0, because the first entries add them.
    #[serde(flatten)]
    pub members: MemberIds,
}

/// A raft configuration without joint consensus, which etcd does not use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIds {
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
}

impl MemberIds {
    pub fn of<'a>(members: impl IntoIterator<Item = &'a Member>) -> Self {
        let (voters, learners) = members.into_iter().partition_map(|member| {
            if member.is_learner { Either::Right(member.id) } else { Either::Left(member.id) }
        });
        Self { voters, learners }
    }

    pub fn contains(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    pub fn conf_state(&self) -> ConfState {
        let numbers = |ids: &[MemberId]| ids.iter().map(|id| id.0).collect();
        ConfState {
            voters: numbers(&self.voters),
            learners: numbers(&self.learners),
            ..ConfState::default()
        }
    }
}

impl From<&ConfState> for MemberIds {
    fn from(state: &ConfState) -> Self {
        let ids = |numbers: &[u64]| numbers.iter().copied().map(MemberId).collect();
        Self { voters: ids(&state.voters), learners: ids(&state.learners) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_format_is_read_and_written() {
        let large = u64::MAX;
        for (fingerprint, stored) in [(None, "null"), (Some(Fingerprint(5)), "5")] {
            let position = LogPosition {
                index: RaftIndex(7),
                term: Term(2),
                fingerprint,
                members: MemberIds { voters: vec![MemberId(large)], learners: vec![MemberId(9)] },
            };
            let json = format!(
                r#"{{"index":7,"term":2,"fingerprint":{stored},"voters":[{large}],"learners":[9]}}"#
            );
            assert_eq!(serde_json::to_string(&position).unwrap(), json);
            assert_eq!(serde_json::from_str::<LogPosition>(&json).unwrap(), position);
        }
    }
}
