//! The state of the raft source while its instance holds the lock, shared by the files beside it.

use tokio::sync::{mpsc, watch};

use super::capture::Capture;
use super::learner::Delivery;
use crate::config::RaftSettings;
use crate::etcd::ids::{MemberId, RaftIndex};
use crate::etcd::log_position::{LogPosition, MemberIds};
use crate::etcd::member::Member;
use crate::etcd::url::canonical;
use crate::ledger::checkpoint::Checkpoint;
use crate::peer::Transport;
use crate::pipeline::ApplyRules;
use crate::pipeline::resolve::UnknownVersion;
use crate::source::Context;

pub(super) struct ActiveLearner<'a> {
    pub(super) context: &'a Context,
    pub(super) peers: &'a RaftSettings,
    pub(super) transport: Transport,
}

impl ActiveLearner<'_> {
    /// The peer URLs of `learner` among `members`, without that of this instance.
    pub(super) fn other_instances(&self, members: &[Member], learner: MemberId) -> Vec<String> {
        let own = members.iter().filter(|member| member.id == learner);
        own.flat_map(|member| &member.peer_urls)
            .map(|url| canonical(url))
            .filter(|url| *url != self.peers.advertise)
            .collect()
    }
}

impl Checkpoint {
    /// Only the checkpoint of a raft source is a position in the primary's log.
    pub(super) fn log_position(&self) -> LogPosition {
        LogPosition {
            index: self.index,
            term: self.term,
            fingerprint: self.fingerprint,
            members: MemberIds {
                voters: self.voters.clone(),
                learners: self.learners.clone(),
            },
        }
    }
}

/// The state that exists once the standby is claimed.
pub(super) struct ReplicationState {
    pub(super) member: MemberId,
    pub(super) apply_rules: watch::Receiver<Result<ApplyRules, UnknownVersion>>,
    /// Records the entries for `--capture`. Starts when the log is first followed.
    pub(super) capture: Option<Capture>,
}

/// The channels between the learner task and the writer of the standby.
pub(super) struct LearnerChannels {
    pub(super) deliveries: mpsc::UnboundedReceiver<Delivery>,
    pub(super) durable: watch::Sender<RaftIndex>,
}
