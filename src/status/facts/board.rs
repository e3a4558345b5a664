//! Everything that the status shows about an instance: its facts, and the settings and figures that
//! no decision needs.

use std::time::Duration;

use etcd_syncer_base::text::Message;
use etcd_syncer_net::peer::stats::Channel;
use etcd_syncer_net::tls::Tls;
use etcd_syncer_replica::standby::PeerPort;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::instance_facts::InstanceFacts;
use super::write_rate::{Sample, WriteRate};
use crate::page::events::Events;
use crate::page::members::{MemberPage, members};
use crate::page::phase::Phase;
use crate::page::standby_space::SpacePage;

/// The input of the status page. Code that decides takes [`InstanceFacts`] instead.
#[derive(Debug)]
pub struct Board {
    pub facts: InstanceFacts,
    /// The replicated keys, written as command-line options.
    pub scope: String,
    /// This instance's peer URL.
    pub url: String,
    /// The TLS configuration of each connection that uses TLS.
    pub tls_configs: Vec<Tls>,
    /// Set if ordered writes are sent through the standby's peer port.
    pub peer_port: Option<PeerPort>,
    pub events: Events,
    /// The interval between checks of all keys in the standby, if enabled.
    pub check_every: Option<Duration>,
    pub standby_space: watch::Sender<Option<SpacePage>>,
    pub changed_settings: watch::Sender<Option<Message>>,
    pub(crate) write_rate: Mutex<WriteRate>,
}

impl Board {
    pub fn new(stream: &str, scope: String, tls_configs: Vec<Tls>) -> Self {
        Self {
            facts: InstanceFacts::new(stream),
            scope,
            url: String::new(),
            tls_configs,
            peer_port: None,
            events: Events::default(),
            check_every: None,
            standby_space: watch::Sender::default(),
            changed_settings: watch::Sender::default(),
            write_rate: Mutex::default(),
        }
    }

    /// Samples the primary's progress and its connections. Must be called once a second.
    pub fn sample(&self, now: Instant) {
        let joined = self.facts.joined.borrow().clone();
        let is_streaming = *self.facts.phase.borrow() == Phase::Streaming;
        let is_blocked = joined.as_ref().filter(|_| is_streaming).is_some_and(|joined| {
            let members = members(&joined.transport, joined.member, None);
            members.iter().any(MemberPage::is_blocked)
        });
        self.facts.checks.send_modify(|checks| {
            checks.port_blocked_since =
                is_blocked.then(|| checks.port_blocked_since.unwrap_or(now));
        });
        let bytes = joined.map_or(0, |joined| {
            let stats = joined.transport.stats();
            stats.bytes_received(Channel::MsgApp) + stats.bytes_received(Channel::Post)
        });
        let sample = Sample {
            at: now,
            committed: self.facts.committed(),
            received: self.facts.learner.borrow().received.0,
            received_bytes: bytes,
        };
        self.write_rate.lock().note(sample);
    }

    /// Clears the status of a stream that has ended.
    pub fn clear(&self) {
        self.facts.clear();
        self.standby_space.send_replace(None);
    }
}
