//! What an instance knows besides its own replication: the results of its continuous checks of both
//! clusters, and the reports of the stream's other instances.

use etcd_syncer_base::text::{Message, Side};
use tokio::time::Instant;

use super::application_endpoint::Route;
use super::state::State;
use super::upstream::Upstream;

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
    /// Why the user could not do what a failover needs.
    pub role_error: Option<Message>,
    /// Which members have different data. Checked only in the standby.
    pub divergence: Option<Message>,
    /// Which voters do not respond. Checked only in the standby.
    pub missing_members: Option<Message>,
    /// Why clients with passwords would hang after a move. Checked only in the standby.
    pub hanging_tokens: Option<Message>,
    /// Why leases cannot be renewed at the endpoints. Checked only in the standby.
    pub renewal_error: Option<Message>,
    /// Why the cluster could not be replicated from after a move. Checked only in the standby.
    pub unsupported_version: Option<Message>,
    /// The warning that a renewed certificate is for another user. Checked only in the standby.
    pub renamed_user: Option<Message>,
    /// The warning that clients use the v2 API. Checked only in the primary.
    pub v2_keys: Option<Message>,
}

impl ClusterChecks {
    pub(super) fn access_risk(&self) -> Option<Message> {
        self.access_error
            .clone()
            .or_else(|| self.password_file_error.clone())
            .or_else(|| self.renewal_error.clone())
    }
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
    pub application_route: Option<Route>,
    pub others: Others,
}

impl Checks {
    pub fn is_down(&self, side: Side) -> bool {
        match side {
            Side::Primary => self.primary_reach().is_down(),
            Side::Standby => self.standby.reach.is_down(),
        }
    }

    /// Combines both ports of the primary. Only its client URLs tell whether it has a leader, and
    /// the primary is not silent while either port responds.
    pub(super) fn primary_reach(&self) -> Reach {
        match (&self.primary.reach, &self.primary_peers) {
            (Reach::Serving | Reach::Full, _) => Reach::Serving,
            (Reach::NoLeader, _) => Reach::NoLeader,
            (_, Reach::Serving) => Reach::Unchecked,
            (Reach::Unchecked, peers) => peers.clone(),
            (failing @ (Reach::Silent(_) | Reach::Rejecting(_)), _) => failing.clone(),
        }
    }
}
