//! Estimates what attaching the leased keys costs. etcd stores a key's value again when the key
//! gets a lease, which takes space in the standby, and time while clients wait.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::KeyValue;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::standby::Space;
use indicatif::HumanBytes;

use crate::context::clusters::Clusters;

/// The ledger has no sizes, so values are read. This many are enough for a rough estimate.
pub(crate) const SAMPLE_KEYS: usize = 256;
/// What etcd stores with a key and its value.
const RECORD_BYTES: u64 = 64;

/// The pause without leased keys, and what each key and each KiB add. The costs lie between those
/// on a fast and a slow host: see docs/reference/performance.md.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const MICROS_PER_KEY: u64 = 45;
const MICROS_PER_KIB: u64 = 12;

/// The leased keys of one or more streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeasedSize {
    keys: u64,
    /// The estimated size of the keys and their values.
    bytes: u64,
}

impl LeasedSize {
    /// Adds the leased keys of a stream that still replicates, and reads `reads_max` at most.
    pub(crate) async fn add(&mut self, clusters: &Clusters, reads_max: usize) -> Result<(), Fatal> {
        let mut standby = clusters.standby().await?;
        let LeasedKeys { count, sample } = {
            let ledger = clusters.ledger();
            let recorded = ledger.read(&mut standby, &clusters.stream).await?;
            let scope = recorded.checkpoint.checked_scope()?;
            sample(&recorded.state, &scope, reads_max)
        };
        let mut bytes = 0;
        let sampled = sample.len().max(1) as u64;
        let add = |kv: KeyValue| bytes += (kv.key().len() + kv.value().len()) as u64 + RECORD_BYTES;
        standby.cluster().read_each(sample, add).await?;
        self.keys += count;
        self.bytes += bytes.saturating_mul(count) / sampled;
        Ok(())
    }

    /// For how long a switchover will probably pause writes, if it also rewrites `more_keys`.
    pub(crate) fn pause(self, more_keys: u64) -> Duration {
        let micros = (self.keys + more_keys) * MICROS_PER_KEY + (self.bytes >> 10) * MICROS_PER_KIB;
        PAUSE_MIN + Duration::from_micros(micros)
    }

    /// Fails if attaching may exceed the standby's quota.
    pub(crate) fn require_fit(self, space: Space) -> Result<(), Fatal> {
        // A sample can exaggerate.
        let bytes = self.bytes.min(space.used);
        if space.has_room_for(bytes) {
            return Ok(());
        }
        let needed = Space::taken_by(bytes);
        // The advised quota leaves room for growth, and for an abort, which stores the keys again.
        let advised = (space.used + 2 * needed).next_multiple_of(1 << 20);
        let message = message![
            format!(
                "the standby may exceed its quota: attaching {} to leases may take {}, but only {} \
                 of {} is free",
                pluralize(self.keys, "key"),
                HumanBytes(needed),
                HumanBytes(space.free()),
                HumanBytes(space.quota)
            ),
            hint = "restart the standby's members with --quota-backend-bytes={advised}"
        ];
        Err(Fatal::new(Cause::StandbyRefuses, message).with_id("standby-too-small"))
    }
}

/// The leased keys in a stream's scope.
struct LeasedKeys {
    count: u64,
    /// An even sample of the keys, under their names in the standby.
    sample: Vec<Bytes>,
}

fn sample(state: &PrimaryState, scope: &Scope, size: usize) -> LeasedKeys {
    let keys: Vec<_> = state
        .leases()
        .flat_map(|(_, lease)| lease.keys())
        .filter(|key| scope.contains(key))
        .collect();
    let chosen = keys.iter().step_by(keys.len().div_ceil(size).max(1));
    let names = chosen.filter_map(|key| scope.to_standby(&Bytes::copy_from_slice(key)));
    LeasedKeys {
        count: keys.len() as u64,
        sample: names.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The measurements come from the benchmark and from tests/soak/switchovers.rs.
    #[test]
    fn the_forecast_is_within_half_of_the_pauses_on_fast_and_slow_hosts() {
        let pauses = [
            (50_000, 100, 1.8),
            (50_000, 100, 3.6),
            (15_000, 5_100, 1.3),
            (30_000, 5_100, 4.0),
        ];
        for (keys, bytes_per_key, measured) in pauses {
            let bytes = keys * bytes_per_key;
            let ratio = LeasedSize { keys, bytes }.pause(0).as_secs_f64() / measured;
            assert!((0.66..1.5).contains(&ratio), "{keys} keys: {ratio}");
        }
    }

    #[test]
    fn the_advised_quota_is_enough() {
        let keys = 20_000;
        let bytes = 31_000_000;
        let used = 42_000_000;
        let size = LeasedSize { keys, bytes };
        let quota = |quota| Space { used, quota };
        let error = size.require_fit(quota(66_000_000)).unwrap_err().to_string();
        let advised = error.rsplit('=').next().unwrap().parse().unwrap();
        assert!(size.require_fit(quota(advised)).is_ok());
        assert!(size.require_fit(quota(used + 2 * bytes - 1)).is_err());
        assert!(LeasedSize::default().require_fit(quota(1)).is_ok());
    }
}
