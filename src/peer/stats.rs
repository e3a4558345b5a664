//! Counters of the transport.

use std::sync::atomic::{AtomicU64, Ordering};

/// Also used as a gauge.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    #[must_use]
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, n: usize) {
        self.0.fetch_add(n as u64, Ordering::Relaxed);
    }

    pub(crate) fn increment(&self) {
        self.add(1);
    }

    pub(crate) fn decrement(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// The stream of appends that we dial.
    MsgApp,
    /// The stream of all other messages that we dial.
    Message,
    /// `POST /raft`.
    Post,
    /// `POST /raft/snapshot`.
    Snapshot,
}

impl Channel {
    pub const ALL: [Self; 4] = [Self::MsgApp, Self::Message, Self::Post, Self::Snapshot];

    /// Name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::MsgApp => "msgapp",
            Self::Message => "message",
            Self::Post => "post",
            Self::Snapshot => "snapshot",
        }
    }
}

#[derive(Debug, Default)]
pub struct Stats {
    bytes_received: [Counter; 4],
    pub messages_delivered: Counter,
    /// Messages that are not for a learner, or not for this one.
    pub messages_dropped: Counter,
    /// Outgoing messages that the filter refused, or for which there was no room.
    pub refused: Counter,
    pub rejects_sent: Counter,
    /// Messages lost after they were accepted for sending.
    pub send_failures: Counter,
    /// Gauge: streams that we dialled and read.
    pub streams_dialled: Counter,
    /// Gauge: streams that members dialled and we write.
    pub streams_served: Counter,
    /// Streams closed because of a decoding error.
    pub stream_errors: Counter,
    pub snapshots_begun: Counter,
    /// Snapshots received to their end.
    pub snapshots_received: Counter,
    /// Snapshots whose leader was told that they are installed.
    pub snapshots_installed: Counter,
    /// Snapshots that were not received to their end, or not installed.
    pub snapshots_failed: Counter,
    /// Snapshots whose leader went away, or sent another one, before there was an answer.
    pub snapshots_cancelled: Counter,
}

impl Stats {
    /// Without headers.
    #[must_use]
    pub fn bytes_received(&self, channel: Channel) -> u64 {
        self.bytes(channel).value()
    }

    pub(crate) fn bytes(&self, channel: Channel) -> &Counter {
        &self.bytes_received[channel as usize]
    }
}
