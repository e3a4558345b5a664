//! The limits and times of the transport.

use std::path::PathBuf;
use std::time::Duration;

use super::codec::MESSAGE_BYTES_MAX;
use crate::tls::Tls;

/// The defaults match etcd's.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// For members with `https://` URLs.
    pub tls: Option<Tls>,
    /// Also limits a POST body. A leader fills a MsgApp up to 1 MiB, or with one entry of any size.
    pub frame_bytes_max: usize,
    /// Total for all POST bodies being read.
    pub bodies_bytes_max: usize,
    /// Time between link heartbeats on the streams we write; members wait five seconds.
    pub link_heartbeat: Duration,
    /// A stream that we read is dead after this long without a byte.
    pub silence: Duration,
    pub answer_timeout: Duration,
    /// Time between two polls of members and versions.
    pub poll_interval: Duration,
    /// How long answers must have been muted before a snapshot is cut off. More than the
    /// members' election timeout.
    pub hold_after_mute: Duration,
    /// Folder for received databases until they are installed; must not be shared. Without one,
    /// every snapshot fails.
    pub spool: Option<PathBuf>,
    pub spool_free_bytes_min: u64,
    pub snapshot_bytes_max: u64,
    /// A transfer that stalls for this long has failed. Allows for a leader with a slow disk.
    pub snapshot_silence: Duration,
    /// How long a leader gets no answers after its snapshot failed. Doubles with each failure, and
    /// must exceed `hold_after_mute`.
    pub snapshot_retry_min: Duration,
    pub snapshot_retry_max: Duration,
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self {
            tls: None,
            frame_bytes_max: MESSAGE_BYTES_MAX,
            bodies_bytes_max: MESSAGE_BYTES_MAX,
            link_heartbeat: Duration::from_millis(1600),
            silence: Duration::from_secs(10),
            answer_timeout: Duration::from_secs(5),
            poll_interval: Duration::from_secs(2),
            hold_after_mute: Duration::from_secs(3),
            spool: None,
            spool_free_bytes_min: 256 << 20,
            snapshot_bytes_max: 64 << 30,
            snapshot_silence: Duration::from_secs(30),
            snapshot_retry_min: Duration::from_secs(5),
            snapshot_retry_max: Duration::from_secs(60),
        }
    }
}
