//! The limits and times of the transport.

use std::path::PathBuf;
use std::time::Duration;

use super::codec::MESSAGE_BYTES_MAX;
use crate::tls::Tls;

/// What can be chosen about the transport. The defaults suit etcd's own.
#[derive(Clone, Debug)]
pub struct Config {
    /// What protects connections to members whose URLs begin with `https://`.
    pub tls: Option<Tls>,
    /// What one frame or POST body may cost, in bytes. A leader fills a MsgApp up to 1 MiB, or
    /// with one entry of any size.
    pub frame_bytes_max: usize,
    /// What all POST bodies being read may cost together, in bytes.
    pub bodies_bytes_max: usize,
    /// Time between link heartbeats on the streams we write; members wait five seconds.
    pub link_heartbeat: Duration,
    /// A stream that we read is dead after this long without a byte.
    pub silence: Duration,
    /// Longest wait for a member's answer to a request of ours.
    pub answer_timeout: Duration,
    /// Time between two polls of members and versions.
    pub poll_interval: Duration,
    /// How long answers must have been muted before a snapshot is cut off. More than the
    /// members' election timeout.
    pub hold_after_mute: Duration,
    /// Folder for databases that leaders send, a file for each until it is installed. Nobody else
    /// may use it. Without one, every snapshot fails.
    pub spool: Option<PathBuf>,
    /// What a snapshot must leave free on the spool's disk, in bytes.
    pub spool_free_bytes_min: u64,
    /// Largest database that is taken, in bytes.
    pub snapshot_bytes_max: u64,
    /// A transfer that brings next to nothing for so long has failed. A leader may be slow in
    /// reading its own disk.
    pub snapshot_silence: Duration,
    /// How long nothing is said to a leader after its snapshot failed: at first, and doubled each
    /// time up to [`Config::snapshot_retry_max`]. More than `hold_after_mute`.
    pub snapshot_retry_min: Duration,
    /// See [`Config::snapshot_retry_min`].
    pub snapshot_retry_max: Duration,
}

impl Default for Config {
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
