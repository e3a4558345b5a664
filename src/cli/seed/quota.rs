//! Computes the `--quota-backend-bytes` that a seeded standby needs. Pure.

use etcd_syncer_model::snapshot::{Contents, LiveKey};

const GIB: u64 = 1 << 30;
const DEFAULT_QUOTA_BYTES: u64 = 2 * GIB;
/// What the metadata of an aligned standby adds to each revision, until it is compacted.
const METADATA_BYTES_PER_REVISION: u64 = 550;

/// What the primary's database shows about its use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) database_bytes: u64,
    pub(super) uncompacted_revisions: u64,
    /// The size of the leased keys and their values.
    pub(super) leased_bytes: u64,
}

impl Usage {
    pub(super) fn of(contents: &Contents, database_bytes: u64) -> Self {
        let since_compaction = contents.revision.0 - contents.compaction.revision().0.max(0);
        let is_leased = |live: &LiveKey<'_>| live.lease.0 != 0;
        let size = |live: LiveKey<'_>| live.key.len() as u64 + u64::from(live.value.bytes);
        Self {
            database_bytes,
            // The revisions that a restore has skipped have no records.
            uncompacted_revisions: contents.records.min(since_compaction.unsigned_abs()),
            leased_bytes: contents.keys.iter().filter(is_leased).map(size).sum(),
        }
    }

    /// `primary_quota` is `None` if it is unknown or disabled. The result is in whole GiB, which
    /// also leaves room if the primary was compacted just before its snapshot.
    pub(super) fn standby_quota(self, primary_quota: Option<u64>) -> u64 {
        let assumed = DEFAULT_QUOTA_BYTES.max(2 * self.database_bytes);
        let primary = primary_quota.unwrap_or(assumed);
        let keys = primary + primary / 10;
        let metadata = self.uncompacted_revisions * METADATA_BYTES_PER_REVISION;
        // A promotion writes the leased keys again, and so does its abort.
        let promotion = 2 * self.leased_bytes;
        (keys + metadata + promotion).next_multiple_of(GIB)
    }

    /// The quota for both of two sites. The primary's may already include a standby's needs, so
    /// adding to it would raise the quota with every rebuild.
    pub(super) fn site_quota(self, primary_quota: Option<u64>) -> u64 {
        self.standby_quota(None).max(primary_quota.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quota_covers_the_primarys_the_metadata_and_a_promotion() {
        let idle = Usage::default();
        assert_eq!(idle.standby_quota(Some(2 * GIB)), 3 * GIB);
        assert_eq!(idle.standby_quota(Some(10 * GIB)), 11 * GIB);
        let busy = Usage { uncompacted_revisions: 3_600_000, ..idle };
        assert_eq!(busy.standby_quota(Some(2 * GIB)), 5 * GIB);
        let leased = Usage { leased_bytes: GIB / 2, ..idle };
        assert_eq!(leased.standby_quota(Some(2 * GIB)), 4 * GIB);
    }

    #[test]
    fn rebuilding_a_site_does_not_raise_the_quota() {
        let idle = Usage::default();
        let large = Usage { database_bytes: 3 * GIB, leased_bytes: GIB, ..idle };
        for (usage, primary, expected) in [(idle, 2, 3), (idle, 8, 8), (large, 8, 9)] {
            assert_eq!(usage.site_quota(Some(primary * GIB)), expected * GIB);
            assert_eq!(usage.site_quota(Some(expected * GIB)), expected * GIB);
        }
    }

    #[test]
    fn an_unknown_quota_is_etcds_default_or_twice_the_database() {
        assert_eq!(Usage::default().standby_quota(None), 3 * GIB);
        let large = Usage { database_bytes: 3 * GIB, ..Usage::default() };
        assert_eq!(large.standby_quota(None), 7 * GIB);
    }
}
