//! Quorum arithmetic for a learner that was promoted to a voter: decides whether the primary still
//! has a quorum without this member. Pure.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::member::Member;

/// How many of the other voters are reachable and unreachable.
pub(super) struct OtherVoters {
    up: usize,
    down: usize,
}

impl OtherVoters {
    pub(super) fn count(us: MemberId, members: &[Member], reachable: &BTreeSet<MemberId>) -> Self {
        let voters = members.iter().filter(|member| !member.is_learner && member.id != us);
        let up = voters.clone().filter(|member| reachable.contains(&member.id)).count();
        Self { up, down: voters.count() - up }
    }

    /// True if a majority of the other voters is reachable. Otherwise the primary can commit writes
    /// only with this member's acknowledgements.
    pub(super) fn have_quorum(&self) -> bool {
        self.up > self.down
    }

    /// True if the reachable voters form a majority with this member, but not without it.
    pub(super) fn need_this_member(&self) -> bool {
        let all = self.up + self.down + 1;
        self.up == all / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: MemberId = MemberId(99);

    /// This member and `others` further voters.
    fn voters(others: u64) -> Vec<Member> {
        let member = |id| Member {
            id: MemberId(id),
            peer_urls: Vec::new(),
            name: String::new(),
            client_urls: Vec::new(),
            is_learner: false,
        };
        (1..=others).chain([US.0]).map(member).collect()
    }

    #[test]
    fn removal_is_allowed_only_if_the_quorum_survives() {
        for (others, up, can) in [
            (1, 1, true),
            (1, 0, false),
            (2, 2, true),
            (2, 1, false),
            (3, 2, true),
            (3, 1, false),
            (4, 3, true),
            (4, 2, false),
            (5, 3, true),
        ] {
            let reachable = (1..=up).map(MemberId).collect();
            let found = OtherVoters::count(US, &voters(others), &reachable).have_quorum();
            assert_eq!(found, can, "{up} of {others}");
        }
    }

    #[test]
    fn member_is_needed_when_exactly_one_vote_is_missing() {
        for others in 1..=9 {
            let voters = voters(others);
            let all = others + 1;
            let majority = all / 2 + 1;
            for up in 0..=others {
                let reachable = (1..=up).map(MemberId).collect();
                let needed = up < majority && up + 1 >= majority;
                let found = OtherVoters::count(US, &voters, &reachable).need_this_member();
                assert_eq!(found, needed, "{up} of {others}");
            }
        }
    }
}
