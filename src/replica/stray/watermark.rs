//! Distinguishes the standby revisions that the stream created from those of other clients. Pure.
//!
//! Each of the stream's transactions puts either its checkpoint or its padding key, so the sum of
//! these two keys' versions counts the stream's revisions.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;

use super::suspects::StrayWrite;

/// A point in the standby's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermark {
    pub(crate) revision: i64,
    /// The number of revisions that the stream had created by then.
    pub(super) own: i64,
}

impl Watermark {
    /// True if the stream created every revision since `earlier`.
    pub(crate) fn is_clean_since(self, earlier: Self) -> bool {
        self.foreign_since(earlier) == 0
    }

    pub(super) fn foreign_since(self, earlier: Self) -> i64 {
        (self.revision - earlier.revision) - (self.own - earlier.own)
    }

    /// The write that stores this as the stream's verified watermark.
    pub(crate) fn to_write(self, stream: &str) -> Write {
        Write::put(reserved::verified_key(stream), self.encode())
    }

    fn encode(self) -> Bytes {
        format!("{} {}", self.revision, self.own).into()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (revision, own) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        let number = |text: &str| text.parse().ok().filter(|number| *number >= 0);
        Some(Self { revision: number(revision)?, own: number(own)? })
    }
}

/// One consistent read of the standby's revision and the stream's checkpoint, padding and watermark
/// keys.
#[derive(Clone, Copy, Debug)]
pub struct WatermarkReading {
    pub(crate) now: Watermark,
    /// The checkpoint's mod revision, or 0 if there is no checkpoint.
    pub(super) checkpoint_at: i64,
    pub(super) stored: Option<Watermark>,
}

impl WatermarkReading {
    /// The point up to which the standby counts as verified. Without a stored watermark, as after
    /// `seed` or an upgrade, that is the last checkpoint. Later padding then looks like another
    /// client's writes, which costs one read of the history.
    pub(crate) fn verified(&self) -> Watermark {
        let stored = self.stored.filter(|stored| stored.revision <= self.now.revision);
        stored.unwrap_or(match self.checkpoint_at {
            0 => self.now,
            revision => Watermark { revision, ..self.now },
        })
    }
}

/// The revisions that wrote the checkpoint.
#[derive(Debug, Default)]
pub(super) struct OwnRevisions(BTreeMap<i64, bool>);

impl OwnRevisions {
    /// `revokes_next` means that the stream next deletes keys by revoking a lease, which is its
    /// only change to keys that does not write the checkpoint.
    pub(super) fn insert(&mut self, revision: i64, revokes_next: bool) {
        self.0.insert(revision, revokes_next);
    }

    pub(super) fn made(&self, write: &StrayWrite) -> bool {
        let latest = self.0.range(..=write.revision).next_back();
        latest.is_some_and(|(revision, revokes_next)| {
            *revision == write.revision || (*revokes_next && write.value.is_none())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(revision: i64, own: i64) -> Watermark {
        Watermark { revision, own }
    }

    #[test]
    fn revisions_not_created_by_the_stream_are_foreign() {
        assert!(at(10, 3).is_clean_since(at(10, 3)));
        assert!(at(110, 103).is_clean_since(at(10, 3)));
        assert_eq!(at(112, 103).foreign_since(at(10, 3)), 2);
        // The version of a deleted padding key starts again from 0.
        assert!(!at(12, 1).is_clean_since(at(10, 3)));
    }

    #[test]
    fn only_a_valid_watermark_decodes() {
        assert_eq!(Watermark::decode(&at(12, 5).encode()), Some(at(12, 5)));
        for value in [&b""[..], b"12", b"12 x", b"-1 2", b"1 2 3", b"\xff 1"] {
            assert_eq!(Watermark::decode(value), None);
        }
    }

    #[test]
    fn without_a_usable_watermark_the_checkpoint_is_the_baseline() {
        let verified = |checkpoint_at, stored| {
            let now = at(20, 9);
            let reading = WatermarkReading { now, checkpoint_at, stored };
            reading.verified()
        };
        assert_eq!(verified(18, Some(at(12, 5))), at(12, 5));
        assert_eq!(verified(18, None), at(18, 9));
        assert_eq!(verified(18, Some(at(21, 5))), at(18, 9));
        assert_eq!(verified(0, None), at(20, 9));
    }

    #[test]
    fn revoking_the_bulk_delete_lease_is_not_a_stray_write() {
        let mut own = OwnRevisions::default();
        for (revision, revokes_next) in [(5, false), (7, true), (10, false)] {
            own.insert(revision, revokes_next);
        }
        let made = |revision, value| own.made(&StrayWrite::example("k", revision, value));
        assert!(made(5, Some("v")) && made(10, None) && made(8, None));
        assert!(!made(4, None) && !made(6, None) && !made(8, Some("v")) && !made(11, None));
    }
}
