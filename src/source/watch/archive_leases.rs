//! Queries what the archive's watch does not show about leases. A failure is only logged, because
//! the keys matter more, and the next poll makes up for it. IO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_client::GetOptions;
use etcd_syncer_archive::only_deletes;
use etcd_syncer_archive::read::by_revision;
use etcd_syncer_archive::write::Delivery;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pb::archivepb::{LeaseList, LeaseTtl};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::text::message;
use etcd_syncer_net::client::Failure;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;
use tokio::time::{Instant, timeout};

use super::WatchedPrimary;

const POLL_EVERY: Duration = Duration::from_secs(2);
/// Limits what a long list costs the primary and the store.
const PAUSE_PER_LEASE: Duration = Duration::from_millis(1);
const TTLS_PER_POLL_MAX: usize = 5_000;
const READS_AT_ONCE: usize = 16;
/// Limits a query, during which no event is delivered.
const RESPONSE_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct LeaseQueries {
    primary: WatchedPrimary,
    /// The TTLs that were read since the last poll. An ID can be granted again with another TTL.
    recent: BTreeMap<LeaseId, i64>,
    /// The leases of the last recorded list, and those of later puts. `None` before the first poll.
    known: Option<BTreeSet<LeaseId>>,
    /// The leases whose TTL a poll has recorded.
    described: BTreeSet<LeaseId>,
    poll_at: Instant,
}

impl LeaseQueries {
    pub(super) fn new(primary: WatchedPrimary) -> Self {
        Self {
            primary,
            recent: BTreeMap::new(),
            known: None,
            described: BTreeSet::new(),
            poll_at: Instant::now(),
        }
    }

    /// The leases that belong into the record of these events.
    pub(super) async fn of_events(&mut self, events: &[KeyValue]) -> Vec<LeaseTtl> {
        let leases = events.iter().map(|event| LeaseId(event.lease));
        let attached: BTreeSet<_> = leases.filter(|id| id.0 != 0).collect();
        if let Some(known) = &mut self.known {
            known.extend(&attached);
        }
        let detached = with_timeout(self.leases_of_deleted_keys(events)).await;
        let detached = self.or_start_over(detached);
        for id in &detached {
            self.recent.remove(id);
            self.described.remove(id);
        }
        let ids = &attached | &detached;
        let unknown = ids.iter().copied().filter(|id| !self.recent.contains_key(id));
        let read = with_timeout(self.read_ttls(unknown.collect())).await;
        let read = self.or_start_over(read);
        self.recent.extend(read);
        let ttls = ids.iter().filter_map(|id| self.recent.get_key_value(id));
        let ttls = to_records(ttls);
        // Without keys, such a lease can end unnoticed.
        for id in &detached {
            self.recent.remove(id);
        }
        ttls
    }

    /// `None` unless a poll is due, and finds a change.
    pub(super) async fn poll_if_due(&mut self) -> Option<Delivery> {
        if Instant::now() < self.poll_at {
            return None;
        }
        let polled = with_timeout(self.poll()).await;
        let count = self.known.as_ref().map_or(0, BTreeSet::len);
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.poll_at = Instant::now() + POLL_EVERY + PAUSE_PER_LEASE * count;
        self.or_start_over(polled)
    }

    async fn poll(&mut self) -> Result<Option<Delivery>, Failure> {
        self.recent.clear();
        let listed = BTreeSet::from_iter(self.primary.cluster.leases().await?);
        self.described.retain(|id| listed.contains(id));
        let new = listed.difference(&self.described).copied();
        let ttls = self.read_ttls(new.take(TTLS_PER_POLL_MAX).collect()).await?;
        if ttls.is_empty() && self.known.as_ref() == Some(&listed) {
            return Ok(None);
        }
        let ids = listed.iter().map(|id| id.0).collect();
        self.described.extend(ttls.keys());
        self.known = Some(listed);
        Ok(Some(Delivery::Leases { listed: LeaseList { ids }, ttls: to_records(ttls.iter()) }))
    }

    /// A deletion's event has no lease. The end of a lease deletes only that lease's keys, so one
    /// key of each revision is enough.
    async fn leases_of_deleted_keys(
        &self,
        events: &[KeyValue],
    ) -> Result<BTreeSet<LeaseId>, Failure> {
        if self.known.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(BTreeSet::new());
        }
        let reads = by_revision(events)
            .filter(|(_, events)| only_deletes(events))
            .map(|(_, events)| self.lease_before(&events[0]))
            .collect_vec();
        let reads = stream::iter(reads).buffer_unordered(READS_AT_ONCE);
        let mut leases: BTreeSet<LeaseId> = reads.try_collect().await?;
        leases.remove(&LeaseId(0));
        Ok(leases)
    }

    async fn lease_before(&self, deletion: &KeyValue) -> Result<LeaseId, Failure> {
        // With `keys_only`, etcd 3.7 omits the lease.
        let options =
            GetOptions::new().with_serializable().with_revision(deletion.mod_revision - 1);
        let response = self.primary.cluster.get_large(&deletion.key, options).await?;
        Ok(LeaseId(response.kvs().first().map_or(0, |key| key.lease())))
    }

    /// Omits the leases that have ended.
    async fn read_ttls(&self, ids: Vec<LeaseId>) -> Result<BTreeMap<LeaseId, i64>, Failure> {
        let ttls = self.primary.cluster.granted_ttls(ids).await?.into_iter();
        Ok(ttls.filter_map(|(id, ttl)| Some((id, ttl?))).collect())
    }

    /// After a failure, readers may take any lease for ended, so all are described again.
    fn or_start_over<T: Default>(&mut self, result: Result<T, Failure>) -> T {
        result.unwrap_or_else(|failure| {
            tracing::warn!(%failure, "cannot query leases for the archive; the next poll retries");
            self.recent.clear();
            self.described.clear();
            T::default()
        })
    }
}

fn to_records<'a>(ttls: impl Iterator<Item = (&'a LeaseId, &'a i64)>) -> Vec<LeaseTtl> {
    ttls.map(|(id, &seconds)| LeaseTtl { id: id.0, seconds }).collect()
}

async fn with_timeout<T>(query: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let timed_out = |_| Failure::Unknown(message!["no response within {RESPONSE_WITHIN:?}"]);
    timeout(RESPONSE_WITHIN, query).await.map_err(timed_out)?
}
