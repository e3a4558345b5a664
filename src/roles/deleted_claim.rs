//! Decides whether a site gets back a claim that a client has deleted with all other keys. Pure.

use etcd_syncer_model::pipeline::freeze::GuardPolicy;

use super::derive_roles::{Contents, End, Position, Roles, SiteState, Survey};

/// A site's record of having replaced the other site: the keys `open` and `guard`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleClaim {
    pub chosen_at: u64,
    pub policy: GuardPolicy,
}

impl SiteState {
    /// The claim in this reading, unless the site was emptied or restored before the `later` one.
    pub fn claim_inherited_by(&self, later: &Self) -> Option<RoleClaim> {
        let position = Position { revision: self.revision, index: self.index };
        let is_same_history = self.cluster == later.cluster && position.can_precede(later);
        (self.is_named && is_same_history)
            .then_some(RoleClaim { chosen_at: self.chosen_at?, policy: self.guard? })
    }
}

impl Survey {
    /// True if the site accepts writes and has no records, and no standby shows its role instead.
    /// Only `remove` deletes the key `site` of a named site.
    pub fn may_have_lost_claim(&self, end: End) -> bool {
        let lacks_records = self.state(end).is_some_and(|state| {
            state.contents == Contents::Data && !state.is_named && state.alarm_by.is_none()
        });
        let has_standby = self.is_standby(end.other());
        self.topology.is_pair() && lacks_records && !has_standby && !self.is_one_cluster()
    }

    /// The writable site that counts as replaced, but may have lost the record of a later choice.
    pub fn replaced_without_records(&self) -> Option<End> {
        let Roles::Replaced(primary) = self.roles() else {
            return None;
        };
        let end = primary.other();
        (self.may_have_lost_claim(end) && self.state(end)?.chosen_at.is_none()).then_some(end)
    }

    /// `time`, from the history of the site at `end`, if it is after the other site's choice. An
    /// equal time may be the other site's own, from a backup.
    pub fn later_choice(&self, end: End, time: Option<u64>) -> Option<u64> {
        let other = self.state(end.other())?.chosen_at;
        time.filter(|time| Some(*time) > other)
    }

    /// True if the other site was chosen after the site at `end` had made `claim`.
    pub fn supersedes(&self, end: End, claim: RoleClaim) -> bool {
        self.state(end.other()).is_some_and(|other| other.chosen_at > Some(claim.chosen_at))
    }
}
