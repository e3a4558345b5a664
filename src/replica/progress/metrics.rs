//! Prometheus histograms of batch duration and size, updated after each write.

use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Metrics {
    /// Seconds from sending a batch until the standby confirms it.
    pub txn_seconds: prometheus::Histogram,
    pub batch_ops: prometheus::Histogram,
}

impl Metrics {
    pub(crate) fn observe(&self, took: Duration, ops: usize) {
        self.txn_seconds.observe(took.as_secs_f64());
        let ops = u32::try_from(ops);
        self.batch_ops.observe(ops.map_or(f64::MAX, f64::from));
    }

    /// Creates the histograms and adds them to `registry`.
    pub fn register(registry: &prometheus::Registry) -> prometheus::Result<Self> {
        let histogram = |name: &str, help: &str, buckets: Vec<f64>| {
            let options = prometheus::HistogramOpts::new(name, help).buckets(buckets);
            let histogram = prometheus::Histogram::with_opts(options)?;
            registry.register(Box::new(histogram.clone()))?;
            Ok::<_, prometheus::Error>(histogram)
        };
        Ok(Self {
            txn_seconds: histogram(
                "etcd_syncer_batch_duration_seconds",
                "Time from sending a batch to knowing that the standby holds it.",
                prometheus::exponential_buckets(0.001, 2.0, 14)?,
            )?,
            batch_ops: histogram(
                "etcd_syncer_batch_operations",
                "Operations in a batch.",
                prometheus::exponential_buckets(1.0, 2.0, 13)?,
            )?,
        })
    }
}
