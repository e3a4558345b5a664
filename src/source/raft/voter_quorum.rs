//! Quorum arithmetic for a learner that was promoted to a voter: decides whether the primary still
//! has a quorum without this member. Pure.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::member::Member;

/// True if a majority of the other voters is reachable. Otherwise the primary can commit writes
/// only with this member's acknowledgements.
pub(super) fn has_quorum_without(
    us: MemberId,
    members: &[Member],
    reachable: &BTreeSet<MemberId>,
) -> bool {
    let OtherVoters { up, down } = count_other_voters(us, members, reachable);
    up > down
}

/// True if the reachable voters form a majority with this member, but not without it.
pub(super) fn is_needed_for_quorum(
    us: MemberId,
    members: &[Member],
    reachable: &BTreeSet<MemberId>,
) -> bool {
    let OtherVoters { up, down } = count_other_voters(us, members, reachable);
    let all = up + down + 1;
    up == all / 2
}

/// How many of the other voters are reachable and unreachable.
struct OtherVoters {
    up: usize,
    down: usize,
}

fn count_other_voters(
    us: MemberId,
    members: &[Member],
    reachable: &BTreeSet<MemberId>,
) -> OtherVoters {
    let voters = members.iter().filter(|member| !member.is_learner && member.id != us);
    let (up, down): (Vec<_>, Vec<_>) = voters.partition(|member| reachable.contains(&member.id));
    OtherVoters { up: up.len(), down: down.len() }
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
            let found = has_quorum_without(US, &voters(others), &reachable);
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
                let found = is_needed_for_quorum(US, &voters, &reachable);
                assert_eq!(found, needed, "{up} of {others}");
            }
        }
    }
}
