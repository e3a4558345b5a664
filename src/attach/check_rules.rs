//! The rules behind the checks of `attach`: etcd's default limits, the log retention, the request
//! size that a standby needs, and version-specific behaviour. Pure.

use std::time::Duration;

use etcd_client::AlarmType;
use etcd_syncer_base::command_hints::ConnectionFlags;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::{Command, Message, Side, message};
use etcd_syncer_replica::standby::OVERSIZED_BYTES_MAX;

/// etcd's defaults for `--max-request-bytes`, `--quota-backend-bytes` and `--max-txn-ops`.
pub(super) const REQUEST_BYTES: u64 = 3 << 19;
pub(super) const QUOTA_BYTES: u64 = 2 << 30;
pub(super) const TXN_OPS: usize = 128;

/// The time that a restart or replacement of an instance should be allowed to take.
const RESTART_TIME: Duration = Duration::from_secs(60);
/// The recommended log retention.
const ADVISED: Duration = Duration::from_secs(600);

/// How long the primary retains its raft log at the current write rate.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LogRetention {
    /// `None` if the primary is idle.
    pub(super) lasts: Option<Duration>,
    /// The remedy, if the retention is too short.
    pub(super) remedy: Option<String>,
}

/// `kept` is the number of entries that the primary retains. `written` is the number of entries
/// that it wrote during `within`.
pub(super) fn log_retention(
    version: Version,
    kept: u64,
    written: u64,
    within: Duration,
) -> LogRetention {
    let lasts = within
        .checked_mul(u32::try_from(kept).unwrap_or(u32::MAX))
        .and_then(|total| total.checked_div(u32::try_from(written).ok()?));
    let is_short = lasts.is_some_and(|lasts| lasts < RESTART_TIME);
    let remedy = is_short.then(|| {
        let advised = u128::from(written) * ADVISED.as_millis() / within.as_millis().max(1);
        let advised = advised.next_multiple_of(10_000);
        let flag = match version.major_minor() {
            (3, ..=4) => None,
            (3, 5) if version.patch < 14 => None,
            (3, 5) => Some("--experimental-snapshot-catchup-entries"),
            _ => Some("--snapshot-catchup-entries"),
        };
        match flag {
            Some(flag) => format!("start the primary's members with {flag}={advised}"),
            None => format!(
                "etcd {version} has no flag for the log retention, so run two instances: one can \
                 then take over while the other is down"
            ),
        }
    });
    LogRetention { lasts, remedy }
}

/// True if this etcd version adds a member only while all voters are connected.
///
/// # Source
/// etcd `server/etcdserver/server.go` mayAddMember.
pub(super) fn needs_all_voters(version: Version) -> bool {
    match version.major_minor() {
        (3, 5) => version.patch < 30,
        (3, 6) => version.patch < 11,
        line => line < (3, 5),
    }
}

/// How many of its `voters` a newer version needs to add a member: the quorum with one more voter,
/// even if that member is a learner. Three voters must therefore all be connected.
pub(super) fn voters_needed_to_add(voters: usize) -> usize {
    voters.min(voters.div_ceil(2) + 1)
}

/// Returns why etcd would reject a peer URL, if it would: nothing may follow the port.
pub(super) fn malformed(url: &str) -> Option<&'static str> {
    let (_, authority) = url.split_once("://")?;
    authority.contains(['/', '?', '#']).then_some("a peer URL must not have a path")
}

/// The remedy for a standby's alarms. The alarms of a switchover must not be cleared, because they
/// keep clients from writing to an old primary.
pub(super) fn alarm_remedy(
    standby: &ConnectionFlags,
    is_frozen: bool,
    kinds: &[AlarmType],
) -> Message {
    let disarm = Command::etcdctl(Side::Standby, "alarm disarm");
    if is_frozen {
        message![
            "do not clear these alarms: this cluster is an old primary, and they have kept \
             clients from writing to it since a switchover. To make it a standby, ",
            standby.way_back()
        ]
    } else if kinds.contains(&AlarmType::Corrupt) {
        message![
            "the standby's members differ: find the corrupt member and replace it, and only then \
             clear the alarm with ",
            disarm
        ]
    } else {
        message![
            "compact and defragment the standby, or raise --quota-backend-bytes, then run ",
            disarm
        ]
    }
}

/// Whether the standby accepts every request that the primary accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    All,
    /// All except requests that are close to the primary's limit, or have long keys.
    AlmostAll,
    NotAll,
}

/// The size of a checkpoint plus the ledger record of a few hundred changes, excluding their keys.
const RECORD_BYTES: u64 = 64 << 10;

/// The minimum `--max-request-bytes` of a standby whose primary accepts requests of this size. The
/// same transaction also contains a checkpoint and a ledger record that repeats every key, and keys
/// may make up most of a request.
pub(super) fn required_request_bytes(primary_bytes: u64) -> u64 {
    primary_bytes.saturating_mul(2).saturating_add(RECORD_BYTES)
}

/// The limit to advise for a standby. Clusters that exchange their roles get equal limits, because
/// each cannot have twice the limit of the other. With ordered writes, equal limits are enough too.
pub(super) fn advised_request_bytes(primary_bytes: u64, is_equal_enough: bool) -> u64 {
    if is_equal_enough { primary_bytes } else { required_request_bytes(primary_bytes) }
}

/// True if ordered writes can propose every request of this size, with its metadata.
pub(super) fn fits_a_proposal(primary_bytes: u64) -> bool {
    required_request_bytes(primary_bytes) <= OVERSIZED_BYTES_MAX as u64
}

pub(super) fn fit(primary_bytes: u64, standby_bytes: u64) -> Fit {
    if standby_bytes >= required_request_bytes(primary_bytes) {
        Fit::All
    } else if standby_bytes >= primary_bytes {
        Fit::AlmostAll
    } else {
        Fit::NotAll
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_needs_a_larger_request_limit_than_the_primary() {
        const MB: u64 = 1 << 20;
        for (primary, standby, expected) in [
            (3 * MB / 2, 3 * MB / 2, Fit::AlmostAll),
            (10 * MB, 3 * MB / 2, Fit::NotAll),
            (10 * MB, 10 * MB, Fit::AlmostAll),
            (10 * MB, 20 * MB, Fit::AlmostAll),
            (10 * MB, 21 * MB, Fit::All),
            (100 * MB, 99 * MB, Fit::NotAll),
            (u64::MAX, MB, Fit::NotAll),
        ] {
            assert_eq!(fit(primary, standby), expected, "{primary} {standby}");
            assert_eq!(fit(primary, required_request_bytes(primary)), Fit::All, "{primary}");
        }
    }

    #[test]
    fn short_log_retention_suggests_the_flag_for_the_etcd_version() {
        let second = Duration::from_secs(1);
        let of = |version: &str, written| {
            log_retention(Version::parse(version).unwrap(), 5_000, written, second)
        };
        assert_eq!(of("3.6.14", 0).lasts, None);
        assert_eq!(of("3.6.14", 0).remedy, None);
        assert_eq!(of("3.6.14", 50).lasts, Some(Duration::from_secs(100)));
        assert_eq!(of("3.6.14", 50).remedy, None);
        let busy = of("3.6.14", 1_000);
        assert_eq!(busy.lasts, Some(Duration::from_secs(5)));
        for (version, words) in [
            ("3.7.1", " --snapshot-catchup-entries=600000"),
            ("3.5.14", "--experimental-snapshot-catchup-entries=600000"),
            ("3.5.13", "has no flag"),
            ("3.4.45", "has no flag"),
        ] {
            let remedy = of(version, 1_000).remedy.unwrap();
            assert!(remedy.contains(words), "{version}: {remedy}");
        }
    }

    #[test]
    fn alarm_remedy_distinguishes_freeze_corruption_and_no_space() {
        let full = AlarmType::Nospace;
        let damaged = AlarmType::Corrupt;
        for (is_frozen, kinds, words) in [
            (true, &[full, damaged][..], "do not clear these alarms"),
            (false, &[full, damaged], "replace it"),
            (false, &[full], "--quota-backend-bytes"),
        ] {
            let remedy = alarm_remedy(&ConnectionFlags::default(), is_frozen, kinds);
            assert!(remedy.contains(words), "{kinds:?}: {remedy}");
        }
    }

    #[test]
    fn a_failback_does_not_double_the_request_limit_again() {
        let second_site = advised_request_bytes(REQUEST_BYTES, false);
        let first_site = advised_request_bytes(second_site, true);
        assert_eq!(first_site, second_site);
    }

    #[test]
    fn ordered_writes_take_the_default_limit_but_not_any() {
        assert!(fits_a_proposal(REQUEST_BYTES));
        assert!(fits_a_proposal(4_161_536));
        assert!(!fits_a_proposal(4_161_537));
    }

    #[test]
    fn peer_url_with_a_path_or_query_is_malformed() {
        for good in ["http://a:1", "https://10.0.0.1:2390", "http://[::1]:2390"] {
            assert_eq!(malformed(good), None, "{good}");
        }
        for bad in ["http://a:1/x", "http://a:1?x"] {
            assert!(malformed(bad).is_some(), "{bad}");
        }
    }

    #[test]
    fn a_new_member_counts_for_the_quorum_that_admits_it() {
        assert_eq!([1, 2, 3, 4, 5].map(voters_needed_to_add), [1, 2, 3, 3, 4]);
    }

    #[test]
    fn newer_etcd_versions_add_a_member_while_a_voter_is_down() {
        for (version, needs) in [
            ("3.4.45", true),
            ("3.5.29", true),
            ("3.5.30", false),
            ("3.6.10", true),
            ("3.6.11", false),
            ("3.7.0", false),
        ] {
            let version = Version::parse(version).unwrap();
            assert_eq!(needs_all_voters(version), needs, "{version}");
        }
    }
}
