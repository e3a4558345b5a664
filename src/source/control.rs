//! The state through which the tasks of an instance steer each other. It owns the instance's phase,
//! which the instance's facts only mirror.

use std::sync::{Arc, OnceLock};

use etcd_syncer_archive::write::Archiver;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::ReplicaControl;
use etcd_syncer_status::{Board, InstanceFacts, Phase};
use itertools::Itertools as _;
use tokio::sync::watch;

use super::phase::{self, Event};

/// A cluster and the client URLs of its voters.
#[derive(Clone, Debug)]
pub struct MemberUrls {
    pub cluster: ClusterId,
    pub urls: Vec<String>,
}

#[derive(Debug)]
pub struct Control {
    board: Arc<Board>,
    phase: watch::Sender<Phase>,
    pub replica: ReplicaControl,
    /// Set at start-up, with `--archive`.
    pub archiver: OnceLock<Arc<Archiver>>,
    /// Client URLs from the primary's member list, if the configured ones are outdated.
    pub discovered_endpoints: watch::Sender<Vec<String>>,
    /// The primary's member list as the source last read it. It outlives the lock.
    pub primary_members: watch::Sender<Option<MemberUrls>>,
}

impl Control {
    pub fn new(mut board: Board) -> Arc<Self> {
        let phase = watch::Sender::new(Phase::starting());
        board.facts.phase = phase.subscribe();
        Arc::new(Self {
            board: Arc::new(board),
            phase,
            replica: ReplicaControl::default(),
            archiver: OnceLock::new(),
            discovered_endpoints: watch::Sender::default(),
            primary_members: watch::Sender::default(),
        })
    }

    pub fn facts(&self) -> &InstanceFacts {
        &self.board.facts
    }

    /// For displaying the status. Decisions read [`Self::facts`].
    pub fn board(&self) -> &Arc<Board> {
        &self.board
    }

    /// The only way to change the phase.
    pub fn report(&self, event: Event) {
        self.phase.send_if_modified(|phase| {
            let next = phase::after(phase, event);
            next.map(|next| *phase = next).is_some()
        });
    }

    /// Is notified of each event that applies from now on, even if the phase stays the same.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Forgets the session that has ended.
    pub fn clear(&self) {
        self.board.clear();
        self.replica.clear();
    }

    /// Puts the client URLs of members that replaced the configured ones before the configured
    /// URLs.
    pub fn with_discovered(&self, mut client: ClusterConfig) -> ClusterConfig {
        let discovered = self.discovered_endpoints.borrow().clone();
        let endpoints = discovered.into_iter().chain(client.endpoints);
        client.endpoints = endpoints.unique().collect();
        client
    }
}
