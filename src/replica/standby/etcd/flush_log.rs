//! Makes the standby drop its current raft entries from memory.
//!
//! # Source
//! etcd `server/etcdserver/server.go`: `DefaultSnapshotCount`, and `compactRaftLog`.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::peer::member_flags::Flags;

use super::EtcdStandby;

/// Few enough that a replicated write hardly waits behind them.
const ENTRIES_AT_ONCE: u64 = 256;
const ENTRIES_MAX: u64 = 200_000;
const FLAGS_TIMEOUT: Duration = Duration::from_secs(3);

impl EtcdStandby {
    /// Writes as many entries without an effect as a member keeps in memory.
    pub async fn flush_log(&mut self) -> Result<(), Fatal> {
        let cluster = &self.cluster;
        let status = self.cluster.status().await?;
        let flags = Flags::fetch(cluster.session().tls(), cluster.endpoint(), FLAGS_TIMEOUT).await;
        let flags = flags.unwrap_or_default();
        let is_old = status.parsed_version().is_some_and(|version| version.major_minor() < (3, 6));
        let default = if is_old { 100_000 } else { 10_000 };
        let kept = flags
            .number("snapshot-count")
            .unwrap_or(default)
            .saturating_add(flags.catch_up_entries());
        let mut now = status.committed.0;
        let end = now + kept.min(ENTRIES_MAX);
        while now < end {
            let next = RaftIndex(now + ENTRIES_AT_ONCE);
            // The index is read again, and another member may be behind.
            now = self.raise_index(next, ENTRIES_MAX).await?.0.max(next.0);
        }
        Ok(())
    }
}
