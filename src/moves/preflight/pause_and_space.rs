//! Estimates what a promotion's puts of leased and merged keys cost. etcd stores each value again,
//! which takes space in the standby, time while clients wait, and room in a watch's response.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::KeyValue;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::standby::{EtcdStandby, Failure, Space, Standby as _};
use etcd_syncer_replica::{ClientImpact, PROMOTION_CHAIN_LEN_MAX};
use indicatif::HumanBytes;
use tokio::time::Instant;

use crate::context::clusters::Clusters;

/// The ledger has no sizes, so values are read. This many are enough for a rough estimate.
pub(crate) const SAMPLE_KEYS: usize = 256;

/// The pause without leased keys, and what each key and each KiB add. The costs exceed those on the
/// slowest host that was measured: see docs/development/benchmarks.md.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const MICROS_PER_KEY: u64 = 90;
const MICROS_PER_KIB: u64 = 24;
/// The requests to the standby that wait for each other in any switchover.
const SERIAL_REQUESTS: u32 = 60;
/// What a write adds to a round trip, and what it costs in a group of ordered writes.
const WRITE_DURATION: Duration = Duration::from_millis(1);

/// The largest message that a gRPC client accepts by default.
const MESSAGE_BYTES_MAX: u64 = 4 << 20;

/// The keys of one or more streams that get another put.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RewrittenSize {
    keys: u64,
    /// The estimated size of the keys and their values.
    bytes: u64,
    /// The padding revisions that precede the puts.
    padding: u64,
}

impl RewrittenSize {
    pub(crate) fn with_padding(revisions: i64) -> Self {
        Self { padding: revisions.max(0).unsigned_abs(), ..Self::default() }
    }

    /// True if the standby could not take the padding and another copy of all its keys.
    pub(crate) fn may_exceed(self, space: Space) -> bool {
        !space.has_room_for(space.used + self.padding * Space::RECORD_BYTES)
    }

    /// Adds the leased and the `merged` keys of a stream that still replicates, and reads
    /// `reads_max` of each kind at most. Returns the number of leased keys.
    pub(crate) async fn add(
        &mut self,
        clusters: &Clusters,
        merged: &[Bytes],
        reads_max: usize,
    ) -> Result<u64, Fatal> {
        let mut standby = clusters.standby().await?;
        let leased = {
            let recorded = clusters.recorded(&mut standby).await?;
            let scope = recorded.checkpoint.checked_scope()?;
            sample_leased(&recorded.state, &scope, reads_max)
        };
        let merged = SampledKeys {
            count: merged.len() as u64,
            sample: evenly(merged, reads_max).cloned().collect(),
        };
        let leased_keys = leased.count;
        for SampledKeys { count, sample } in [leased, merged] {
            let mut bytes = 0;
            let sampled = sample.len().max(1) as u64;
            let add = |kv: KeyValue| {
                bytes += (kv.key().len() + kv.value().len()) as u64 + Space::RECORD_BYTES;
            };
            standby.cluster().read_each(sample, add).await?;
            self.keys += count;
            self.bytes += bytes.saturating_mul(count) / sampled;
        }
        Ok(leased_keys)
    }

    /// An upper estimate of how long a switchover pauses writes.
    pub(crate) fn pause(self) -> Duration {
        let micros = self.keys * MICROS_PER_KEY + (self.bytes >> 10) * MICROS_PER_KIB;
        PAUSE_MIN + Duration::from_micros(micros)
    }

    /// etcd limits the response to a resumed watch in revisions, but not in bytes.
    pub(crate) fn warning_for_watches(self) -> Option<Message> {
        (self.bytes > MESSAGE_BYTES_MAX).then(|| {
            message![
                format!(
                    "a resumed watch receives the repeated puts of its keys in one message of up \
                     to {}, which a client with gRPC's default limit of 4 MiB rejects at every \
                     retry",
                    HumanBytes(self.bytes)
                ),
                hint = "restart such clients after the move, or first raise their limit. etcd's Go \
                        client and Kubernetes have no such limit"
            ]
            .with_id("watch-message-too-large")
        })
    }

    /// Fails if the padding and the puts may exceed the standby's quota.
    pub(crate) fn require_fit(self, space: Space) -> Result<(), Fatal> {
        // A sample can exaggerate.
        let bytes = self.bytes.min(space.used) + self.padding * Space::RECORD_BYTES;
        if space.has_room_for(bytes) {
            return Ok(());
        }
        let needed = Space::taken_by(bytes);
        // The advised quota leaves room for growth, and for an abort, which stores the keys again.
        let advised = (space.used + 2 * needed).next_multiple_of(1 << 20);
        let puts = format!("one more put for {}", pluralize(self.keys, "key"));
        let padding = (self.padding > 0).then(|| pluralize(self.padding, "padding revision"));
        Err(fatal![
            Cause::StandbyRefuses,
            format!(
                "the standby may exceed its quota: {} may take {}, but only {} of {} is free",
                padding.map_or(puts.clone(), |padding| format!("{padding} and {puts}")),
                HumanBytes(needed),
                HumanBytes(space.free()),
                HumanBytes(space.quota)
            ),
            hint = "restart the standby's members with --quota-backend-bytes={advised}"
        ]
        .with_id("standby-too-small"))
    }
}

/// How much longer a switchover of streams with these findings pauses writes, because of the
/// distance to the standby.
pub(crate) async fn pause_for_requests(
    standby: &mut EtcdStandby,
    findings: impl Iterator<Item = &ClientImpact>,
) -> Result<Duration, Failure> {
    let txns: usize = findings.map(|impact| impact.ordered_txns).sum();
    let mut round_trip = Duration::MAX;
    // The first request may have to connect, and the second to wait for a busy member.
    for _ in 0..3 {
        let began = Instant::now();
        standby.about().await?;
        round_trip = round_trip.min(began.elapsed());
    }
    let groups = txns.div_ceil(standby.probe_chain_len().await?.min(PROMOTION_CHAIN_LEN_MAX));
    Ok(time_of_requests(round_trip, groups, txns))
}

/// The time for the requests of any switchover, and for `writes` in `requests` further ones.
fn time_of_requests(round_trip: Duration, requests: usize, writes: usize) -> Duration {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    round_trip * SERIAL_REQUESTS.saturating_add(count(requests)) + WRITE_DURATION * count(writes)
}

struct SampledKeys {
    count: u64,
    /// An even sample of the keys, under their names in the standby.
    sample: Vec<Bytes>,
}

fn evenly<T>(items: &[T], size: usize) -> impl Iterator<Item = &T> {
    items.iter().step_by(items.len().div_ceil(size).max(1))
}

fn sample_leased(state: &PrimaryState, scope: &Scope, size: usize) -> SampledKeys {
    let keys: Vec<_> = state
        .leases()
        .flat_map(|(_, lease)| lease.keys())
        .filter(|key| scope.contains(key))
        .collect();
    let chosen = evenly(&keys, size);
    let names = chosen.filter_map(|key| scope.to_standby(&Bytes::copy_from_slice(key)));
    SampledKeys { count: keys.len() as u64, sample: names.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The measurements come from the benchmark and from tests/soak/switchovers.rs.
    #[test]
    fn the_forecast_is_an_upper_bound_of_the_pauses_on_fast_and_slow_hosts() {
        let pauses =
            [(50_000, 100, 1.8), (50_000, 100, 3.6), (15_000, 5_100, 1.3), (30_000, 5_100, 4.0)];
        for (keys, bytes_per_key, measured) in pauses {
            let bytes = keys * bytes_per_key;
            let ratio = RewrittenSize { keys, bytes, padding: 0 }.pause().as_secs_f64() / measured;
            assert!((1.25..3.25).contains(&ratio), "{keys} keys: {ratio}");
        }
    }

    #[test]
    fn the_forecast_is_half_a_second_and_the_round_trips() {
        assert_eq!(RewrittenSize::default().pause(), Duration::from_millis(500));
        let millis = |round_trip, requests, writes| {
            time_of_requests(Duration::from_millis(round_trip), requests, writes).as_millis()
        };
        assert_eq!(millis(0, 0, 0), 0);
        assert_eq!(millis(10, 0, 0), 600);
        assert_eq!(millis(10, 4, 500), 1_140);
    }

    #[test]
    fn the_advised_quota_is_enough() {
        let keys = 20_000;
        let bytes = 31_000_000;
        let used = 42_000_000;
        let size = RewrittenSize { keys, bytes, padding: 0 };
        let quota = |quota| Space { used, quota };
        let error = size.require_fit(quota(66_000_000)).unwrap_err().to_string();
        let advised = error.rsplit('=').next().unwrap().parse().unwrap();
        assert!(size.require_fit(quota(advised)).is_ok());
        assert!(size.require_fit(quota(used + 2 * bytes - 1)).is_err());
        assert!(RewrittenSize::default().require_fit(quota(1)).is_ok());
    }
}
