//! Decides which members of the primary are distrusted, and which bases only one member vouches
//! for. Pure.
//!
//! A damaged member agrees with its own earlier bases. A base to which no log leads from another
//! member's base is therefore *unconfirmed*, until another member's base matches it. A member whose
//! base was shown to differ is *distrusted* until a base of that member matches, or the member
//! leaves the cluster.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};

use super::catalog::Catalog;
use super::note::{Note, Verdict};
use super::object::{Base, Object, ObjectId, Timeline};

/// A member, and the reason why it is or was distrusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Distrust {
    pub(super) member: MemberId,
    /// The base that has differed. It may have expired.
    pub(super) base: ObjectId,
}

impl Distrust {
    pub(super) fn distrusted(self) -> Note {
        Note::Verdict { object: self.base, verdict: Verdict::Distrusted(self.member) }
    }

    /// The note that ends this distrust.
    pub(super) fn cleared(self) -> Note {
        Note::Verdict { object: self.base, verdict: Verdict::Cleared(self.member) }
    }
}

impl Catalog {
    pub(super) fn distrusts(&self) -> impl Iterator<Item = Distrust> {
        let all = self.verdicts().filter_map(|(base, verdict)| {
            Some(Distrust { member: verdict.try_as_distrusted()?, base })
        });
        all.filter(|distrust| !self.notes.contains(&distrust.cleared()))
    }

    /// Includes all timelines of the cluster, because a new timeline has no link yet when it needs
    /// its first base.
    pub(super) fn distrusts_in(&self, cluster: ClusterId) -> impl Iterator<Item = Distrust> {
        self.distrusts().filter(move |distrust| distrust.base.timeline.cluster == cluster)
    }

    pub(super) fn ended_distrusts_in(&self, cluster: ClusterId) -> impl Iterator<Item = Distrust> {
        self.verdicts().filter_map(move |(base, verdict)| {
            let member = verdict.try_as_cleared()?;
            (base.timeline.cluster == cluster).then_some(Distrust { member, base })
        })
    }

    pub(super) fn distrusted_members_of(&self, cluster: ClusterId) -> BTreeSet<MemberId> {
        self.distrusts_in(cluster).map(|distrust| distrust.member).collect()
    }

    /// For a caller that does not know the cluster yet: the members of any cluster from which no
    /// data is taken while another member can serve.
    pub fn distrusted_members(&self) -> BTreeSet<MemberId> {
        self.distrusts().map(|distrust| distrust.member).collect()
    }

    /// The note that distrusts the member of `base`, if that member is known.
    pub(super) fn distrust_member_of(&self, base: &Object<Base>) -> Option<Note> {
        Some(Distrust { member: self.member_of(base)?, base: base.id() }.distrusted())
    }

    /// The notes that end each distrust of the member of `base`.
    pub(super) fn clear_member_of(&self, base: &Object<Base>) -> impl Iterator<Item = Note> {
        let member = self.member_of(base);
        let distrusts = self.distrusts_in(base.timeline.cluster);
        distrusts.filter(move |distrust| Some(distrust.member) == member).map(Distrust::cleared)
    }

    /// `None` for a base of a version before 0.5.0.
    pub(super) fn member_of(&self, base: &Object<Base>) -> Option<MemberId> {
        let first = Note::Verdict { object: base.id(), verdict: Verdict::TakenFrom(MemberId(0)) };
        let Note::Verdict { object, verdict: Verdict::TakenFrom(member) } =
            *self.notes.range(first..).next()?
        else {
            return None;
        };
        (object == base.id()).then_some(member)
    }

    /// True if only a later base, or a comparison that has not happened, can confirm the base.
    pub(super) fn needs_confirmation(&self, base: &Object<Base>) -> bool {
        let has = |verdict| self.has_verdict(base.id(), verdict);
        has(Verdict::Unconfirmed)
            || has(Verdict::Rotated) && !has(Verdict::Matches) && !has(Verdict::Differs)
    }

    /// The base on which the timeline's latest state rests.
    pub(super) fn last_agreed_base(&self, timeline: Timeline) -> Option<Object<Base>> {
        let mut bases = self.bases_of(timeline);
        bases.rfind(|base| self.is_readable(base.id()) && !self.is_doubted(base.id())).copied()
    }
}
