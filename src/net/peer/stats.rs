//! The transport's counters, read by status and metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Also used as a gauge.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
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

/// Displayed as in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumIter)]
#[strum(serialize_all = "lowercase")]
pub enum Channel {
    /// The dialled stream that carries appends.
    MsgApp,
    /// The dialled stream that carries all other messages.
    Message,
    /// `POST /raft`.
    Post,
    /// `POST /raft/snapshot`.
    Snapshot,
}

#[derive(Debug, Default)]
pub struct Stats {
    bytes_received: [Counter; 4],
    pub messages_delivered: Counter,
    /// Incoming messages of a type that a learner ignores, or with a wrong sender or recipient.
    pub messages_dropped: Counter,
    /// Outgoing messages that were not queued, for any reason in `Refused`.
    pub refused: Counter,
    pub rejects_sent: Counter,
    /// Messages that were queued, but whose POST failed.
    pub send_failures: Counter,
    /// Gauge: open streams that the learner dialled and reads.
    pub streams_dialled: Counter,
    /// Gauge: open streams that members dialled and the learner writes.
    pub streams_served: Counter,
    /// Streams closed because of a decoding error.
    pub stream_errors: Counter,
    pub snapshots_begun: Counter,
    /// Snapshots whose database was received completely.
    pub snapshots_received: Counter,
    /// Snapshots reported as installed.
    pub snapshots_installed: Counter,
    /// Snapshots that were received incompletely, or not installed.
    pub snapshots_failed: Counter,
    /// Snapshots whose request was cancelled before the response, for any reason in `Cancelled`.
    pub snapshots_cancelled: Counter,
}

impl Stats {
    /// Excludes HTTP headers.
    pub fn bytes_received(&self, channel: Channel) -> u64 {
        self.bytes(channel).value()
    }

    pub(crate) fn bytes(&self, channel: Channel) -> &Counter {
        &self.bytes_received[channel as usize]
    }
}
