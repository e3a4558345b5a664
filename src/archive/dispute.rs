//! Derives from the verdicts whether the log or a member is wrong after a base has differed from
//! the log. Pure.
//!
//! The first differing base opens a dispute. The base of a further member settles it: either that
//! base matches the log, or it confirms the differing base. Until then, the last agreed base stays
//! the reference for comparisons, restores and the retention.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::text::{Message, message};
use itertools::Itertools as _;

use super::catalog::Catalog;
use super::note::{Note, Verdict};
use super::object::{Base, Object, Timeline};

const RUNBOOK: &str = "follow runbook archive-stale.md";

#[derive(Debug)]
pub(super) struct Dispute {
    /// The oldest first. There is at least one.
    pub(super) differing: Vec<Object<Base>>,
    /// The last agreed base before them. A further base of its member is no further evidence.
    agreed: Object<Base>,
    /// The members whose bases have not settled the dispute.
    pub(super) tried_members: BTreeSet<MemberId>,
    /// The newest base has not been compared yet.
    pub(super) is_pending: bool,
}

/// The result of comparing a base with the last agreed base and its log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Matches,
    Differs,
    /// The base differs, but agrees with this doubted base of another member.
    Confirms(Object<Base>),
}

/// A confirmed base that follows one which is not confirmed.
pub(super) struct Contradiction<'a> {
    /// The last base that may be wrong.
    pub(super) last: &'a Object<Base>,
    pub(super) confirmed: &'a Object<Base>,
}

impl Catalog {
    pub(super) fn dispute(&self, timeline: Timeline) -> Option<Dispute> {
        self.dispute_among(self.bases_of(timeline))
    }

    /// True for a base after a gap, to which no log leads from any earlier state.
    pub(super) fn starts_anew(&self, base: &Object<Base>) -> bool {
        base.content.is_first
            && !self.has_verdict(base.id(), Verdict::Matches)
            && !self.is_doubted(base.id())
    }

    /// The dispute that these consecutive bases of a timeline leave open.
    pub(super) fn dispute_among<'a>(
        &self,
        bases: impl Iterator<Item = &'a Object<Base>>,
    ) -> Option<Dispute> {
        let mut agreed: Option<&Object<Base>> = None;
        let mut open: Option<Dispute> = None;
        for base in bases {
            let member = self.member_of(base);
            let is_match = self.has_verdict(base.id(), Verdict::Matches);
            let is_doubted = self.is_doubted(base.id());
            if !is_doubted {
                let is_confirmed = self.has_verdict(base.id(), Verdict::Confirmed);
                open.take_if(|dispute| {
                    self.starts_anew(base)
                        || is_confirmed
                        || is_match && self.settles(dispute, member)
                });
                agreed = Some(base);
            } else if let Some(agreed) = agreed {
                let dispute = open.get_or_insert_with(|| Dispute {
                    differing: Vec::new(),
                    agreed: *agreed,
                    tried_members: self.member_of(agreed).into_iter().collect(),
                    is_pending: false,
                });
                dispute.differing.push(*base);
            }
            if let Some(dispute) = &mut open {
                dispute.tried_members.extend(member);
                dispute.is_pending = !is_match && !is_doubted;
            }
        }
        open
    }

    /// True if a base of `member` that matches the log ends the dispute.
    fn settles(&self, dispute: &Dispute, member: Option<MemberId>) -> bool {
        let mut differing = dispute.differing.iter();
        member.is_none()
            || member != self.member_of(&dispute.agreed)
            || differing.any(|base| self.member_of(base) == member)
    }

    /// True if one member stands against one, so that either may be the damaged one.
    pub(super) fn is_tied(&self, dispute: &Dispute) -> bool {
        let member = self.member_of(&dispute.agreed);
        dispute.differing.iter().any(|base| self.member_of(base) != member)
            && self.has_one_source(&dispute.agreed)
    }

    /// The doubted base that `base` would confirm, because it is from another member.
    pub(super) fn rival_of(&self, base: &Object<Base>) -> Option<Object<Base>> {
        let member = self.member_of(base)?;
        let differing = self.dispute(base.timeline)?.differing.into_iter();
        differing.rev().find(|rival| {
            rival < base
                && self.is_readable(rival.id())
                && self.member_of(rival).is_some_and(|other| other != member)
        })
    }

    /// The notes about members that follow from comparing `base` with `agreed` and its log. The
    /// catalog does not have the comparison's own verdicts yet.
    pub(super) fn judge_members(
        &self,
        agreed: &Object<Base>,
        base: &Object<Base>,
        outcome: Outcome,
    ) -> Vec<Note> {
        let member = self.member_of(base);
        let is_same_member = member == self.member_of(agreed);
        let is_agreed_unconfirmed = self.needs_confirmation(agreed);
        let mut notes = Vec::new();
        match outcome {
            // A damaged member agrees with itself.
            Outcome::Matches if is_same_member && is_agreed_unconfirmed => {}
            Outcome::Matches => {
                notes.extend(self.clear_member_of(base));
                if is_agreed_unconfirmed {
                    notes.extend(self.clear_member_of(agreed));
                }
                let dispute = self.dispute(base.timeline);
                let settled = dispute.filter(|dispute| self.settles(dispute, member));
                let refuted = settled.iter().flat_map(|dispute| &dispute.differing);
                let refuted = refuted.filter(|refuted| self.member_of(refuted) != member);
                notes.extend(refuted.filter_map(|refuted| self.distrust_member_of(refuted)));
            }
            // One member stands against one, so either may be the damaged one.
            Outcome::Differs if !is_same_member && self.has_one_source(agreed) => {}
            Outcome::Differs => notes.extend(self.distrust_member_of(base)),
            Outcome::Confirms(rival) => {
                notes.extend(self.clear_member_of(base).chain(self.clear_member_of(&rival)));
                let is_outvoted =
                    !is_same_member && self.member_of(&rival) != self.member_of(agreed);
                // If several members have agreed with the earlier state, the log is wrong instead.
                if is_outvoted && self.has_one_source(agreed) {
                    notes.extend(self.distrust_member_of(agreed));
                }
            }
        }
        notes
    }

    /// True if no other member's base is known to have led to `agreed`.
    fn has_one_source(&self, agreed: &Object<Base>) -> bool {
        let up_to_agreed =
            self.bases.range(..=agreed).rev().take_while(|base| base.timeline == agreed.timeline);
        let newest_first = up_to_agreed.filter(|base| !self.is_doubted(base.id()));
        let matching =
            newest_first.take_while_inclusive(|base| self.has_verdict(base.id(), Verdict::Matches));
        !self.has_verdict(agreed.id(), Verdict::Confirmed)
            && matching.map(|base| self.member_of(base)).all_equal()
    }

    pub(super) fn unsettled(&self, timeline: Timeline) -> Option<Message> {
        let base = self.dispute(timeline)?.differing[0];
        let text = message![
            "{base} differs from the previous base with its log, and no further member has shown \
             which of them is right",
            hint = RUNBOOK
        ];
        Some(text.with_id("archive-base-differs"))
    }

    /// What a settled dispute has shown, for as long as that matters.
    pub(super) fn finding(&self, timeline: Timeline) -> Option<Message> {
        if let Some(Contradiction { last, confirmed }) = self.contradictions().get(&timeline) {
            let time = confirmed.content.time;
            let sender = self.member_of(last).map_or_else(String::new, |member| {
                format!("; member {member} has sent the last of those bases, so check its data")
            });
            let text = message![
                "two members contradict the archive's earlier bases or its log, so the states \
                 before {time} may be wrong{sender}",
                hint = RUNBOOK
            ];
            return Some(text.with_id("archive-contradicted"));
        }
        let members = self.distrusted_members_of(timeline.cluster);
        if members.is_empty() || self.dispute(timeline).is_some() {
            return None;
        }
        let members = members.iter().join(" and member ");
        let text = message![
            "member {members} of the primary has sent a base that differs from the rest of the \
             archive, so its data is probably damaged; it is not used while another member can serve",
            hint = RUNBOOK
        ];
        Some(text.with_id("archive-member-differs"))
    }

    /// The last contradiction of each timeline that has one.
    pub(super) fn contradictions(&self) -> BTreeMap<Timeline, Contradiction<'_>> {
        let is_confirmed = |base: &Object<Base>| self.has_verdict(base.id(), Verdict::Confirmed);
        let agreed = self.bases.iter().filter(|base| !self.is_doubted(base.id()));
        let pairs = agreed.tuple_windows().filter(|(last, next)| {
            last.timeline == next.timeline && !is_confirmed(last) && is_confirmed(next)
        });
        pairs.map(|(last, confirmed)| (last.timeline, Contradiction { last, confirmed })).collect()
    }
}
