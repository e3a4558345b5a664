//! Keeps the writes that a failover recovers from the archive within the standby's quota. It does
//! not repeat the compactions that made room for them in the primary. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::standby::{EtcdStandby, Space, Standby as _, compact_within_quota};
use prost::Message as _;
use tokio::time::{Instant, sleep};

/// What etcd, the ledger and the checkpoint add to one event.
const EVENT_BYTES: u64 = 608;
/// This fraction of the quota is left for the promotion and for clients.
const RESERVE_DIVISOR: u64 = 10;
const POLL_EVERY: Duration = Duration::from_millis(200);
/// A compaction that frees nothing for this long has finished.
const COMPACTION_IDLE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Room {
    standby: EtcdStandby,
    /// False if the standby may have the history of other applications.
    may_compact: bool,
    /// With an estimate of the writes since it was read, because etcd reports those late. `None`
    /// if the quota is disabled or unknown.
    space: Option<Space>,
    /// The bytes that are kept free.
    reserve: u64,
}

impl Room {
    pub(super) async fn measure(standby: EtcdStandby, scope: &Scope) -> Result<Self, Fatal> {
        let space = read_space(&standby).await?;
        let reserve = space.map_or(0, reserve_of);
        Ok(Self { reserve, may_compact: scope.is_whole() && !scope.is_shared(), space, standby })
    }

    /// Returns how many writes of these sizes fit now, at least one. Compacts the standby if not
    /// even one fits, and then sets `compacted`.
    pub(super) async fn make_for(
        &mut self,
        sizes: &[u64],
        compacted: &mut Option<i64>,
    ) -> Result<usize, Fatal> {
        let Some(mut space) = self.space else {
            return Ok(sizes.len());
        };
        if fitting(sizes, space, self.reserve) == 0 && self.may_compact {
            // A compaction also commits all earlier writes, so the size is then up to date.
            let revision = self.standby.about().await?.revision;
            compact_within_quota(&mut self.standby, revision, revision).await?;
            *compacted = Some(revision);
            let mut freed_at = Instant::now();
            while fitting(sizes, space, self.reserve) < sizes.len()
                && freed_at.elapsed() < COMPACTION_IDLE_MAX
            {
                sleep(POLL_EVERY).await;
                let later = read_space(&self.standby).await?.unwrap_or(space);
                if later.used < space.used {
                    freed_at = Instant::now();
                }
                space = later;
            }
        } else if fitting(sizes, space, self.reserve) == 0 {
            // The estimate includes the writes outside of the stream's scope.
            sleep(POLL_EVERY).await;
            space = read_space(&self.standby).await?.unwrap_or(space);
        }
        let count = fitting(sizes, space, self.reserve);
        if count == 0 {
            return Err(fatal![Cause::Failed, "they do not fit into the standby's quota"]);
        }
        space.used += Space::taken_by(sizes[..count].iter().sum());
        self.space = Some(space);
        Ok(count)
    }
}

/// A standby that is nearly full from the start still recovers some writes.
fn reserve_of(space: Space) -> u64 {
    (space.quota / RESERVE_DIVISOR).min(space.free() / 2)
}

async fn read_space(standby: &EtcdStandby) -> Result<Option<Space>, Fatal> {
    let cluster = standby.cluster();
    let status = cluster.status().await?;
    Ok(Space::of(cluster, &status).await)
}

pub(super) fn bytes_of(record: &Record) -> u64 {
    record.encoded_len() as u64 + record.events.len() as u64 * EVENT_BYTES
}

pub(super) fn bytes_of_entry(entry: &Committed) -> u64 {
    entry.data.len() as u64 + EVENT_BYTES
}

/// How many of the first writes fit.
fn fitting(sizes: &[u64], mut space: Space, reserve: u64) -> usize {
    space.used += reserve;
    let mut bytes = 0;
    let fits = |size: &&u64| {
        bytes += **size;
        space.has_room_for(bytes)
    };
    sizes.iter().take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_never_takes_all_free_space() {
        let reserves = [0, 800, 950, 1_100].map(|used| reserve_of(Space { used, quota: 1_000 }));
        assert_eq!(reserves, [100, 100, 25, 0]);
    }
}
