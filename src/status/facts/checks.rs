//! What an instance knows besides its own replication: the results of its continuous checks of both
//! clusters, and the reports of the stream's other instances.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, Side};
use strum::{EnumIter, IntoStaticStr};
use tokio::time::Instant;

use super::upstream::Upstream;
use crate::page::application_endpoint::Route;
use crate::page::state::State;

/// What can endanger a failover, in the order in which the status lists it. JSON and metrics have
/// the names in snake case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumIter, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Risk {
    PeerPort,
    Takeover,
    PrimaryEndpoints,
    PrimaryAccess,
    /// The user could not do what a failover needs.
    PrimaryRole,
    StandbyAccess,
    StandbyRole,
    /// The standby's members have different data.
    StandbyMembers,
    /// Some of the standby's voters do not respond.
    StandbyDegraded,
    /// The standby could not be replicated from after a move.
    StandbyVersion,
    /// Clients with passwords would hang after a move.
    LoginTokens,
    Padding,
    /// A certificate has expired, or its renewal is faulty or for another user.
    Certificate,
    Space,
    Hook,
    /// Clients of the primary use the v2 API.
    V2Keys,
}

impl Risk {
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }
}

/// How a cluster responds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    #[default]
    Unchecked,
    Serving,
    /// Members respond, and none knows a leader.
    NoLeader,
    /// The cluster has the alarm NOSPACE.
    Full,
    /// No member responds; with the errors.
    Silent(Message),
    /// Like `Silent`, but a running member rejects the connection.
    Rejecting(Message),
}

impl Reach {
    pub fn is_down(&self) -> bool {
        matches!(self, Self::NoLeader | Self::Silent(_) | Self::Rejecting(_))
    }
}

/// The checks at a cluster's client URLs.
#[derive(Clone, Debug, Default)]
pub struct ClusterChecks {
    pub reach: Reach,
    /// Why a command could not connect and log in now.
    pub access_error: Option<Message>,
    /// Why a new process could not log in with the password file. This instance still can.
    pub password_file_error: Option<Message>,
    /// Why leases cannot be renewed at the endpoints. Checked only in the standby.
    pub renewal_error: Option<Message>,
}

impl ClusterChecks {
    pub(crate) fn access_risk(&self) -> Option<Message> {
        self.access_error
            .clone()
            .or_else(|| self.password_file_error.clone())
            .or_else(|| self.renewal_error.clone())
    }
}

/// Why an archived cluster does not have the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerPrimary {
    Frozen,
    StandbyOf(ClusterId),
}

/// What the stream's other instances signal through the standby.
#[derive(Clone, Debug, Default)]
pub struct Others {
    /// From the active instance.
    pub state: Option<State>,
    pub is_port_blocked: bool,
    /// When the active instance last reported the standby in sync.
    pub last_in_sync: Option<Instant>,
    /// From passive instances.
    pub can_take_over: bool,
    pub cannot_take_over: bool,
    /// Since when the standby has shown no signal of a passive instance.
    pub alone_since: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
pub struct Checks {
    pub primary: ClusterChecks,
    pub standby: ClusterChecks,
    /// The findings of the checks of both clusters that serve only to report a risk.
    pub risks: BTreeMap<Risk, Message>,
    /// The primary at its peer URLs, until the learner has joined.
    pub primary_peers: Reach,
    /// The primary is a new cluster, whose log is shorter than the one that was replicated.
    pub is_primary_emptied: bool,
    /// The source has discovered other client URLs, and none of the configured ones responds.
    pub are_primary_endpoints_outdated: bool,
    /// True while the standby is known to have no checkpoint, and so cannot be promoted.
    pub is_standby_new: bool,
    /// Why this instance could not resume from the checkpoint. Checked only while it is passive.
    pub scope_error: Option<Message>,
    /// Since when a voter has been sending to this instance without connecting to its peer port.
    pub port_blocked_since: Option<Instant>,
    /// The warning that `--on-open` could not run on this host.
    pub hook_error: Option<Message>,
    /// Set if the primary is itself a standby.
    pub upstream: Option<Upstream>,
    /// Checked only by an instance without a standby.
    pub former_primary: Option<FormerPrimary>,
    pub application_route: Option<Route>,
    pub others: Others,
}

impl Checks {
    /// Records the latest result of a check. `None` clears the risk.
    pub fn set(&mut self, risk: Risk, found: Option<Message>) {
        match found {
            Some(why) => self.risks.insert(risk, why),
            None => self.risks.remove(&risk),
        };
    }

    pub(crate) fn get(&self, risk: Risk) -> Option<Message> {
        self.risks.get(&risk).cloned()
    }

    pub fn is_down(&self, side: Side) -> bool {
        match side {
            Side::Primary => self.primary_reach().is_down(),
            Side::Standby => self.standby.reach.is_down(),
        }
    }

    /// Combines both ports of the primary. Only its client URLs tell whether it has a leader, and
    /// the primary is not silent while either port responds.
    pub(crate) fn primary_reach(&self) -> Reach {
        match (&self.primary.reach, &self.primary_peers) {
            (Reach::Serving | Reach::Full, _) => Reach::Serving,
            (Reach::NoLeader, _) => Reach::NoLeader,
            (_, Reach::Serving) => Reach::Unchecked,
            (Reach::Unchecked, peers) => peers.clone(),
            (failing @ (Reach::Silent(_) | Reach::Rejecting(_)), _) => failing.clone(),
        }
    }
}
