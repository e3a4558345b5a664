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

    fn note(&self, events: &[etcd_client::Event]) {
        let now = Instant::now();
        let mut all = self.all();
        for event in events {
            if let Some(kv) = event.kv() {
                let came = event.event_type() == EventType::Put;
                all.insert((kv.key().to_vec(), came), now);
            }
        }
    }
}

/// Records the events below `prefix` in the background, starting now.
pub(crate) async fn observe(mut client: Client, prefix: &str) -> Result<EventTimes> {
    let seen = EventTimes::default();
    let options = WatchOptions::new().with_prefix();
    let mut stream = client.watch(prefix, Some(options.clone())).await?;
    let (noted, prefix) = (seen.clone(), prefix.to_owned());
    tokio::spawn(async move {
        let mut next = 0;
        loop {
            while let Ok(Some(response)) = stream.message().await {
                next = response
                    .header()
                    .map_or(next, |header| header.revision() + 1);
                noted.note(response.events());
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
/// `came` is true, otherwise deletes.
pub(crate) fn delays(primary: &EventTimes, standby: &EventTimes, came: bool) -> Vec<u128> {
    let (primary, standby) = (primary.all(), standby.all());
    let mut delays: Vec<u128> = primary
        .iter()
        .filter(|((_, kind), _)| *kind == came)
        .filter_map(|(event, there)| {
            let here = standby.get(event)?;
            Some(here.saturating_duration_since(*there).as_millis())
        })
        .collect();
    delays.sort_unstable();
    delays
}

/// Prints the median, the 99th percentile and the maximum of sorted delays.
pub(crate) fn show(what: &str, delays: &[u128]) {
    let at = |hundredth: usize| delays.get(delays.len() * hundredth / 100).copied();
    let (half, most) = (at(50).unwrap_or(0), at(99).unwrap_or(0));
    let last = delays.last().copied().unwrap_or(0);
    println!(
        "{what}: {} events, half within {half} ms, 99 of 100 within {most} ms, all within {last} ms",
        delays.len()
    );
}
