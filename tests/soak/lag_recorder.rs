//! Measures replication lag for the soak tests, by watching both clusters and comparing when each
//! event arrives.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use etcd_client::{Client, EventType, WatchOptions};

/// A key, and whether it was put (true) or deleted (false).
type Event = (Vec<u8>, bool);

/// The time of the latest put and the latest delete of each key.
#[derive(Clone, Debug, Default)]
pub(crate) struct EventTimes(Arc<Mutex<BTreeMap<Event, Instant>>>);

impl EventTimes {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Event, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_put(&self, key: &str) -> bool {
        self.all().contains_key(&(key.into(), true))
    }

    fn record(&self, events: &[etcd_client::Event]) {
        let now = Instant::now();
        let mut all = self.all();
        for event in events {
            if let Some(kv) = event.kv() {
                let is_put = event.event_type() == EventType::Put;
                all.insert((kv.key().to_vec(), is_put), now);
            }
        }
    }
}

/// Records the events below `prefix` in the background, starting now.
pub(crate) async fn observe(mut client: Client, prefix: &str) -> Result<EventTimes> {
    let seen = EventTimes::default();
    let options = WatchOptions::new().with_prefix();
    let mut stream = client.watch(prefix, Some(options.clone())).await?;
    let recorded = seen.clone();
    let prefix = prefix.to_owned();
    tokio::spawn(async move {
        let mut next = 0;
        loop {
            while let Ok(Some(response)) = stream.message().await {
                next = response.header().map_or(next, |header| header.revision() + 1);
                recorded.record(response.events());
            }
            // The member is down: resume the watch on another member.
            tokio::time::sleep(Duration::from_millis(20)).await;
            let from = options.clone().with_start_revision(next);
            if let Ok(again) = client.watch(prefix.as_str(), Some(from)).await {
                stream = again;
            }
        }
    });
    Ok(seen)
}

/// The sorted delays, in milliseconds, from the primary's events to the standby's. Covers puts if
/// `is_put` is true, otherwise deletes.
pub(crate) fn delays(primary: &EventTimes, standby: &EventTimes, is_put: bool) -> Vec<u128> {
    let exact = exact_delays(primary, standby, is_put);
    exact.iter().map(Duration::as_millis).collect()
}

/// Like [`delays`], without rounding.
pub(crate) fn exact_delays(
    primary: &EventTimes,
    standby: &EventTimes,
    is_put: bool,
) -> Vec<Duration> {
    let primary = primary.all();
    let standby = standby.all();
    let mut delays: Vec<Duration> = primary
        .iter()
        .filter(|((_, kind), _)| *kind == is_put)
        .filter_map(|(event, written)| {
            Some(standby.get(event)?.saturating_duration_since(*written))
        })
        .collect();
    delays.sort_unstable();
    delays
}

/// Prints the median, the 99th percentile and the maximum of sorted delays.
pub(crate) fn show(what: &str, delays: &[u128]) {
    let at = |percent: usize| delays.get(delays.len() * percent / 100).copied();
    let median = at(50).unwrap_or(0);
    let p99 = at(99).unwrap_or(0);
    let last = delays.last().copied().unwrap_or(0);
    println!(
        "{what}: {} events, median {median} ms, p99 {p99} ms, maximum {last} ms",
        delays.len()
    );
}
