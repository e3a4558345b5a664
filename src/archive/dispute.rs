//! Derives from the verdicts whether the log or a member is wrong after a base has differed from
//! the log. Pure.
//!
//! The first differing base opens a dispute. The base of a further member settles it: either that
//! base matches the log, or it confirms the differing base. Until then, the last agreed base stays
//! the reference for comparisons, restores and the retention.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::text::{Message, message};
use itertools::Itertools as _;

use super::catalog::Catalog;
use super::note::{Note, Verdict};
use super::object::{Base, Object, Timeline};
use super::range::Range;

const RUNBOOK: &str = "follow runbook archive-stale.md";

#[derive(Debug)]
pub(super) struct Dispute {
    /// The oldest first. There is at least one.
    pub(super) differing: Vec<Object<Base>>,
    /// The member of the last agreed base. A further base of that member is no further evidence.
    agreed_member: Option<MemberId>,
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

/// Answers for many bases whether they are contradicted, with one pass over each timeline.
pub(super) struct Contradictions<'a> {
    catalog: &'a Catalog,
    /// For each timeline that has a contradiction, the last base that may be wrong.
    last: BTreeMap<Timeline, Base>,
}

impl Contradictions<'_> {
    /// True if the base, or its original, precedes a base with which two members contradict it.
    pub(super) fn include(&self, base: &Object<Base>) -> bool {
        self.catalog.has_verdict(base.id(), Verdict::Contradicted)
            || self.last.get(&base.timeline).is_some_and(|last| base.content <= *last)
    }
}

/// A confirmed base that follows one which is not confirmed.
struct Contradiction<'a> {
    /// The last base that may be wrong.
    last: &'a Object<Base>,
    confirmed: &'a Object<Base>,
}

impl Catalog {
    pub(super) fn dispute(&self, timeline: Timeline) -> Option<Dispute> {
        self.dispute_at(timeline, RaftIndex(u64::MAX))
    }

    /// The dispute that the bases up to `last` leave open.
    fn dispute_at(&self, timeline: Timeline, last: RaftIndex) -> Option<Dispute> {
        let mut agreed: Option<&Object<Base>> = None;
        let mut open: Option<Dispute> = None;
        for base in self.bases_of(timeline).filter(|base| base.content.index <= last) {
            let member = self.member_of(base);
            let is_match = self.has_verdict(base.id(), Verdict::Matches);
            let is_doubted = self.is_doubted(base.id());
            if !is_doubted {
                // After a gap, no log leads from the disputed state to any later base.
                let starts_anew = base.content.is_first && !is_match;
                let is_confirmed = self.has_verdict(base.id(), Verdict::Confirmed);
                open.take_if(|dispute| {
                    starts_anew || is_confirmed || is_match && self.settles(dispute, member)
                });
                agreed = Some(base);
            } else if let Some(agreed) = agreed {
                let agreed_member = self.member_of(agreed);
                let dispute = open.get_or_insert_with(|| Dispute {
                    differing: Vec::new(),
                    agreed_member,
                    tried_members: agreed_member.into_iter().collect(),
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
            || member != dispute.agreed_member
            || differing.any(|base| self.member_of(base) == member)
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
        let up_to_agreed = self.bases_of(agreed.timeline).rev().skip_while(|base| *base > agreed);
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
        if let Some(Contradiction { last, confirmed }) = self.contradiction(timeline) {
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

    fn contradiction(&self, timeline: Timeline) -> Option<Contradiction<'_>> {
        let agreed = self.bases_of(timeline).filter(|base| !self.is_doubted(base.id()));
        self.first_contradiction(agreed)
    }

    fn first_contradiction<'a>(
        &self,
        bases: impl Iterator<Item = &'a Object<Base>>,
    ) -> Option<Contradiction<'a>> {
        let is_confirmed = |base: &Object<Base>| self.has_verdict(base.id(), Verdict::Confirmed);
        let (last, confirmed) =
            bases.tuple_windows().find(|(last, next)| !is_confirmed(last) && is_confirmed(next))?;
        Some(Contradiction { last, confirmed })
    }

    pub(super) fn contradictions(&self) -> Contradictions<'_> {
        let confirmed = self.notes.iter().filter_map(|note| {
            let Note::Verdict { object, verdict: Verdict::Confirmed } = note else {
                return None;
            };
            Some(object.timeline)
        });
        let last = confirmed
            .dedup()
            .filter_map(|timeline| Some((timeline, self.contradiction(timeline)?.last.content)));
        Contradictions { catalog: self, last: last.collect() }
    }

    /// True if the base, or its original, precedes a base with which two members contradict it.
    pub fn is_contradicted(&self, base: &Object<Base>) -> bool {
        self.contradictions().include(base)
    }

    /// The range from its first base on that two members do not contradict.
    pub(super) fn without_contradicted<'a>(&self, mut range: Range<'a>) -> Range<'a> {
        let contradictions = self.contradictions();
        if let Some(first) = range.bases.iter().position(|base| !contradictions.include(base)) {
            range.bases.drain(..first);
            range.first = range.bases[0];
        }
        range
    }

    /// The verdicts that the long-term bases need, because they outlast the evidence.
    pub(super) fn missing_contradictions(&self) -> Vec<Note> {
        let contradictions = self.contradictions();
        let contradicted = self.long_term.iter().filter(|copy| contradictions.include(copy));
        let notes = contradicted
            .map(|copy| Note::Verdict { object: copy.id(), verdict: Verdict::Contradicted });
        notes.filter(|note| !self.notes.contains(note)).collect()
    }

    /// Why a state that is restored from `base` may be wrong.
    pub(super) fn doubt_about(&self, range: &Range<'_>, base: &Object<Base>) -> Option<String> {
        if self.is_doubted(base.id()) {
            return Some(format!("its base {base} differs from the log before it"));
        }
        if base.is_long_term && self.is_contradicted(base) {
            return Some("two members have contradicted its long-term base".to_owned());
        }
        if let Some(dispute) = self.dispute_at(range.timeline(), range.last) {
            let time = dispute.differing[0].content.time;
            return Some(format!(
                "the base of {time} differs from the log, and it is not known which is right; \
                 this state follows the log"
            ));
        }
        let later = range.bases.iter().copied().filter(|later| *later >= base);
        if let Some(contradiction) = self.first_contradiction(later) {
            let time = contradiction.confirmed.content.time;
            return Some(format!(
                "two members contradict its base or its log; the states from {time} on are not \
                 affected"
            ));
        }
        let member = self.member_of(base).filter(|_| self.is_unconfirmed(range, base))?;
        Some(format!("its base is from member {member}, and no other member has confirmed it"))
    }
}
