//! Derives from the verdicts how far each base can be trusted. The retention, the schedule of
//! bases, a restore and a failover all decide by this standing. Pure.
//!
//! Whether a base can be read is a separate matter: it depends on the store, and may change back.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::time::Timestamp;

use super::catalog::Catalog;
use super::dispute::Contradiction;
use super::note::{Note, Verdict};
use super::object::{Base, Object};
use super::range::Range;

/// If several variants apply to a base, it has the last of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumIs)]
pub enum Standing {
    /// Another member agrees with the base, or no other member was there to ask.
    Trusted,
    /// The base of this time differs from the log. No further member has settled that, but the
    /// evidence is against the differing base.
    Disputed(Timestamp),
    /// Only this member vouches for the base, and nothing speaks against it.
    Unconfirmed(MemberId),
    /// The base of this time differs from the log, and one member stands against one.
    Tied(Timestamp),
    /// Only this member vouches for the base, and it is distrusted.
    Distrusted(MemberId),
    /// Two members contradict the base or its log, but not the states from this time on. The time
    /// is unknown for a long-term base whose original has expired.
    Contradicted(Option<Timestamp>),
    /// The base itself differs from the log, and no other member has confirmed it.
    Doubted,
}

impl Standing {
    /// True if there is evidence against the base, so that no command uses its states unasked.
    pub fn is_refused(self) -> bool {
        match self {
            Self::Trusted | Self::Disputed(_) | Self::Unconfirmed(_) => false,
            Self::Tied(_) | Self::Distrusted(_) | Self::Contradicted(_) | Self::Doubted => true,
        }
    }

    /// Why a state that is restored from the base may be wrong.
    pub fn doubt(self) -> Option<String> {
        Some(match self {
            Self::Trusted => return None,
            Self::Disputed(time) | Self::Tied(time) => format!(
                "the base of {time} differs from the log, and it is not known which is right; \
                 this state follows the log"
            ),
            Self::Unconfirmed(member) => {
                format!("its base is from member {member}, and no other member has confirmed it")
            }
            Self::Distrusted(member) => format!(
                "its base is from the distrusted member {member}, and no other member has \
                 confirmed it"
            ),
            Self::Contradicted(Some(time)) => format!(
                "two members contradict its base or its log; the states from {time} on are not \
                 affected"
            ),
            Self::Contradicted(None) => "two members have contradicted its long-term base".into(),
            Self::Doubted => "its base differs from the log before it".into(),
        })
    }
}

impl Catalog {
    /// Has every base and long-term base. Without the segments, a confirmation by a later base does
    /// not count, so only the standing of a timeline's last agreed base is exact.
    pub fn standings(&self) -> BTreeMap<Object<Base>, Standing> {
        let contradictions = self.contradictions();
        let contradicted = |base: &Object<Base>| match contradictions.get(&base.timeline) {
            Some(Contradiction { last, confirmed }) if base.content <= last.content => {
                Some(Standing::Contradicted(Some(confirmed.content.time)))
            }
            Some(_) | None => self
                .has_verdict(base.id(), Verdict::Contradicted)
                .then_some(Standing::Contradicted(None)),
        };
        let copies = self.long_term.iter();
        let mut standings: BTreeMap<_, _> =
            copies.map(|copy| (*copy, contradicted(copy).unwrap_or(Standing::Trusted))).collect();
        let distrusted: BTreeSet<_> = self
            .distrusts()
            .map(|distrust| (distrust.base.timeline.cluster, distrust.member))
            .collect();
        let unconfirmed = self.unconfirmed_bases();
        let bases = Vec::from_iter(&self.bases);
        let between_gaps =
            bases.chunk_by(|base, next| base.timeline == next.timeline && !self.starts_anew(next));
        for bases in between_gaps {
            let dispute = self.dispute_among(bases.iter().copied());
            let since = dispute.as_ref().map(|dispute| dispute.differing[0].content.time);
            let is_tied = dispute.is_some_and(|dispute| self.is_tied(&dispute));
            for base in bases {
                let member = unconfirmed.get(base).copied();
                let is_distrusted = |id: &_| distrusted.contains(&(base.timeline.cluster, *id));
                let standing = (self.is_doubted(base.id()).then_some(Standing::Doubted))
                    .or(contradicted(base))
                    .or(member.filter(is_distrusted).map(Standing::Distrusted))
                    .or(since.filter(|_| is_tied).map(Standing::Tied))
                    .or(member.map(Standing::Unconfirmed))
                    .or(since.map(Standing::Disputed));
                standings.insert(**base, standing.unwrap_or(Standing::Trusted));
            }
        }
        standings
    }

    /// The bases that need a confirmation which no later base of their range has given, with their
    /// members.
    fn unconfirmed_bases(&self) -> BTreeMap<Object<Base>, MemberId> {
        let mut unconfirmed = BTreeMap::new();
        for range in self.ranges() {
            // The members of the later bases to which an unbroken chain of matches leads.
            let mut witnesses = BTreeSet::new();
            for base in range.bases.into_iter().rev() {
                let member = self.member_of(base);
                if self.needs_confirmation(base) && witnesses.iter().all(|other| *other == member) {
                    unconfirmed.extend(member.map(|member| (*base, member)));
                }
                if !self.has_verdict(base.id(), Verdict::Matches) {
                    witnesses.clear();
                } else if !self.has_verdict(base.id(), Verdict::Unconfirmed) {
                    witnesses.insert(member);
                }
            }
        }
        unconfirmed
    }

    /// The range from its first base on that two members do not contradict.
    pub(super) fn without_contradicted<'a>(&self, mut range: Range<'a>) -> Range<'a> {
        let standings = self.standings();
        if let Some(first) = range.bases.iter().position(|base| !standings[base].is_contradicted())
        {
            range.bases.drain(..first);
            range.first = range.bases[0];
        }
        range
    }

    /// The verdicts that the long-term bases need, because they outlast the evidence.
    pub(super) fn missing_contradictions(&self) -> Vec<Note> {
        let standings = self.standings();
        let contradicted = self.long_term.iter().filter(|copy| standings[copy].is_contradicted());
        let notes = contradicted
            .map(|copy| Note::Verdict { object: copy.id(), verdict: Verdict::Contradicted });
        notes.filter(|note| !self.notes.contains(note)).collect()
    }
}
