//! The options of the archive: where it is, and how `run` writes it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use etcd_syncer_archive::write::Settings;
use etcd_syncer_archive::{Keep, KeyFile, Location, Policy, SnapshotKey, Store};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, decode, message};
use etcd_syncer_base::time::Clock;
use etcd_syncer_net::tls::shown_path;

use super::error::{invalid, invalid_archive, needs};
use super::units::{period, size};
use super::values::{read_at_most, required};

/// Has room for hundreds of keys.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

/// The options that select and decrypt an archive.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Archive")]
pub struct ArchiveUrl {
    /// Continuous backup of all keys, values and password hashes: file:///PATH, s3://BUCKET/PREFIX
    /// or az://CONTAINER/PREFIX. With it, `run` needs no standby.
    #[arg(long, env = "ETCD_SYNCER_ARCHIVE", value_name = "URL")]
    archive: Option<String>,
    /// Encrypt the archive with the first key in this file from age-keygen, and decrypt it or a
    /// snapshot file with any of them. Required to write to a bucket. Use none for an archive
    /// without encryption.
    #[arg(long, env = "ETCD_SYNCER_ARCHIVE_KEY_FILE", value_name = "FILE")]
    archive_key_file: Option<PathBuf>,
    /// The file is read only once, because it may be a pipe.
    #[arg(skip)]
    key_file: Arc<OnceLock<Result<KeyFile, Message>>>,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Archive")]
pub(super) struct ArchiveArgs {
    #[command(flatten)]
    pub(super) url: ArchiveUrl,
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
        value_parser = kept_count,
        value_delimiter = ',',
        value_name = "COUNTS"
    )]
    archive_keep: Vec<String>,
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

/// Checks one element of the list. `ArchiveArgs::check` parses all of them together.
fn kept_count(text: &str) -> Result<String, &'static str> {
    Keep::parse(text).map(|_| text.to_owned())
}

impl ArchiveUrl {
    pub(super) fn of_key_file(archive_key_file: Option<PathBuf>) -> Self {
        Self { archive: None, archive_key_file, key_file: Arc::default() }
    }

    pub fn is_given(&self) -> bool {
        self.archive.is_some()
    }

    pub fn open(self, stream: &str) -> Result<Store, Fatal> {
        let store = self.open_location(stream)?;
        Ok(match self.read_key_file().transpose()? {
            Some(file) => store.encrypted_by(file),
            None => store,
        })
    }

    /// For a failover: without its key, an archive can still be listed.
    pub fn open_even_without_key(self, stream: &str) -> Result<Store, Fatal> {
        match self.read_key_file() {
            Some(Err(error)) => Ok(self.open_location(stream)?.without_keys(error.message)),
            Some(Ok(_)) | None => self.open(stream),
        }
    }

    /// The same keys decrypt a snapshot file.
    pub fn snapshot_key(&self) -> SnapshotKey {
        match self.read_key_file() {
            None => SnapshotKey::NotSet,
            Some(Ok(file)) => SnapshotKey::File(file),
            Some(Err(error)) => SnapshotKey::Unusable(error.message),
        }
    }

    /// Parses the URL here and not in clap, whose error would quote a secret in it.
    fn open_location(&self, stream: &str) -> Result<Store, Fatal> {
        let url = required("archive", self.archive.clone())?;
        let location = Location::parse(&url).map_err(invalid_archive)?;
        Store::open(&location, stream).map_err(invalid_archive)
    }

    /// The value `none` overrides the setting of a file or a variable.
    fn key_path(&self) -> Option<&PathBuf> {
        let path = self.archive_key_file.as_ref();
        path.filter(|path| path.as_os_str() != "none")
    }

    fn read_key_file(&self) -> Option<Result<KeyFile, Fatal>> {
        let path = self.key_path()?;
        let opened = self.key_file.get_or_init(|| KeyFile::open(path.clone(), read_text));
        Some(opened.clone().map_err(|why| {
            let place = shown_path(path);
            fatal![Cause::Usage, "cannot use --archive-key-file {place}: ", why]
                .about_option("archive-key-file")
        }))
    }
}

fn read_text(path: &Path) -> Result<String, Message> {
    let bytes = read_at_most(path, KEY_FILE_BYTES_MAX).map_err(Message::plain)?;
    let bytes = bytes.ok_or("the file is too large for a key file")?;
    if bytes.starts_with(b"age-encryption.org/") {
        return Err(message![
            "the file is itself encrypted, as with a passphrase",
            hint = "keep it, and use a decrypted copy that only etcd-syncer's user can read"
        ]);
    }
    decode(&bytes)
}

impl ArchiveArgs {
    pub(super) fn check(self, stream: &str) -> Result<Option<Settings>, Fatal> {
        if self.url.key_path().is_some() && !self.url.is_given() {
            return Err(needs("--archive-key-file", "--archive"));
        }
        let counts = self.archive_keep.join(",");
        let keep = Keep::parse(&counts).map_err(|why| invalid("archive-keep", &counts, why))?;
        let is_chosen = self.url.archive_key_file.is_some();
        let store = self.url.is_given().then(|| self.url.open(stream)).transpose()?;
        if !is_chosen && store.as_ref().is_some_and(|store| !store.location.is_directory()) {
            return Err(fatal![
                Cause::Usage,
                "an archive in a bucket needs --archive-key-file, or anyone who can read the \
                 bucket could read every value",
                hint = "create a key with `age-keygen -o archive.key`, set the option to that \
                        file, and keep a copy off this host",
                hint = "to write without encryption, or to continue an archive that has none, set \
                        the option to none"
            ]
            .with_id("archive-key-required")
            .about_option("archive"));
        }
        Ok(store.map(|store| Settings {
            store,
            policy: Policy { period: self.archive_retention, keep },
            spool_bytes_max: self.archive_spool_bytes_max,
            clock: Clock::system(),
        }))
    }
}
