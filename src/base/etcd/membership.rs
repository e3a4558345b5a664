//! Tracks the primary's membership through the conf changes in its log, for `RaftNode`, for
//! replaying WAL files and for restoring from the archive. Pure.
//!
//! etcd commits a conf change first and validates it at apply time, so a refused change stays in
//! the log as a no-op. This module repeats that validation, with one exception: since 3.6 the
//! number of learners is limited by `--max-learners`, which is not in the log. With the default of
//! 1, as in all earlier versions, a second learner is refused. So a second learner is remembered,
//! but counts as a member only once it is promoted, which proves that it was added.
//!
//! # Source
//! etcd `server/etcdserver/api/membership/cluster.go`, `ValidateConfigurationChange` (3.4 to 3.7).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft::eraftpb;
use serde::Deserialize;

use crate::etcd::ids::{MemberId, RaftIndex};
use crate::etcd::log_position::MemberIds;
use crate::etcd::member::Member;
use crate::etcd::pb::raftpb;
use crate::text::{Message, message};

/// The effect of a conf change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    Added(Member),
    /// A learner added while another exists. Takes effect only if `--max-learners` allows it.
    SecondLearner(MemberId),
    /// A learner became a voter.
    Promoted(MemberId),
    Removed(MemberId),
    /// The member's peer URLs changed.
    Updated(MemberId, Vec<String>),
    /// etcd refused the change at apply time, for this reason.
    Refused(&'static str),
}

/// The members as of one index of the log.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    /// Second learners, which etcd may have either added or refused.
    second_learners: BTreeMap<MemberId, Member>,
}

/// The JSON in a conf change's context, as etcd writes it.
#[derive(Deserialize)]
struct Context {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

impl Membership {
    /// `group` is raft's configuration at the start of the log; `members` supplies the known URLs.
    pub fn new(members: impl IntoIterator<Item = Member>, group: &eraftpb::ConfState) -> Self {
        let mut known: BTreeMap<MemberId, Member> =
            members.into_iter().map(|member| (member.id, member)).collect();
        let voters = group.get_voters().iter().map(|id| (*id, false));
        let learners = group.get_learners().iter().map(|id| (*id, true));
        for (id, is_learner) in voters.chain(learners) {
            let member = Member { id: MemberId(id), ..Member::default() };
            // raft's configuration overrides the member list.
            known.entry(member.id).or_insert(member).is_learner = is_learner;
        }
        Self { members: known, ..Self::default() }
    }

    /// Records ids that were removed earlier.
    #[must_use]
    pub fn with_removed(mut self, removed: impl IntoIterator<Item = MemberId>) -> Self {
        self.removed.extend(removed);
        self
    }

    /// Records the name that a member publishes when it starts.
    pub fn set_name(&mut self, id: MemberId, name: &str) {
        if let Some(member) = self.members.get_mut(&id).or(self.second_learners.get_mut(&id)) {
            name.clone_into(&mut member.name);
        }
    }

    /// True for a current or a removed member.
    pub fn has_ever_had(&self, id: MemberId) -> bool {
        self.members.contains_key(&id) || self.removed.contains(&id)
    }

    /// The members, sorted by id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub fn conf_state(&self) -> eraftpb::ConfState {
        MemberIds::of(self.members()).conf_state()
    }

    /// Applies one conf change as etcd does. The types are etcd's, not raft-rs's (rule H17): 0 adds
    /// a voter or promotes a learner, 1 removes a member, 2 updates peer URLs, 3 adds a learner.
    pub fn apply(
        &mut self,
        index: RaftIndex,
        change: &raftpb::ConfChange,
    ) -> Result<MemberChange, Message> {
        let id = MemberId(change.node_id);
        match change.r#type {
            0 => {
                let context = parse(index, change)?;
                if context.is_promote { Ok(self.promote(id)) } else { Ok(self.add(context.member)) }
            }
            1 => Ok(self.remove(id)),
            2 => Ok(self.update(id, parse(index, change)?.member.peer_urls)),
            3 => Ok(self.add(Member { is_learner: true, ..parse(index, change)?.member })),
            kind => Err(message!["conf change at index {index} has unknown type {kind}"]),
        }
    }

    fn add(&mut self, member: Member) -> MemberChange {
        if self.removed.contains(&member.id) {
            return MemberChange::Refused("the id belongs to a removed member");
        }
        if self.members.contains_key(&member.id) {
            return MemberChange::Refused("the id is already in use");
        }
        if self.url_taken(&member.peer_urls, None) {
            return MemberChange::Refused("a peer URL belongs to another member");
        }
        if member.is_learner && self.members().any(|other| other.is_learner) {
            let id = member.id;
            self.second_learners.insert(id, member);
            return MemberChange::SecondLearner(id);
        }
        self.members.insert(member.id, member.clone());
        MemberChange::Added(member)
    }

    fn promote(&mut self, id: MemberId) -> MemberChange {
        if let Some(learner) = self.second_learners.remove(&id) {
            self.members.insert(id, learner);
        }
        match self.members.get_mut(&id) {
            None => MemberChange::Refused("no such member"),
            Some(member) if !member.is_learner => {
                MemberChange::Refused("the member is not a learner")
            }
            Some(member) => {
                member.is_learner = false;
                MemberChange::Promoted(id)
            }
        }
    }

    fn remove(&mut self, id: MemberId) -> MemberChange {
        let unsure = self.second_learners.remove(&id);
        if self.members.remove(&id).or(unsure).is_none() {
            return MemberChange::Refused("no such member");
        }
        self.removed.insert(id);
        MemberChange::Removed(id)
    }

    fn update(&mut self, id: MemberId, peer_urls: Vec<String>) -> MemberChange {
        if self.url_taken(&peer_urls, Some(id)) {
            return MemberChange::Refused("a peer URL belongs to another member");
        }
        let unsure = self.second_learners.get_mut(&id);
        match self.members.get_mut(&id).or(unsure) {
            None => MemberChange::Refused("no such member"),
            Some(member) => {
                member.peer_urls.clone_from(&peer_urls);
                MemberChange::Updated(id, peer_urls)
            }
        }
    }

    fn url_taken(&self, urls: &[String], except: Option<MemberId>) -> bool {
        self.members
            .values()
            .filter(|member| Some(member.id) != except)
            .any(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
    }
}

impl MemberChange {
    /// The equivalent change for raft-rs; `None` if raft's configuration does not change.
    pub fn for_raft(&self) -> Option<eraftpb::ConfChange> {
        let (change_type, id) = match self {
            Self::Added(member) if member.is_learner => {
                (eraftpb::ConfChangeType::AddLearnerNode, member.id)
            }
            Self::Added(member) => (eraftpb::ConfChangeType::AddNode, member.id),
            Self::Promoted(id) => (eraftpb::ConfChangeType::AddNode, *id),
            Self::Removed(id) => (eraftpb::ConfChangeType::RemoveNode, *id),
            Self::SecondLearner(_) | Self::Updated(..) | Self::Refused(_) => return None,
        };
        let mut change = eraftpb::ConfChange::default();
        change.set_change_type(change_type);
        change.node_id = id.0;
        Some(change)
    }
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Added(member) => {
                let kind = if member.is_learner { "learner" } else { "voter" };
                let urls = member.peer_urls.join(",");
                write!(f, "{kind} {} was added with {urls}", member.id)
            }
            Self::SecondLearner(id) => write!(
                f,
                "learner {id} was rejected, unless the primary's --max-learners is above 1"
            ),
            Self::Promoted(id) => write!(f, "learner {id} became a voter"),
            Self::Removed(id) => write!(f, "member {id} was removed"),
            Self::Updated(id, urls) => {
                write!(f, "member {id} changed its peer URLs to {}", urls.join(","))
            }
            Self::Refused(why) => write!(f, "a membership change was rejected: {why}"),
        }
    }
}

/// Checks that an etcd cluster can have this configuration. raft-rs panics on some invalid ones,
/// and etcd never uses joint consensus.
pub fn check(group: &eraftpb::ConfState) -> Result<(), &'static str> {
    let mut seen = BTreeSet::new();
    let all = group.voters.iter().chain(&group.learners);
    let is_joint = !group.voters_outgoing.is_empty() || !group.learners_next.is_empty();
    if group.voters.is_empty() {
        Err("there is no voter")
    } else if is_joint || group.auto_leave {
        Err("it uses joint consensus, which etcd does not use")
    } else if !all.into_iter().all(|id| *id != 0 && seen.insert(*id)) {
        Err("a member is listed twice or has no id")
    } else {
        Ok(())
    }
}

/// Raft's entry type of a conf change.
pub const CONF_CHANGE: u32 = 1;

/// Decodes the data of a conf change entry.
pub fn conf_change(index: RaftIndex, data: bytes::Bytes) -> Result<raftpb::ConfChange, Message> {
    prost::Message::decode(data)
        .map_err(|_| message!["conf change at index {index} cannot be decoded"])
}

fn parse(index: RaftIndex, change: &raftpb::ConfChange) -> Result<Context, Message> {
    serde_json::from_slice(&change.context)
        .map_err(|_| message!["conf change at index {index} has no readable member"])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(r#type: u32, node_id: u64, context: &str) -> raftpb::ConfChange {
        let context = bytes::Bytes::copy_from_slice(context.as_bytes());
        raftpb::ConfChange { id: 0, r#type, node_id, context }
    }

    fn apply(membership: &mut Membership, r#type: u32, id: u64, context: &str) -> MemberChange {
        membership.apply(RaftIndex(9), &change(r#type, id, context)).unwrap()
    }

    fn member(id: u64, url: &str, is_learner: bool) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![url.to_owned()],
            is_learner,
            name: String::new(),
            client_urls: vec![],
        }
    }

    #[test]
    fn members_are_added_updated_promoted_and_removed() {
        let mut of = Membership::default();
        let voter = apply(&mut of, 0, 7, r#"{"id":7,"peerURLs":["http://a"],"name":"m1"}"#);
        let named = Member { name: "m1".to_owned(), ..member(7, "http://a", false) };
        assert_eq!(voter, MemberChange::Added(named));
        let learner = apply(&mut of, 3, 8, r#"{"id":8,"peerURLs":["http://b"],"isLearner":true}"#);
        assert_eq!(learner, MemberChange::Added(member(8, "http://b", true)));
        let moved = apply(&mut of, 2, 8, r#"{"id":8,"peerURLs":["http://c"]}"#);
        assert_eq!(moved, MemberChange::Updated(MemberId(8), vec!["http://c".to_owned()]));
        let promoted = apply(&mut of, 0, 8, r#"{"id":8,"peerURLs":null,"isPromote":true}"#);
        assert_eq!(promoted, MemberChange::Promoted(MemberId(8)));
        assert_eq!(of.members[&MemberId(8)].peer_urls, ["http://c"], "a promotion keeps them");
        assert_eq!(apply(&mut of, 1, 8, ""), MemberChange::Removed(MemberId(8)));
    }

    #[test]
    fn changes_that_etcd_refuses_are_no_ops() {
        let mut of = Membership::new(
            [member(7, "http://a", false), member(8, "http://b", true)],
            &eraftpb::ConfState::default(),
        );
        apply(&mut of, 1, 8, "");
        for (r#type, id, context, why) in [
            (0, 7, r#"{"id":7,"peerURLs":["http://x"]}"#, "the id is already in use"),
            (3, 8, r#"{"id":8,"peerURLs":["http://x"]}"#, "the id belongs to a removed member"),
            (3, 9, r#"{"id":9,"peerURLs":["http://a"]}"#, "a peer URL belongs to another member"),
            (0, 7, r#"{"id":7,"isPromote":true}"#, "the member is not a learner"),
            (0, 9, r#"{"id":9,"isPromote":true}"#, "no such member"),
            (1, 9, "", "no such member"),
            (2, 9, r#"{"id":9,"peerURLs":["http://x"]}"#, "no such member"),
        ] {
            let refused = apply(&mut of, r#type, id, context);
            assert_eq!(refused, MemberChange::Refused(why));
            assert_eq!(refused.for_raft(), None);
        }
        assert_eq!(of.members.len(), 1);
    }

    /// `etcdctl member add --learner` leaves its entry in the log even if a learner already exists.
    #[test]
    fn a_second_learner_counts_only_once_it_is_promoted() {
        let us = member(7, "http://us", true);
        let mut of = Membership::new([us], &eraftpb::ConfState::default());
        for id in [8, 9] {
            let context = format!(r#"{{"id":{id},"peerURLs":["http://b"],"isLearner":true}}"#);
            let second = apply(&mut of, 3, id, &context);
            assert_eq!(second, MemberChange::SecondLearner(MemberId(id)));
            assert_eq!(second.for_raft(), None);
        }
        let voter = apply(&mut of, 0, 10, r#"{"id":10,"peerURLs":["http://b"]}"#);
        assert_eq!(voter, MemberChange::Added(member(10, "http://b", false)));
        let promoted = apply(&mut of, 0, 9, r#"{"id":9,"isPromote":true}"#);
        assert_eq!(promoted, MemberChange::Promoted(MemberId(9)));
        assert_eq!(of.conf_state().get_voters(), [9, 10]);
    }

    #[test]
    fn conf_change_types_are_translated_for_raft_rs() {
        use eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let url = vec!["http://a".to_owned()];
        for (change, raft) in [
            (MemberChange::Added(member(7, "http://a", true)), Some(AddLearnerNode)),
            (MemberChange::Added(member(7, "http://a", false)), Some(AddNode)),
            (MemberChange::Promoted(MemberId(7)), Some(AddNode)),
            (MemberChange::Removed(MemberId(7)), Some(RemoveNode)),
            (MemberChange::Updated(MemberId(7), url), None),
        ] {
            assert_eq!(change.for_raft().map(|change| change.get_change_type()), raft);
        }
    }

    #[test]
    fn members_known_only_by_id_can_be_promoted_and_removed() {
        let group = eraftpb::ConfState {
            voters: vec![7, 6],
            learners: vec![8],
            ..eraftpb::ConfState::default()
        };
        let mut of = Membership::new([member(7, "http://a", true)], &group);
        assert_eq!(of.members[&MemberId(7)], member(7, "http://a", false));
        assert!(of.members[&MemberId(8)].is_learner);
        assert_eq!(
            apply(&mut of, 0, 8, r#"{"id":8,"isPromote":true}"#),
            MemberChange::Promoted(MemberId(8))
        );
        assert_eq!(apply(&mut of, 1, 6, ""), MemberChange::Removed(MemberId(6)));
    }

    #[test]
    fn invalid_conf_states_are_rejected() {
        let group = |voters: &[u64], learners: &[u64]| eraftpb::ConfState {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            ..eraftpb::ConfState::default()
        };
        assert_eq!(check(&group(&[1, 2], &[3])), Ok(()));
        for bad in [
            group(&[], &[3]),
            group(&[1, 1], &[3]),
            group(&[1, 3], &[3]),
            group(&[1, 0], &[3]),
            eraftpb::ConfState { voters_outgoing: vec![1], ..group(&[1], &[3]) },
            eraftpb::ConfState { learners_next: vec![1], ..group(&[1], &[3]) },
            eraftpb::ConfState { auto_leave: true, ..group(&[1], &[3]) },
        ] {
            assert!(check(&bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn unknown_type_and_invalid_context_are_errors() {
        let mut of = Membership::default();
        let index = RaftIndex(9);
        assert_eq!(
            of.apply(index, &change(4, 1, "{}")),
            Err("conf change at index 9 has unknown type 4".into())
        );
        assert_eq!(
            of.apply(index, &change(0, 1, "no")),
            Err("conf change at index 9 has no readable member".into())
        );
    }
}
