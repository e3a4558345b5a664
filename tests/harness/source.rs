//! Selects the source that etcd-syncer uses in a test: the raft log or a watch.

use anyhow::Result;

use super::cluster::Cluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Raft,
    Watch,
}

impl Source {
    /// The default for tests: the raft log, unless `ETCD_SYNCER_TEST_SOURCE=watch` is set.
    pub fn chosen() -> Self {
        match std::env::var("ETCD_SYNCER_TEST_SOURCE").as_deref() {
            Ok("watch") => Self::Watch,
            _ => Self::Raft,
        }
    }

    /// The arguments with which `seed` prepares a standby for this source.
    pub fn seed_args(self) -> &'static [&'static str] {
        match self {
            Self::Raft => &[],
            Self::Watch => &["--source=watch"],
        }
    }
}

/// The options for watching `primary`. They are environment variables, so that a test's flags
/// override them.
pub(super) fn watch_variables(primary: &Cluster) -> Result<Vec<(String, String)>> {
    let mut options = vec![
        "--source=watch".to_owned(),
        "--watch-poll-every=1s".to_owned(),
        format!("--primary-endpoints={}", primary.endpoints()),
    ];
    if let Some(security) = primary.security() {
        options.extend(security.primary_args()?);
        options.extend(security.password().map(|word| format!("--primary-password={word}")));
    }
    let options = options.iter().filter_map(|option| option.strip_prefix("--")?.split_once('='));
    let variable = |name: &str| format!("ETCD_SYNCER_{}", name.replace('-', "_").to_uppercase());
    Ok(options.map(|(name, value)| (variable(name), value.to_owned())).collect())
}
