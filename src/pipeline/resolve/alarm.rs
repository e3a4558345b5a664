//! Alarms, and which layers of checks they put before the keyspace.
//!
//! From 3.6 on the layers follow from the set of alarms. Up to 3.5 they also depend on when each
//! member started: raising an alarm replaces all layers by its own, and clearing one brings the
//! plain ones back, while a member that starts adds the layers of all alarms to the plain ones.
//! Only 3.5.36 leaves the checks of permissions in place.

use std::collections::BTreeSet;

use super::class::READ_ONLY;
use super::error::NoEffect::{self, Because, Problem};
use super::error::ResolveProblem;
use super::rules::Rules;
use crate::etcd::ids::MemberId;
use crate::etcd::pb::etcdpb::AlarmRequest;
use crate::pipeline::freeze;

/// The effect of an entry on an alarm. Alarms are not replayed, they would block the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AlarmChange {
    member: MemberId,
    /// 1 no space, 2 corrupt; etcd stores other numbers, too.
    kind: i32,
    /// False if it clears the alarm.
    raises: bool,
}

/// The layers that a member puts before the keyspace. The one for the quota changes no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layers {
    /// Permissions are checked.
    pub auth: bool,
    /// Nothing that takes space is let through.
    pub capped: bool,
    /// Nothing that touches the keyspace or leases is let through.
    pub corrupt: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarms {
    pub raised: BTreeSet<(MemberId, i32)>,
    /// The layers of a member up to 3.5 that was up at the last change of them and since; None if
    /// that change is not known.
    pub online: Option<Layers>,
    /// Since that change a member was seen to start.
    pub restarts_seen: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidates {
    /// The first is the reference, if one can be told.
    pub(super) layers: Vec<Layers>,
    /// True if most members have the first.
    pub(super) is_decidable: bool,
}

impl Layers {
    const PLAIN: Self = Self {
        auth: true,
        capped: false,
        corrupt: false,
    };

    /// The one layer of a type of alarm.
    fn alone(kind: i32) -> Self {
        Self {
            auth: false,
            capped: kind == NO_SPACE,
            corrupt: kind == CORRUPT,
        }
    }
}

impl Default for Alarms {
    fn default() -> Self {
        Self {
            raised: BTreeSet::new(),
            online: Some(Layers::PLAIN),
            restarts_seen: false,
        }
    }
}

impl Alarms {
    /// The raised alarms, each with the member it was raised for and its type: 1 no space, 2
    /// corrupt.
    pub fn raised(&self) -> impl ExactSizeIterator<Item = (MemberId, i32)> {
        self.raised.iter().copied()
    }

    /// The member of a planned switch-over for which both of its alarms are raised.
    #[must_use]
    pub fn frozen_by(&self) -> Option<MemberId> {
        let mut members = self.raised.iter().map(|(member, _)| *member);
        members.find(|member| self.is_frozen_by(*member))
    }

    /// True if this is such a member; there are several if two begin a switch-over at once.
    #[must_use]
    pub fn is_frozen_by(&self, member: MemberId) -> bool {
        let is_raised = |kind| self.raised.contains(&(member, kind));
        freeze::is_member(member) && is_raised(NO_SPACE) && is_raised(CORRUPT)
    }

    /// Adds an alarm that was raised before the state was taken.
    pub(super) fn restore(&mut self, member: MemberId, kind: i32) {
        self.raised.insert((member, kind));
        self.online = None;
    }

    /// A member started: up to 3.5 it has the layers that follow from the set.
    pub(super) fn member_started(&mut self) {
        self.restarts_seen = true;
    }

    /// The layers that members may have now.
    pub(super) fn candidates(&self, rules: &Rules) -> Candidates {
        let by_set = self.layers_by_set();
        if rules.alarms_keep_layers {
            return Candidates {
                layers: vec![by_set],
                is_decidable: true,
            };
        }
        let mut layers = match self.online {
            Some(online) => vec![online, by_set],
            None => {
                let alone = [NO_SPACE, CORRUPT].into_iter();
                let alone = alone
                    .filter(|kind| self.is_raised(*kind))
                    .map(Layers::alone);
                alone.chain([Layers::PLAIN, by_set]).collect()
            }
        };
        for layers in &mut layers {
            layers.auth |= rules.alarms_keep_auth;
        }
        layers.dedup();
        Candidates {
            layers,
            is_decidable: self.online.is_some() && !self.restarts_seen,
        }
    }

    fn layers_by_set(&self) -> Layers {
        Layers {
            auth: true,
            capped: self.is_raised(NO_SPACE),
            corrupt: self.is_raised(CORRUPT),
        }
    }

    fn is_raised(&self, kind: i32) -> bool {
        self.raised.iter().any(|(_, raised)| *raised == kind)
    }

    /// The effect of a request on the set, or why it has none.
    ///
    /// # Source
    /// etcd `server/etcdserver/apply.go`, `Alarm`, 3.4 and 3.5; `apply/uber_applier.go`, 3.6 on.
    pub(super) fn decide(
        &self,
        rules: &Rules,
        request: &AlarmRequest,
    ) -> Result<AlarmChange, NoEffect> {
        let member = MemberId(request.member_id);
        let kind = request.alarm;
        let is_raised = self.raised.contains(&(member, kind));
        let change = |raises| AlarmChange {
            member,
            kind,
            raises,
        };
        match request.action {
            GET => Err(Because(READ_ONLY)),
            ACTIVATE if kind == NONE && rules.alarm_none_ignored => {
                Err(Because("alarm of no type"))
            }
            ACTIVATE if is_raised => Err(Because("alarm is raised already")),
            ACTIVATE if kind == NONE && member == MemberId(0) => Err(Problem(
                ResolveProblem::Poison("an alarm of no type is raised for no member"),
            )),
            ACTIVATE
                if rules.unknown_alarm_crashes
                    && ![NO_SPACE, CORRUPT].contains(&kind)
                    && !self.is_raised(kind) =>
            {
                Err(Problem(ResolveProblem::Poison(
                    "an alarm of an undefined type is raised",
                )))
            }
            ACTIVATE => Ok(change(true)),
            CLEAR if !is_raised => Err(Because("alarm is not raised")),
            CLEAR => Ok(change(false)),
            _ => Err(Because("unknown alarm action")),
        }
    }

    pub(super) fn apply(&mut self, change: AlarmChange) {
        let AlarmChange { member, kind, .. } = change;
        let was_raised = self.is_raised(kind);
        if change.raises {
            self.raised.insert((member, kind));
        } else {
            self.raised.remove(&(member, kind));
        }
        let is_raised = self.is_raised(kind);
        if was_raised == is_raised || ![NO_SPACE, CORRUPT].contains(&kind) {
            return;
        }
        // The first of a type or the last: every member sets its layers anew.
        self.online = Some(if is_raised {
            Layers::alone(kind)
        } else {
            Layers::PLAIN
        });
        self.restarts_seen = false;
    }
}

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
/// The action of a request that clears an alarm.
pub const CLEAR: i32 = 2;

const NONE: i32 = 0;
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;
