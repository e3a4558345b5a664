//! Parses, compares and formats etcd version numbers. Pure.

use std::fmt;

/// An etcd version. Displayed as `major.minor.patch`, which is always a valid semantic version: a
/// member crashes if the learner's response to a raft stream request has any other version string.
///
/// # Source
/// etcd 3.7.1 `server/etcdserver/api/rafthttp/util.go` serverVersion (uncaught panic).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    pub major: u32,
    /// Versions with the same `major.minor` use the same peer protocol.
    pub minor: u32,
    /// Patch versions can differ in how they apply an entry.
    pub patch: u32,
    /// False for a pre-release, which sorts before the final version. A pre-release uses the final
    /// version's protocol, but its rules for applying entries are unknown.
    is_final: bool,
}

impl Version {
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch, is_final: true }
    }

    /// Parses `3.5.33`, or a pre-release such as `3.7.0-rc.1`. Ignores a `+build` suffix.
    pub fn parse(text: &str) -> Option<Self> {
        let release = text.split_once('+').map_or(text, |(release, _)| release);
        let (core, is_final) = match release.split_once('-') {
            Some((core, _)) => (core, false),
            None => (release, true),
        };
        let mut numbers = core.split('.').map(|part| {
            let is_plain = !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
            part.parse().ok().filter(|_| is_plain)
        });
        let version =
            Self { is_final, ..Self::new(numbers.next()??, numbers.next()??, numbers.next()??) };
        numbers.next().is_none().then_some(version)
    }

    pub fn is_prerelease(self) -> bool {
        !self.is_final
    }

    /// True if a watch's progress response is sent after all earlier events. Older versions may
    /// send it ahead of them.
    pub fn sends_progress_after_events(self) -> bool {
        self >= Self::new(3, 5, 8) || (self.major_minor() == (3, 4) && self.patch >= 25)
    }

    /// Major and minor, which decide compatibility.
    pub fn major_minor(self) -> (u32, u32) {
        (self.major, self.minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The latest patch of each minor version whose rules the resolver knows.
pub const LAST_KNOWN: [Version; 4] =
    [Version::new(3, 4, 45), Version::new(3, 5, 37), Version::new(3, 6, 18), Version::new(3, 7, 5)];

impl Version {
    /// The latest patch of this minor version whose rules are known; `None` for a pre-release.
    pub fn last_known(self) -> Option<Self> {
        let mut known = LAST_KNOWN.into_iter();
        let known = known.find(|known| known.major_minor() == self.major_minor());
        known.filter(|_| !self.is_prerelease())
    }

    /// True for a patch version that is newer than the known rules. It is assumed to apply entries
    /// like the latest known patch of its minor version.
    pub fn is_beyond_known(self) -> bool {
        LAST_KNOWN.iter().any(|known| known.minor == self.minor && *known < self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_three_plain_numbers_are_a_version() {
        assert_eq!(Version::parse("3.5.33"), Some(Version::new(3, 5, 33)));
        assert_eq!(Version::parse("3.6.4+vendor-1"), Some(Version::new(3, 6, 4)));
        for bad in [
            "",
            "3",
            "3.5",
            "3.5.",
            "v3.4.0",
            "3.4.0.1",
            "3..0",
            "3.4.+1",
            "a.b.c",
            "-rc.1",
            "3.4.4294967296",
        ] {
            assert_eq!(Version::parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn prereleases_sort_before_the_final_version() {
        for text in ["3.7.0-rc.1", "3.7.0-rc.1+g1", "3.7.0-alpha.0"] {
            let preview = Version::parse(text).expect("is a version");
            assert!(preview.is_prerelease());
            assert!(preview < Version::new(3, 7, 0) && preview > Version::new(3, 6, 99));
            assert_eq!(preview.major_minor(), (3, 7));
            // Every member must be able to parse the version that the learner announces.
            assert_eq!(preview.to_string(), "3.7.0");
        }
        assert!(!Version::new(3, 7, 0).is_prerelease());
    }

    proptest! {
        #[test]
        fn display_and_parse_round_trip(major: u32, minor: u32, patch: u32) {
            let version = Version::new(major, minor, patch);
            prop_assert_eq!(Version::parse(&version.to_string()), Some(version));
        }

        #[test]
        fn parsing_arbitrary_text_does_not_panic(text in ".*") {
            if let Some(version) = Version::parse(&text) {
                prop_assert!(Version::parse(&version.to_string()).is_some());
            }
        }
    }
}
