//! Where the tasks publish their status, and where the status page reads it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::events::Events;
use super::keys::KeysPage;
use super::pace::{Pace, Sample};
use super::promotion::PromotionPage;
use super::source::{RAFT, SourceView};
use crate::etcd::commands::Connections;
use crate::etcd::ids::{ClusterId, MemberId};
use crate::exit::Halt;
use crate::learner;
use crate::peer::Transport;
use crate::peer::stats::Channel;
use crate::replica::standby::PeerPort;
use crate::replica::{self, Proof};
use crate::text::Message;
use crate::tls::Tls;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Another replica has the lock; which one.
    Waiting(Message),
    /// Looking for itself in the primary's membership; with the reason for waiting.
    Joining(Message),
    /// Loading the standby's state; with the reason for waiting.
    Contacting(Message),
    Streaming,
    /// Installing a snapshot, or waiting for one; with the reason for waiting.
    Installing(Option<Message>),
    Halted(Halt),
    /// A promotion has ended replication, and the standby is not open for clients yet.
    Promoting,
    Promoted,
}

#[derive(Clone, Debug)]
pub struct Joined {
    pub primary: ClusterId,
    /// We, in the primary.
    pub member: MemberId,
    /// The transport, for its counters.
    pub transport: Transport,
}

/// One place for everything; each field has one writer.
#[derive(Debug)]
pub struct Board {
    pub stream: String,
    /// Which keys it replicates, as options say it.
    pub scope: String,
    /// The peer URL of this process.
    pub url: String,
    /// The options for the commands that its messages suggest.
    pub connections: Connections,
    /// The TLS configuration of its links.
    pub protected: Vec<Tls>,
    /// Set if the standby gets ordered writes.
    pub peer_port: Option<PeerPort>,
    pub events: Events,
    /// How often all keys of the standby are to be checked, if ever.
    pub check_every: Option<Duration>,
    pub started: Instant,
    pub phase: watch::Sender<Phase>,
    /// Why this replica could not take over from the one that writes, if the primary says so.
    pub barred: watch::Sender<Option<Message>>,
    /// Who takes part, as soon as it is known.
    pub joined: watch::Sender<Option<Joined>>,
    /// The standby, once it was asked.
    pub standby: watch::Sender<Option<ClusterId>>,
    pub source_name: &'static str,
    /// The report of any source but the learner.
    pub source: watch::Sender<SourceView>,
    pub learner: watch::Sender<learner::LearnerView>,
    pub replica: replica::Shown,
    /// Whether the primary's revisions are those of the standby; none if its client URLs are not
    /// known.
    pub proof: watch::Sender<Option<Proof>>,
    /// Client URLs from the primary's member list, if the configured ones are outdated.
    pub discovered_endpoints: watch::Sender<Vec<String>>,
    /// The guard of the old primary.
    pub promotion: watch::Sender<PromotionPage>,
    /// How many keys are in scope.
    pub(super) scope_keys: watch::Sender<KeysPage>,
    pace: Mutex<Pace>,
}

impl Board {
    #[must_use]
    pub fn new(stream: &str, scope: String, protected: Vec<Tls>) -> Self {
        Self {
            stream: stream.to_owned(),
            scope,
            url: String::new(),
            connections: Connections::default(),
            protected,
            peer_port: None,
            events: Events::default(),
            check_every: None,
            started: Instant::now(),
            phase: watch::Sender::new(Phase::Joining("starting".into())),
            barred: watch::Sender::new(None),
            joined: watch::Sender::new(None),
            standby: watch::Sender::new(None),
            source_name: RAFT,
            source: watch::Sender::default(),
            learner: watch::Sender::default(),
            replica: replica::Shown::default(),
            proof: watch::Sender::new(None),
            discovered_endpoints: watch::Sender::default(),
            promotion: watch::Sender::default(),
            scope_keys: watch::Sender::default(),
            pace: Mutex::default(),
        }
    }

    /// Notes how far the primary is now, to be called once a second.
    pub fn sample(&self, now: Instant) {
        let joined = self.joined.borrow().clone();
        let bytes = joined.map_or(0, |joined| {
            let stats = joined.transport.stats();
            stats.bytes_received(Channel::MsgApp) + stats.bytes_received(Channel::Post)
        });
        let sample = Sample {
            at: now,
            committed: self.committed(),
            received: self.learner.borrow().received.0,
            received_bytes: bytes,
        };
        self.pace().note(sample);
    }

    /// When the primary was last heard, by any source.
    #[must_use]
    pub fn last_heard(&self) -> Option<Instant> {
        let learner = self.learner.borrow().last_heard;
        learner.or(self.source.borrow().last_heard)
    }

    pub(super) fn pace(&self) -> MutexGuard<'_, Pace> {
        // Its holders only assigned fields.
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How far the primary's log is committed, by the leader's word and its members' own.
    #[must_use]
    pub fn committed(&self) -> u64 {
        let proof = self.proof.borrow();
        let told = proof.as_ref().and_then(|proof| proof.committed);
        let heard = self.learner.borrow().leader_commit;
        heard.max(told.unwrap_or_default()).0
    }

    /// Clears the status of a stream that has ended.
    pub fn clear(&self) {
        self.joined.send_replace(None);
        self.standby.send_replace(None);
        self.source.send_replace(SourceView::default());
        self.learner.send_replace(learner::LearnerView::default());
        self.proof
            .send_modify(|proof| *proof = proof.take().map(|_| Proof::default()));
        self.replica.clear();
    }
}
