//! The options of the archive: where it is, and how `run` writes it.

use std::time::Duration;

use etcd_syncer_archive::write::Settings;
use etcd_syncer_archive::{Keep, Location, Policy, Store};
use etcd_syncer_base::text::{Message, ToMessage as _};
use etcd_syncer_base::time::Clock;

use super::error::ConfigError;
use super::units::{period, size};
use super::values::required;

/// The option that selects an archive.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Archive")]
pub struct ArchiveUrl {
    /// Continuous backup of all keys, values and password hashes: file:///PATH or
    /// s3://BUCKET/PREFIX. With it, `run` needs no standby.
    #[arg(long, env = "ETCD_SYNCER_ARCHIVE", value_name = "URL")]
    archive: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Archive")]
pub(super) struct ArchiveArgs {
    #[command(flatten)]
    url: ArchiveUrl,
    /// How far back the archive stays restorable, or off to delete nothing. The newest state is
    /// never deleted.
    #[arg(
        long,
        env = "ETCD_SYNCER_ARCHIVE_RETENTION",
        default_value = "7d",
        value_parser = retention,
        value_name = "TIME"
    )]
    archive_retention: Duration,
    /// Also keep the first base of this many days, weeks and months, without its log, such as
    /// daily=30,weekly=12,monthly=24.
    #[arg(
        long,
        env = "ETCD_SYNCER_ARCHIVE_KEEP",
        default_value = "none",
        value_parser = Keep::parse,
        value_name = "COUNTS"
    )]
    archive_keep: Keep,
    /// Space in --data-dir for entries that wait for their upload. Further entries leave a gap.
    #[arg(
        long,
        env = "ETCD_SYNCER_ARCHIVE_SPOOL_BYTES_MAX",
        default_value_t = 1 << 30,
        value_parser = size(1_u64 << 20),
        value_name = "BYTES"
    )]
    archive_spool_bytes_max: u64,
}

/// Rejects 0s, which other tools read as "forever".
fn retention(text: &str) -> Result<Duration, Message> {
    if text.trim() == "off" {
        return Ok(Policy::OFF);
    }
    match period(text)?.as_secs() {
        0..10 => Err("must be at least 10s, or off".into()),
        seconds => Ok(Duration::from_secs(seconds)),
    }
}

impl ArchiveUrl {
    #[must_use]
    pub fn is_given(&self) -> bool {
        self.archive.is_some()
    }

    /// Parses the URL here and not in clap, whose error would quote a secret in it.
    pub fn open(self, stream: &str) -> Result<Store, ConfigError> {
        let url = required("archive", self.archive)?;
        let location =
            Location::parse(&url).map_err(|why| ConfigError::Archive(why.to_message()))?;
        Store::open(&location, stream).map_err(|why| ConfigError::Archive(why.to_message()))
    }
}

impl ArchiveArgs {
    pub(super) fn is_given(&self) -> bool {
        self.url.is_given()
    }

    pub(super) fn check(self, stream: &str) -> Result<Option<Settings>, ConfigError> {
        let store = self.is_given().then(|| self.url.open(stream)).transpose()?;
        Ok(store.map(|store| Settings {
            store,
            policy: Policy {
                period: self.archive_retention,
                keep: self.archive_keep,
            },
            spool_bytes_max: self.archive_spool_bytes_max,
            clock: Clock::system(),
        }))
    }
}
