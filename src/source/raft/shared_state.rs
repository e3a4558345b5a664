//! The state of the raft source while its instance holds the lock, shared by the files beside it.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_config::RaftSettings;
use etcd_syncer_model::pipeline::ApplyRules;
use etcd_syncer_model::pipeline::resolve::UnknownVersion;
use etcd_syncer_net::peer::Transport;
use etcd_syncer_net::peer::member_lookup::Enrollment;
use etcd_syncer_status::Joined;
use tokio::sync::{mpsc, watch};

use super::capture::Capture;
use super::learner::Delivery;
use crate::Context;

pub(super) struct ActiveLearner<'a> {
    pub(super) context: &'a Context,
    pub(super) peers: &'a RaftSettings,
    pub(super) transport: Transport,
}

impl ActiveLearner<'_> {
    pub(super) fn publish_joined(&self, found: &Enrollment) {
        self.context.facts().joined.send_replace(Some(Joined {
            since: tokio::time::Instant::now(),
            primary: found.identity.cluster,
            member: found.identity.us,
            transport: self.transport.clone(),
        }));
    }

    /// The peer URLs of `learner` among `members`, without that of this instance.
    pub(super) fn other_instances(&self, members: &[Member], learner: MemberId) -> Vec<String> {
        let own = members.iter().filter(|member| member.id == learner);
        own.flat_map(|member| &member.peer_urls)
            .map(|url| canonical(url))
            .filter(|url| *url != self.peers.advertise)
            .collect()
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
