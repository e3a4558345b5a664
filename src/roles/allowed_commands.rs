//! Which command the roles allow. Each command acts from the source on the target. Pure.

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;

use super::derive_roles::End::{Source, Target};
use super::derive_roles::{Contents, Roles, SiteState, Survey};

/// The identifier of a refusal while the sites are a primary and its standby.
pub const WRONG_DIRECTION: &str = "wrong-direction";

impl Survey {
    /// Refuses a command that is not allowed, with advice. `what` completes "cannot".
    pub fn require(&self, is_allowed: bool, what: &str) -> Result<(), Fatal> {
        if is_allowed {
            return Ok(());
        }
        let cause = if self.is_one_cluster() { Cause::SameCluster } else { Cause::Failed };
        Err(Fatal::new(cause, message!["cannot {what}: ", self.advice()].or_id(WRONG_DIRECTION)))
    }

    /// Checks `promote` and `switch`, which may be yesterday's command from the shell's history.
    pub fn permit_move(&self, is_switchover: bool) -> Result<(), Fatal> {
        let name = &self.target.name;
        let what = format!("move clients to {name}");
        let Some(target) = self.state(Target) else {
            return self.require(false, &what);
        };
        let roles = self.roles();
        let is_allowed = match target.contents {
            _ if self.is_one_cluster() => false,
            Contents::Checkpoint if is_switchover && self.topology.is_pair() => {
                !matches!(roles, Roles::Rejoining(_) | Roles::Undecided)
            }
            Contents::Checkpoint | Contents::Promoting => true,
            Contents::Promoted if target.is_frozen() => {
                return self.require(
                    false,
                    &format!("{what}, which a later move froze (DO NOT CLEAR ITS ALARMS)"),
                );
            }
            // The target was promoted by an early version, which wrote neither `open` nor `guard`.
            Contents::Promoted if target.chosen_at.is_none() => roles.primary() != Some(Source),
            Contents::Promoted if self.repeats_blindly() => !is_switchover,
            Contents::Promoted => target.claims() && self.unprotected() == Some(Target),
            Contents::Empty | Contents::Data => false,
        };
        self.require(is_allowed, &what)
    }

    /// True if a promotion is repeated while the old primary is unreadable. It then counts as a new
    /// failover, because an operator may have chosen the old primary in the meantime.
    pub fn repeats_blindly(&self) -> bool {
        self.topology.is_pair()
            && self.state(Source).is_none()
            && self.unprotected() == Some(Target)
    }

    /// True if the target is a standby with alarms from an earlier move, which a failover clears.
    /// With a flat file, the alarms may instead belong to a switchover to a third cluster.
    pub fn has_leftover_freeze(&self) -> bool {
        self.topology.is_pair()
            && self.is_standby(Target)
            && self.state(Target).is_some_and(|state| state.alarm_by.is_some())
    }

    /// True if an instance may freeze the source. See [`GuardPolicy::in_effect`] for `default`.
    pub fn permits_freeze(&self, default: GuardPolicy) -> bool {
        let policy = self
            .state(Target)
            .and_then(|state| Some(state.guard?.in_effect(state.is_named, default)));
        self.roles() == Roles::Replaced(Target)
            && self.contents(Source) != Some(Contents::Empty)
            && policy == Some(GuardPolicy::Freeze)
    }

    /// Checks `promote --as-is`. An unfinished move may still open the other site.
    pub fn permit_choice(&self) -> Result<(), Fatal> {
        let is_allowed = self.state(Target).is_some_and(SiteState::is_candidate)
            && !matches!(self.roles(), Roles::Moving(_))
            && !self.is_one_cluster();
        self.require(is_allowed, &format!("choose {} as it is", self.target.name))
    }

    /// Checks `rejoin`, which overwrites the target.
    pub fn permit_rejoin(&self) -> Result<(), Fatal> {
        let is_allowed = match self.roles() {
            Roles::Protected(primary) | Roles::Rejoining(primary) | Roles::Replaced(primary) => {
                primary == Source
            }
            Roles::Undecided => self.serves_alone(Source),
            Roles::Moving(_) | Roles::Presumed(_) => false,
        };
        self.require(is_allowed, &format!("make {} the standby", self.target.name))
    }

    /// Checks `seed`, whose file will replace the target's data. The target may not exist yet.
    pub fn permit_seed(&self) -> Result<(), Fatal> {
        let is_usable =
            |state: &SiteState| state.is_writable_candidate() || state.contents == Contents::Empty;
        let is_allowed = match self.roles().primary() {
            Some(primary) => primary == Source,
            None => matches!(self.contents(Target), None | Some(Contents::Empty | Contents::Data)),
        };
        let what = format!("seed {} from {}", self.target.name, self.source.name);
        self.require(is_allowed && self.state(Source).is_none_or(is_usable), &what)
    }

    /// Checks `attach`, whose own checks explain an unreadable site and a target that has keys.
    pub fn permit_attach(&self) -> Result<(), Fatal> {
        let is_new = |state: &SiteState| matches!(state.contents, Contents::Empty | Contents::Data);
        let is_free =
            |state: &SiteState| (is_new(state) || state.is_candidate()) && state.guard.is_none();
        let is_swapped = self.contents(Source) == Some(Contents::Empty)
            && self.contents(Target) == Some(Contents::Data);
        let is_allowed = self.roles() == Roles::Protected(Source)
            || self.state(Source).is_none()
            || self.state(Source).is_some_and(is_free) && self.state(Target).is_none_or(is_new);
        let is_misnamed = [&self.source, &self.target]
            .iter()
            .any(|site| site.reading.as_ref().is_err_and(|error| error.is_misnamed));
        self.require(
            is_allowed && !is_swapped && !is_misnamed,
            &format!("attach {} as the standby", self.target.name),
        )
    }
}
