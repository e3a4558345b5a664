//! The names of an archive's objects. Pure.
//!
//! ```text
//! TIMELINE/base/INDEX-REVISION-TIME-(first|next)-CHECKSUM.db.lz4
//! TIMELINE/log/AFTER-LAST-TIME-LOWEST_VERSION-HIGHEST_VERSION-CHECKSUM.log.lz4
//! TIMELINE/log/AFTER-LAST-TIME-CHECKSUM.log.lz4        (of a watch)
//! TIMELINE/long-term/INDEX-REVISION-TIME-(first|next)-CHECKSUM.db.lz4
//! ```
//!
//! The checksum covers the content and the rest of the name. One comparison therefore finds an
//! object that is damaged, truncated, renamed or copied from another timeline, and two writers
//! never give different content the same name.
//!
//! The name of an encrypted object ends with `.KEY.age` in addition, where `KEY` is the ID of its
//! key. Its checksum is that of the encrypted bytes.

use std::fmt;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::VersionRange;
use etcd_syncer_model::pipeline::resolve::Rules;
use sha2::{Digest as _, Sha256};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::encryption::KeyId;

/// How the primary's changes reach the archive.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Feed {
    /// The raft log.
    Log,
    /// The events of a watch of all keys, whose revisions serve as the indexes.
    Events,
}

/// One recording of one history of one cluster, in which an index identifies an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timeline {
    pub cluster: ClusterId,
    pub feed: Feed,
    id: u64,
}

/// Precedes the ID of a watch's timeline.
const WATCH_MARK: &str = "w";

impl Timeline {
    pub(super) const LEAST: Self = Self { cluster: ClusterId(0), feed: Feed::Log, id: 0 };

    /// Stands for the history within a snapshot file, which names no cluster and has no times.
    pub const OF_SNAPSHOT: Self = Self { cluster: ClusterId(0), feed: Feed::Events, id: 0 };

    /// A restored cluster may keep its ID, and even its learner. `history` must be random bytes
    /// that are replaced whenever replication starts over.
    pub fn new(cluster: ClusterId, learner: MemberId, history: &[u8]) -> Self {
        let id = xxh3_64_with_seed(&Sha256::digest(history), learner.0);
        let feed = Feed::Log;
        Self { cluster, feed, id }
    }

    /// `id` must be random, so that the timeline has only one writer.
    pub fn of_watch(cluster: ClusterId, id: u64) -> Self {
        let feed = Feed::Events;
        Self { cluster, feed, id }
    }

    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let parsed = text.split_once('-').and_then(|(cluster, rest)| {
            let of_watch = rest.strip_prefix(WATCH_MARK);
            Some(Self {
                cluster: ClusterId(hexadecimal(cluster)?),
                feed: of_watch.map_or(Feed::Log, |_| Feed::Events),
                id: hexadecimal(of_watch.unwrap_or(rest))?,
            })
        });
        parsed.ok_or("expected a timeline as `etcd-syncer archive` lists it")
    }

    pub fn has_times(self) -> bool {
        self != Self::OF_SNAPSHOT
    }

    pub fn is_watch(self) -> bool {
        self.feed == Feed::Events
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.is_watch() { WATCH_MARK } else { "" };
        write!(f, "{}-{mark}{:016x}", self.cluster, self.id)
    }
}

impl<'de> serde::Deserialize<'de> for Timeline {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl serde::Serialize for Timeline {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A saved snapshot with the effect of all entries up to `index`. The first base of a watch may
/// have later revisions too: it then stands for the state that its history has at `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    pub index: RaftIndex,
    /// The state contains no write after this time.
    pub time: Timestamp,
    pub revision: Revision,
    /// No log led to this base when it was taken. A gap before any other base is a lost object.
    pub is_first: bool,
}

/// The entries after `after`, up to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    pub after: RaftIndex,
    /// The arrival of the last record.
    pub time: Timestamp,
    pub last: RaftIndex,
    /// The etcd versions that the primary's voters reported. `None` for a watch.
    pub versions: Option<VersionRange>,
}

/// False if no rules are known by which to evaluate entries of these versions.
pub(super) fn are_known(versions: VersionRange) -> bool {
    Rules::of(versions.lowest).is_ok() && Rules::of(versions.highest).is_ok()
}

/// What an object contains, as a part of its name.
pub trait Content: Copy + Send + Sync + 'static {
    const DIRECTORY: &str;
    const EXTENSION: &str;
    /// A larger object is damaged, and is not read.
    const BYTES_MAX: u64;
    fn fields(&self) -> String;
    fn parse(fields: &[&str]) -> Option<Self>;
}

impl Content for Base {
    const DIRECTORY: &str = "base";
    const EXTENSION: &str = ".db.lz4";
    const BYTES_MAX: u64 = u64::MAX;

    fn fields(&self) -> String {
        let kind = if self.is_first { "first" } else { "next" };
        format!("{:016}-{}-{}-{kind}", self.index.0, self.revision, self.time.0)
    }

    fn parse(fields: &[&str]) -> Option<Self> {
        let [index, revision, time, kind] = fields else {
            return None;
        };
        Some(Self {
            index: RaftIndex(index.parse().ok()?),
            time: Timestamp(time.parse().ok()?),
            revision: Revision(revision.parse().ok()?),
            is_first: *kind == "first",
        })
    }
}

impl Content for Segment {
    const DIRECTORY: &str = "log";
    const EXTENSION: &str = ".log.lz4";
    /// A segment ends after the record that takes it past 4 MiB.
    const BYTES_MAX: u64 = 2 << 30;

    fn fields(&self) -> String {
        let after = self.after.0;
        let last = self.last.0;
        let time = self.time.0;
        let versions = self.versions.map(|range| format!("-{}-{}", range.lowest, range.highest));
        format!("{after:016}-{last:016}-{time}{}", versions.unwrap_or_default())
    }

    fn parse(fields: &[&str]) -> Option<Self> {
        let ([after, last, time], versions) = fields.split_first_chunk()?;
        let versions = parse_versions(versions)?;
        Some(Self {
            after: RaftIndex(after.parse().ok()?),
            time: Timestamp(time.parse().ok()?),
            last: RaftIndex(last.parse().ok()?),
            versions,
        })
    }
}

/// Displayed as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object<C> {
    pub timeline: Timeline,
    pub content: C,
    checksum: u64,
    pub bytes: u64,
    /// True for the copy of a base that outlasts the retention.
    pub is_long_term: bool,
    /// `None` unless the object is encrypted.
    pub key: Option<KeyId>,
}

/// The facts about an object's stored bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stored {
    /// Their XXH3.
    pub(super) hash: u64,
    pub(super) bytes: u64,
    pub(super) key: Option<KeyId>,
}

const LONG_TERM: &str = "long-term";
pub(super) const ENCRYPTED_EXTENSION: &str = ".age";

/// Identifies a base or a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    pub(super) timeline: Timeline,
    pub(super) checksum: u64,
}

/// Changes when an object is overwritten in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tag(pub(super) u64);

impl Tag {
    pub(super) fn of(e_tag: Option<&str>, bytes: u64) -> Self {
        let e_tag = e_tag.unwrap_or_default().trim_matches('"');
        Self(xxh3_64_with_seed(e_tag.as_bytes(), bytes))
    }

    /// The tag of two objects together.
    pub(super) fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

impl<C> Object<C> {
    pub(super) fn id(&self) -> ObjectId {
        ObjectId { timeline: self.timeline, checksum: self.checksum }
    }

    pub(super) fn with_content<D>(&self, content: D) -> Object<D> {
        Object {
            timeline: self.timeline,
            content,
            checksum: self.checksum,
            bytes: self.bytes,
            is_long_term: self.is_long_term,
            key: self.key,
        }
    }
}

impl<C: Content> Object<C> {
    pub(super) fn new(timeline: Timeline, content: C, stored: Stored) -> Self {
        let object = Self {
            timeline,
            content,
            checksum: 0,
            bytes: stored.bytes,
            is_long_term: false,
            key: stored.key,
        };
        object.with_hash(stored.hash)
    }

    pub(super) fn long_term_copy(self, hash: u64) -> Self {
        let copy = Self { is_long_term: true, ..self };
        copy.with_hash(hash)
    }

    fn with_hash(self, hash: u64) -> Self {
        let timeline = self.timeline;
        let fields = self.content.fields();
        let name = if self.is_long_term {
            format!("{timeline}/{LONG_TERM}/{fields}")
        } else {
            format!("{timeline}/{fields}")
        };
        let checksum = xxh3_64_with_seed(name.as_bytes(), hash);
        Self { checksum, ..self }
    }

    #[cfg(test)]
    pub(super) fn of(timeline: Timeline, content: C, bytes: &[u8]) -> Self {
        let stored = Stored {
            hash: xxhash_rust::xxh3::xxh3_64(bytes),
            bytes: bytes.len() as u64,
            key: None,
        };
        Self::new(timeline, content, stored)
    }

    pub(super) fn has_hash(&self, hash: u64) -> bool {
        self.with_hash(hash).checksum == self.checksum
    }

    pub(super) fn parse(name: &str, bytes: u64) -> Option<Self> {
        let (plain_name, key) = match name.strip_suffix(ENCRYPTED_EXTENSION) {
            Some(rest) => {
                let (plain_name, key) = rest.rsplit_once('.')?;
                (plain_name, Some(KeyId::parse(key)?))
            }
            None => (name, None),
        };
        let (timeline, rest) = plain_name.strip_suffix(C::EXTENSION)?.split_once('/')?;
        let (directory, fields) = rest.split_once('/')?;
        let fields: Vec<&str> = fields.split('-').collect();
        let (checksum, fields) = fields.split_last()?;
        let object = Self {
            timeline: Timeline::parse(timeline).ok()?,
            content: C::parse(fields)?,
            checksum: hexadecimal(checksum)?,
            bytes,
            is_long_term: directory == LONG_TERM,
            key,
        };
        (object.to_string() == name).then_some(object)
    }
}

impl<C: Content> fmt::Display for Object<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timeline = self.timeline;
        let fields = self.content.fields();
        let checksum = self.checksum;
        let directory = if self.is_long_term { LONG_TERM } else { C::DIRECTORY };
        let extension = C::EXTENSION;
        write!(f, "{timeline}/{directory}/{fields}-{checksum:016x}{extension}")?;
        self.key.map_or(Ok(()), |key| write!(f, ".{key}{ENCRYPTED_EXTENSION}"))
    }
}

/// True for the name of a base or a segment.
pub(super) fn is_object(name: &str) -> bool {
    Object::<Segment>::parse(name, 0).is_some() || Object::<Base>::parse(name, 0).is_some()
}

pub(super) fn hexadecimal(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// The last fields of a name, which a watch does not have.
pub(super) fn parse_versions(fields: &[&str]) -> Option<Option<VersionRange>> {
    match fields {
        [] => Some(None),
        [lowest, highest] => Some(Some(VersionRange {
            lowest: Version::parse(lowest)?,
            highest: Version::parse(highest)?,
        })),
        _ => None,
    }
}
