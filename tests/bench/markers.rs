//! Measures the lag that a client sees, using marker keys: from the primary's response to a put
//! until a watcher on the standby receives the event.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, WatchOptions};
use serde::Serialize;
use tokio::task::JoinHandle;

const PREFIX: &str = "marker/";
/// Time between two markers.
const PERIOD: Duration = Duration::from_millis(20);

/// The lag of the markers that were put during a load.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Lag {
    pub(crate) p50_seconds: f64,
    pub(crate) p99_seconds: f64,
    pub(crate) max_seconds: f64,
    /// The highest lag in each half of the load, which shows whether the lag grows.
    pub(crate) halves_seconds: Vec<f64>,
    pub(crate) markers: usize,
    /// Markers that had not arrived when the measurement ended. They count as arriving at that
    /// moment, so if there are any, the lag is underestimated.
    pub(crate) missing: usize,
    /// The markers from the 99th percentile on, to compare with the members' logs.
    pub(crate) slowest: Vec<Marker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Marker {
    /// The primary's response, in seconds since the Unix epoch.
    unix_time: f64,
    lag_seconds: f64,
}

/// A running measurement.
#[derive(Debug)]
pub(crate) struct Markers {
    stop: Arc<AtomicBool>,
    putting: Task<Vec<(String, Instant)>>,
    watching: Task<HashMap<String, Instant>>,
    give_up: Arc<AtomicBool>,
}

impl Markers {
    /// Starts putting markers into the primary and watching for them in the standby.
    pub(crate) async fn start(primary: Client, mut standby: Client) -> Result<Self> {
        let options = WatchOptions::new().with_prefix();
        let watch = standby.watch(PREFIX, Some(options)).await;
        let mut watch = watch.context("cannot watch the standby")?;
        let stop = Arc::new(AtomicBool::new(false));
        let give_up = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let given_up = Arc::clone(&give_up);
        let putting = tokio::spawn(put(primary, stopped));
        let watching = tokio::spawn(async move {
            let mut seen = HashMap::new();
            loop {
                let message = tokio::time::timeout(PERIOD, watch.message()).await;
                if let Ok(message) = message {
                    let message = message?.context("the watch ended")?;
                    ensure!(!message.canceled(), "the watch was cancelled");
                    let now = Instant::now();
                    for key in message.events().iter().filter_map(|event| event.kv()) {
                        seen.entry(key.key_str()?.to_owned()).or_insert(now);
                    }
                } else if given_up.load(Ordering::Relaxed) {
                    return Ok(seen);
                }
            }
        });
        Ok(Self { stop, putting: Task(putting), watching: Task(watching), give_up })
    }

    /// Stops putting markers, but keeps watching.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Ends the measurement. Markers that have not arrived by now count as missing.
    pub(crate) async fn end(mut self) -> Result<Lag> {
        self.stop();
        let put = (&mut self.putting.0).await.context("the markers panicked")??;
        self.give_up.store(true, Ordering::Relaxed);
        let seen = (&mut self.watching.0).await.context("the watch panicked")??;
        let now = Instant::now();
        let unix_now = UNIX_EPOCH.elapsed()?;
        let markers = put.iter().map(|(key, at)| {
            let lag = seen.get(key).unwrap_or(&now).saturating_duration_since(*at);
            Marker {
                unix_time: unix_now.saturating_sub(now - *at).as_secs_f64(),
                lag_seconds: lag.as_secs_f64(),
            }
        });
        let mut markers: Vec<Marker> = markers.collect();
        let highest = |half: &[Marker]| half.iter().map(|it| it.lag_seconds).fold(0.0, f64::max);
        let halves_seconds =
            markers.chunks(markers.len().div_ceil(2).max(1)).map(highest).collect();
        markers.sort_unstable_by(|a, b| a.lag_seconds.total_cmp(&b.lag_seconds));
        let from = |percent: usize| {
            &markers[(markers.len() * percent / 100).min(markers.len().saturating_sub(1))..]
        };
        let at = |percent| from(percent).first().map_or(0.0, |sample| sample.lag_seconds);
        Ok(Lag {
            p50_seconds: at(50),
            p99_seconds: at(99),
            max_seconds: at(100),
            halves_seconds,
            markers: put.len(),
            missing: put.iter().filter(|(key, _)| !seen.contains_key(key)).count(),
            slowest: from(99).to_vec(),
        })
    }
}

/// A task that is aborted on drop.
#[derive(Debug)]
struct Task<T>(JoinHandle<Result<T>>);

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn put(primary: Client, stop: Arc<AtomicBool>) -> Result<Vec<(String, Instant)>> {
    let mut kv = primary.kv_client();
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut put = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        let key = format!("{PREFIX}{:06}", put.len());
        kv.put(key.as_str(), "", None).await.context("cannot put a marker")?;
        put.push((key, Instant::now()));
    }
    Ok(put)
}
