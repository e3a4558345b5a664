//! etcd's apply rules for alarms, and the apply layers that the active alarms put in effect.
//!
//! From 3.6, the layers depend only on the set of alarms. Up to 3.5 they also depend on when each
//! member started: raising an alarm replaces all layers, including auth, with that alarm's layer,
//! and clearing it restores the default layers even if the other alarm type is still active. A
//! member that starts adds the layers of all active alarms to the default ones (`restoreAlarms`).
//! From 3.5.36, raising an alarm keeps the auth layer.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::etcdpb::AlarmRequest;

use super::error::NoEffect::{self, Because, Problem};
use super::error::{READ_ONLY, ResolveProblem};
use super::version_rules::Rules;
use crate::pipeline::freeze;

/// The effect of an entry on one alarm. Alarms are not replicated, as they would block the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AlarmChange {
    member: MemberId,
    /// 1 is NOSPACE and 2 is CORRUPT. etcd also stores other numbers.
    kind: i32,
    /// False if the entry clears the alarm.
    raises: bool,
}

/// The apply layers that are active on a member.
///
/// etcd's quota layer is omitted because it never changes an effect: it applies the request in
/// full, and only then returns "database space exceeded" and proposes a NOSPACE alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layers {
    /// Permissions are checked.
    pub auth: bool,
    /// NOSPACE: requests that need space are rejected.
    pub capped: bool,
    /// CORRUPT: requests for keys, lease grants and revokes, and compactions are rejected.
    pub corrupt: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarms {
    pub raised: BTreeSet<(MemberId, i32)>,
    /// Up to 3.5, the layers of a member that has been running since before the last change of
    /// layers. `None` if that change is unknown.
    pub online: Option<Layers>,
    /// Whether any member has started since that change.
    pub restarts_seen: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidates {
    /// Never empty. The first element is the reference, if one can be determined.
    pub(super) layers: Vec<Layers>,
    /// True if a majority of members has the first element.
    pub(super) is_decidable: bool,
}

impl Layers {
    const PLAIN: Self = Self { auth: true, capped: false, corrupt: false };

    /// Only the layer of this alarm type, without auth.
    fn alone(kind: i32) -> Self {
        Self { auth: false, capped: kind == NO_SPACE, corrupt: kind == CORRUPT }
    }
}

impl Default for Alarms {
    fn default() -> Self {
        Self { raised: BTreeSet::new(), online: Some(Layers::PLAIN), restarts_seen: false }
    }
}

impl Alarms {
    /// The active alarms, as member id and type (1 is NOSPACE, 2 is CORRUPT).
    pub fn raised(&self) -> impl ExactSizeIterator<Item = (MemberId, i32)> {
        self.raised.iter().copied()
    }

    /// The member id of a switchover's freeze, if both of its alarms are active.
    pub fn frozen_by(&self) -> Option<MemberId> {
        let mut members = self.raised.iter().map(|(member, _)| *member);
        members.find(|member| self.is_frozen_by(*member))
    }

    /// True if `member` is the id of an active freeze. Concurrent switchovers can cause several.
    pub fn is_frozen_by(&self, member: MemberId) -> bool {
        let is_raised = |kind| self.raised.contains(&(member, kind));
        freeze::is_member(member) && is_raised(NO_SPACE) && is_raised(CORRUPT)
    }

    /// Adds an alarm that was raised before the restored position. The members' layers are then
    /// unknown.
    pub(super) fn restore(&mut self, member: MemberId, kind: i32) {
        self.raised.insert((member, kind));
        self.online = None;
    }

    /// Records a member's start. Up to 3.5, that member now derives its layers from the set of
    /// alarms.
    pub(super) fn member_started(&mut self) {
        self.restarts_seen = true;
    }

    /// Records that most members have one of these layers, so that the next entry needs no lookup.
    pub(super) fn narrow_to(&mut self, possible: &[Layers]) {
        let by_set = self.layers_by_set();
        let mut others = possible.iter().filter(|layers| **layers != by_set);
        let online = others.next().unwrap_or(&by_set);
        if others.all(|layers| layers == online) {
            let was_uncertain = self.online.is_none() || self.restarts_seen;
            self.restarts_seen = was_uncertain && possible.contains(&by_set);
            self.online = Some(*online);
        }
    }

    /// The layers that members may currently have.
    pub(super) fn candidates(&self, rules: &Rules) -> Candidates {
        let by_set = self.layers_by_set();
        if rules.alarms_keep_layers {
            return Candidates { layers: vec![by_set], is_decidable: true };
        }
        let mut layers = match self.online {
            Some(online) => vec![online, by_set],
            None => {
                let alone = [NO_SPACE, CORRUPT].into_iter();
                let alone = alone.filter(|kind| self.is_raised(*kind)).map(Layers::alone);
                alone.chain([Layers::PLAIN, by_set]).collect()
            }
        };
        for layers in &mut layers {
            layers.auth |= rules.alarms_keep_auth;
        }
        layers.dedup();
        Candidates { layers, is_decidable: self.online.is_some() && !self.restarts_seen }
    }

    pub(super) fn layers_by_set(&self) -> Layers {
        Layers { auth: true, capped: self.is_raised(NO_SPACE), corrupt: self.is_raised(CORRUPT) }
    }

    fn is_raised(&self, kind: i32) -> bool {
        self.raised.iter().any(|(_, raised)| *raised == kind)
    }

    /// Decides the effect of an Alarm request. ACTIVATE adds a pair of member id and type, and
    /// DEACTIVATE removes exactly that pair; there is no wildcard. In 3.4, type NONE with member 0
    /// makes an empty bbolt key, which crashes the member.
    ///
    /// # Source
    /// etcd `server/etcdserver/apply.go`, `Alarm`, 3.4 and 3.5; `apply/uber_applier.go`, from 3.6.
    pub(super) fn decide(
        &self,
        rules: &Rules,
        request: &AlarmRequest,
    ) -> Result<AlarmChange, NoEffect> {
        let member = MemberId(request.member_id);
        let kind = request.alarm;
        let is_raised = self.raised.contains(&(member, kind));
        let change = AlarmChange { member, kind, raises: request.action == ACTIVATE };
        match request.action {
            GET => Err(Because(READ_ONLY)),
            ACTIVATE if kind == NONE && rules.alarm_none_ignored => {
                Err(Because("alarm of no type"))
            }
            ACTIVATE if is_raised => Err(Because("alarm is raised already")),
            ACTIVATE if kind == NONE && member == MemberId(0) => Err(Problem(
                ResolveProblem::Poison("the entry raises an alarm with no type and no member"),
            )),
            ACTIVATE
                if rules.unknown_alarm_crashes
                    && ![NO_SPACE, CORRUPT].contains(&kind)
                    && !self.is_raised(kind) =>
            {
                Err(Problem(ResolveProblem::Poison(
                    "the entry raises an alarm of an undefined type",
                )))
            }
            ACTIVATE => Ok(change),
            CLEAR if !is_raised => Err(Because("alarm is not raised")),
            CLEAR => Ok(change),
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
        // Every member resets its layers when the first alarm of a type is raised or the last one
        // is cleared.
        self.online = Some(if is_raised { Layers::alone(kind) } else { Layers::PLAIN });
        self.restarts_seen = false;
    }
}

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
/// `AlarmRequest.action` DEACTIVATE.
pub const CLEAR: i32 = 2;

const NONE: i32 = 0;
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;
