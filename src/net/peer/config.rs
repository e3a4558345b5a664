//! Size limits and timeouts of the peer transport, passed to `Transport::new`.

use std::path::PathBuf;
use std::time::Duration;

use super::codec::MESSAGE_BYTES_MAX;
use crate::tls::Tls;

/// Where etcd has a corresponding setting, the default is compatible with etcd's.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Required for members with `https://` peer URLs.
    pub tls: Option<Tls>,
    /// Limit on a stream frame and on a POST body. A leader puts up to 1 MiB of entries into a
    /// `MsgApp`, or a single entry of any size.
    pub frame_bytes_max: usize,
    /// Limit on the total size of all POST bodies being read.
    pub bodies_bytes_max: usize,
    /// Interval between link heartbeats on served streams. A member closes a stream after 5 s
    /// without data.
    pub link_heartbeat: Duration,
    /// A dialled stream is considered dead after this long without data.
    pub stream_idle_timeout: Duration,
    pub response_timeout: Duration,
    /// Interval between polls of the member list and the members' versions.
    pub poll_interval: Duration,
    /// How long responses must have been withheld before a snapshot request is aborted. Must exceed
    /// the primary's election timeout, after which the leader marks the learner inactive and does
    /// not resend the snapshot (rule H13).
    pub hold_after_mute: Duration,
    /// Directory for received databases until they are installed; must not be shared. Without it,
    /// every snapshot fails.
    pub spool: Option<PathBuf>,
    pub spool_free_bytes_min: u64,
    pub snapshot_bytes_max: u64,
    /// A transfer fails if it stalls for this long. Allows for a leader with a slow disk.
    pub snapshot_idle_timeout: Duration,
    /// How long responses to a leader are withheld after its snapshot failed. Doubles with each
    /// failure, and must exceed `hold_after_mute`.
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
            stream_idle_timeout: Duration::from_secs(10),
            response_timeout: Duration::from_secs(5),
            poll_interval: Duration::from_secs(2),
            hold_after_mute: Duration::from_secs(3),
            spool: None,
            spool_free_bytes_min: 256 << 20,
            snapshot_bytes_max: 64 << 30,
            snapshot_idle_timeout: Duration::from_secs(30),
            snapshot_retry_min: Duration::from_secs(5),
            snapshot_retry_max: Duration::from_secs(60),
        }
    }
}
