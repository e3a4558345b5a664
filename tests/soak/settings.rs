//! Reads the environment variables `ETCD_SYNCER_TEST_*`, which shorten or lengthen the soak tests.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Result, anyhow};

/// Returns `short` for `make soak SIZE=short`. That is about the smallest size at which all of a
/// test's assertions still apply.
pub(crate) fn sized<T>(full: T, short: T) -> T {
    match std::env::var("ETCD_SYNCER_TEST_SIZE").as_deref() {
        Ok("short") => short,
        _ => full,
    }
}

/// The number in `ETCD_SYNCER_TEST_` followed by `name`, if that variable is set.
pub(crate) fn optional_setting<T: FromStr>(name: &str) -> Result<Option<T>> {
    let variable = format!("ETCD_SYNCER_TEST_{name}");
    let number = std::env::var(&variable).ok().map(|text| text.parse());
    number.transpose().map_err(|_| anyhow!("{variable} is not a number"))
}

pub(crate) fn setting<T: FromStr>(name: &str, default: T) -> Result<T> {
    Ok(optional_setting(name)?.unwrap_or(default))
}

/// How long a load runs: `ETCD_SYNCER_TEST_SECONDS`.
pub(crate) fn load_duration(default_seconds: u64) -> Result<Duration> {
    setting("SECONDS", default_seconds).map(Duration::from_secs)
}

/// How long an outage lasts: `ETCD_SYNCER_TEST_AWAY_SECONDS`.
pub(crate) fn outage_duration(default_seconds: u64) -> Result<Duration> {
    setting("AWAY_SECONDS", default_seconds).map(Duration::from_secs)
}
