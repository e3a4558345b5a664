//! The differences between etcd versions in how a committed entry is applied. Many were introduced
//! in patch versions. To support a new etcd version, update `LAST_KNOWN` and `Rules::table`.

use etcd_syncer_base::etcd::version::{LAST_KNOWN, Version};
use etcd_syncer_base::text::{Message, ToMessage, message};

/// All versions whose rules are known, in ascending order.
pub(in crate::pipeline) fn known_versions() -> impl Iterator<Item = Version> {
    LAST_KNOWN.iter().flat_map(|last| {
        let patches = 0..=last.patch;
        patches.map(|patch| Version::new(last.major, last.minor, patch))
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum UnknownVersion {
    /// Older or newer than the supported minor versions.
    Unsupported(Version),
    PreRelease(Version),
}

impl ToMessage for UnknownVersion {
    fn to_message(&self) -> Message {
        match self {
            Self::Unsupported(version) => message![
                "etcd {version} is not supported, only 3.4 to 3.7 are",
                hint = "use a version of etcd-syncer that supports it"
            ],
            Self::PreRelease(version) => message![
                "a member runs a pre-release of etcd {version}, which is not supported",
                hint = "run a stable version on that member"
            ],
        }
    }
}

/// The apply behaviour of one etcd version, limited to the points on which versions differ.
/// `Rules::table` lists the versions for each flag.
///
/// # Source
/// The version tags of the etcd repository: `apply_auth.go`, `auth/store.go`, `quota.go`,
/// `key_index.go`, `pkg/adt/interval_tree.go`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is one independent switch between releases")]
pub struct Rules {
    /// Permissions are checked for the requests and compares of nested Txns. Otherwise those are
    /// not checked at all.
    pub nested_ops_checked: bool,
    /// A put inside a Txn needs the same permissions as a plain put: write access to the other keys
    /// of its lease, and read access for `prev_kv`. Otherwise it only needs write access to its
    /// key.
    pub txn_puts_checked_fully: bool,
    /// A user with the root role skips the check of a lease's keys, and with it the check of the
    /// auth revision.
    pub admin_skips_lease_keys: bool,
    /// Granting a permission with an empty key or an inverted range is rejected. Otherwise it is
    /// stored.
    pub permission_ranges_validated: bool,
    /// A RoleGrantPermission without a permission is rejected. Otherwise it crashes the members.
    pub missing_permission_refused: bool,
    /// Members that did not propose a Txn drop its top-level Ranges before any check
    /// (`removeNeedlessRangeReqs`).
    pub others_drop_ranges: bool,
    /// Raising an alarm adds its apply layer to the others. Otherwise it replaces all layers,
    /// including auth and other alarms, until the member restarts.
    pub alarms_keep_layers: bool,
    /// Permissions are still checked after an alarm is raised.
    pub alarms_keep_auth: bool,
    /// The NOSPACE alarm also rejects puts in nested Txns.
    pub nested_puts_cost: bool,
    /// Raising an alarm of type NONE has no effect. Otherwise the alarm is stored.
    pub alarm_none_ignored: bool,
    /// Raising an alarm of an undefined type crashes the members.
    pub unknown_alarm_crashes: bool,
    /// The proposing member hashes passwords. Otherwise the log contains them in plaintext.
    pub passwords_come_hashed: bool,
    /// A user added without options gets the requested password. Otherwise it gets none.
    pub optionless_user_gets_password: bool,
    /// Changing the password of a user that was stored without options (by 3.3) crashes the
    /// members.
    pub optionless_change_crashes: bool,
    /// Compacting at a revision that deleted and re-put a key loses that key (etcd issue 22376).
    pub compaction_loses_reputs: bool,
    /// A nested Range with an undefined sort target crashes the members.
    pub undefined_sort_crashes: bool,
    /// Members may read a stale record of the requesting user; see `StaleUserTracker`. Of the 3.4
    /// versions, only 3.4.23 is known to be unaffected.
    pub stale_users_visible: bool,
    /// In a user's permission tree, intervals with the same start are ordered by their ends.
    pub permission_ties_by_end: bool,
    /// Request fields that etcd-syncer does not know have no effect.
    pub unknown_fields_ignored: bool,
}

impl Rules {
    pub fn of(version: Version) -> Result<Self, UnknownVersion> {
        if version.major != 3 || !(4..=7).contains(&version.minor) {
            return Err(UnknownVersion::Unsupported(version));
        }
        if version.is_prerelease() {
            return Err(UnknownVersion::PreRelease(version));
        }
        Ok(Self::table(version))
    }

    /// The rules of the newest known version, for a state to which no further entries are applied.
    pub fn newest() -> Self {
        Self::table(LAST_KNOWN[LAST_KNOWN.len() - 1])
    }

    fn table(version: Version) -> Self {
        // Each argument is the first patch of that minor version with the behaviour, or `None` if
        // no patch has it.
        let since = |in_3_4, in_3_5, in_3_6, in_3_7| {
            let first: Option<u32> = match version.minor {
                4 => in_3_4,
                5 => in_3_5,
                6 => in_3_6,
                _ => in_3_7,
            };
            first.is_some_and(|first| first <= version.patch)
        };
        let all = Some(0);
        Self {
            nested_ops_checked: since(Some(42), Some(28), Some(9), all),
            txn_puts_checked_fully: since(Some(44), Some(30), Some(11), all),
            admin_skips_lease_keys: since(Some(27), Some(10), all, all),
            permission_ranges_validated: since(Some(25), Some(8), all, all),
            missing_permission_refused: since(Some(25), all, all, all),
            others_drop_ranges: since(all, all, all, None),
            alarms_keep_layers: since(None, None, all, all),
            alarms_keep_auth: since(None, Some(36), all, all),
            nested_puts_cost: since(None, Some(33), Some(14), Some(1)),
            alarm_none_ignored: since(None, all, all, all),
            unknown_alarm_crashes: since(None, all, None, None),
            passwords_come_hashed: since(None, all, all, all),
            optionless_user_gets_password: since(Some(4), all, all, all),
            optionless_change_crashes: version.minor == 5 && version.patch < 8,
            compaction_loses_reputs: since(Some(34), Some(16), all, all),
            undefined_sort_crashes: since(all, all, all, None),
            stale_users_visible: since(Some(24), Some(3), None, None),
            permission_ties_by_end: since(None, None, None, all),
            unknown_fields_ignored: !version.is_beyond_known(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each flag that is set.
    fn letters(version: Version) -> String {
        let r = Rules::of(version).expect("is known");
        [
            ('a', r.nested_ops_checked),
            ('b', r.txn_puts_checked_fully),
            ('c', r.admin_skips_lease_keys),
            ('d', r.permission_ranges_validated),
            ('e', r.missing_permission_refused),
            ('f', r.others_drop_ranges),
            ('g', r.alarms_keep_layers),
            ('h', r.nested_puts_cost),
            ('i', r.alarm_none_ignored),
            ('j', r.unknown_alarm_crashes),
            ('k', r.passwords_come_hashed),
            ('l', r.optionless_user_gets_password),
            ('m', r.optionless_change_crashes),
            ('n', r.compaction_loses_reputs),
            ('o', r.undefined_sort_crashes),
            ('p', r.permission_ties_by_end),
            ('q', r.stale_users_visible),
            ('r', r.alarms_keep_auth),
        ]
        .into_iter()
        .filter_map(|(letter, is_on)| is_on.then_some(letter))
        .collect()
    }

    #[test]
    fn rules_change_at_the_expected_patch_versions() {
        let rows = [
            ("3.4.0", "fo"),
            ("3.4.3", "fo"),
            ("3.4.4", "flo"),
            ("3.4.23", "flo"),
            ("3.4.25", "defl o q"),
            ("3.4.27", "cdefl o q"),
            ("3.4.33", "cdefl o q"),
            ("3.4.34", "cdefl no q"),
            ("3.4.42", "acdefl no q"),
            ("3.4.43", "acdefl no q"),
            ("3.4.44", "abcdefl no q"),
            ("3.4.45", "abcdefl no q"),
            ("3.5.0", "ef ijkl m o"),
            ("3.5.1", "ef ijkl m o"),
            ("3.5.2", "ef ijkl m o"),
            ("3.5.3", "ef ijkl m o q"),
            ("3.5.7", "ef ijkl m o q"),
            ("3.5.8", "def ijkl o q"),
            ("3.5.10", "cdef ijkl o q"),
            ("3.5.16", "cdef ijkl no q"),
            ("3.5.28", "acdef ijkl no q"),
            ("3.5.30", "abcdef ijkl no q"),
            ("3.5.32", "abcdef ijkl no q"),
            ("3.5.33", "abcdef hijkl no q"),
            ("3.5.35", "abcdef hijkl no q"),
            ("3.5.36", "abcdef hijkl no qr"),
            ("3.5.37", "abcdef hijkl no qr"),
            ("3.6.0", "cdefg i kl no r"),
            ("3.6.8", "cdefg i kl no r"),
            ("3.6.9", "acdefg i kl no r"),
            ("3.6.10", "acdefg i kl no r"),
            ("3.6.11", "abcdefg i kl no r"),
            ("3.6.13", "abcdefg i kl no r"),
            ("3.6.14", "abcdefgh i kl no r"),
            ("3.6.17", "abcdefgh i kl no r"),
            ("3.6.18", "abcdefgh i kl no r"),
            ("3.7.0", "abcde g i kl n p r"),
            ("3.7.1", "abcde gh i kl n p r"),
            ("3.7.4", "abcde gh i kl n p r"),
            ("3.7.5", "abcde gh i kl n p r"),
        ];
        for (version, expected) in rows {
            let version = Version::parse(version).expect("is a version");
            assert_eq!(letters(version), expected.replace(' ', ""), "{version}");
        }
    }

    /// `decide` usually evaluates only one patch per minor version, so `is_about_patches` must
    /// cover every rule in which patches differ.
    #[test]
    fn patch_versions_differ_only_in_auth_alarms_and_compaction() {
        const OF_PATCHES: &str = "abcdehlmnqr";
        let of_line = |version| letters(version).replace(|letter| OF_PATCHES.contains(letter), "");
        for version in known_versions() {
            let first = Version::new(version.major, version.minor, 0);
            assert_eq!(of_line(version), of_line(first), "{version}");
        }
    }

    #[test]
    fn unsupported_versions_are_rejected() {
        for (major, minor, patch) in [(3, 3, 27), (3, 8, 0), (2, 5, 0), (4, 4, 0)] {
            let version = Version::new(major, minor, patch);
            let unknown = UnknownVersion::Unsupported(version);
            assert_eq!(Rules::of(version), Err(unknown));
        }
        let preview = Version::parse("3.7.0-rc.1").expect("is a version");
        let refused = Rules::of(preview).expect_err("is refused");
        assert_eq!(refused, UnknownVersion::PreRelease(preview));
        assert_eq!(
            refused.to_string(),
            "a member runs a pre-release of etcd 3.7.0, which is not supported; hint: run a \
             stable version on that member"
        );
    }

    #[test]
    fn newer_patch_versions_are_detected() {
        assert!(!Version::new(3, 5, 37).is_beyond_known());
        assert!(Version::new(3, 5, 38).is_beyond_known());
        assert!(!Version::new(3, 6, 0).is_beyond_known());
    }
}
