//! Derives from the verdicts whether the log or a member is wrong after a base has differed from
//! the log. Pure.
//!
//! The first differing base opens a dispute. The base of a further member settles it: either that
//! base matches the log, or it confirms the differing base. Until then, the last agreed base stays
//! the reference for comparisons, restores and the retention.

use std::collections::BTreeSet;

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

/// A confirmed base that follows one which is not confirmed.
struct Contradiction<'a> {
    /// The last base that may be wrong.
    last: &'a Object<Base>,
    confirmed: &'a Object<Base>,
}

impl Catalog {
    /// `None` for a base of a version before 0.5.0.
    pub(super) fn member_of(&self, base: &Object<Base>) -> Option<MemberId> {
        let first = Note::Verdict { object: base.id(), verdict: Verdict::TakenFrom(MemberId(0)) };
        match self.notes.range(first..).next()? {
            Note::Verdict { object, verdict: Verdict::TakenFrom(member) }
                if *object == base.id() =>
            {
                Some(*member)
            }
            Note::Link { .. }
            | Note::Join { .. }
            | Note::Verdict { .. }
            | Note::Retention { .. }
            | Note::Summary { .. } => None,
        }
    }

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
        let bases = Vec::from_iter(self.bases_of(timeline));
        let [.., refuted, last] = bases[..] else {
            return None;
        };
        let is_refuted = self.is_doubted(refuted.id())
            && self.has_verdict(last.id(), Verdict::Matches)
            && self.dispute(timeline).is_none();
        let member = self.member_of(refuted).filter(|_| is_refuted)?;
        let text = message![
            "member {member} of the primary has sent a base that differs from the log and from a \
             later base, so its data is probably damaged; that base is not used",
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

    /// True if the base, or its original, precedes a base with which two members contradict it.
    pub fn is_contradicted(&self, base: &Object<Base>) -> bool {
        self.has_verdict(base.id(), Verdict::Contradicted)
            || self
                .contradiction(base.timeline)
                .is_some_and(|found| base.content <= found.last.content)
    }

    /// The verdicts that the long-term bases need, because they outlast the evidence.
    pub(super) fn missing_contradictions(&self) -> Vec<Note> {
        let contradicted = self.long_term.iter().filter(|copy| self.is_contradicted(copy));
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
        let time = self.first_contradiction(later)?.confirmed.content.time;
        Some(format!(
            "two members contradict its base or its log; the states from {time} on are not affected"
        ))
    }
}
