//! The table of how the status of each kind of source is derived and shown. It is keyed by name,
//! because a page may come from a release that has other sources. Pure.

/// The source of an instance, until the daemon sets the configured one.
pub(crate) const DEFAULT_SOURCE: &str = "raft";

#[derive(Clone, Copy, Debug)]
pub struct StatusTraits {
    /// The page describes a learner, and health is derived from its log. Otherwise health is
    /// derived from the [`crate::SourceView`].
    pub has_learner: bool,
    /// The primary has revisions and leases to report.
    pub has_revisions: bool,
}

impl StatusTraits {
    pub(crate) fn of(source: &str) -> Self {
        match source {
            "raft" => Self { has_learner: true, has_revisions: true },
            "zookeeper" => Self { has_learner: false, has_revisions: false },
            // A watch, or a source of another release.
            _ => Self { has_learner: false, has_revisions: true },
        }
    }
}
