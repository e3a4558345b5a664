//! Chooses the etcd version under whose rules a replay applies the entries. IO.

use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_model::pipeline::resolve::Rules;

use super::input::ReplayFiles;

/// Returns the rules of `--primary-version`, or else of the version that the files indicate.
pub(super) fn rules(source: &ReplayFiles) -> Result<Rules, Fatal> {
    let version = match source.last_version() {
        Some(version) => version,
        None => guess_version(source.cluster_version()?.as_deref())?,
    };
    if version.is_beyond_known() {
        tracing::warn!(
            %version,
            "this etcd patch version is newer than etcd-syncer knows; using the rules of the \
             latest known patch of the same minor version"
        );
    }
    tracing::info!(%version, "evaluating entries by the rules of this etcd version");
    Rules::of(version).map_err(|error| Fatal::new(Cause::Usage, error))
}

/// Guesses the patch version: a cluster's own files record only the minor version.
fn guess_version(cluster: Option<&str>) -> Result<Version, Fatal> {
    let known = cluster.and_then(Version::parse).and_then(Version::last_known);
    let Some(version) = known else {
        return Err(fatal![
            Cause::Usage,
            format!(
                "cannot determine the primary's etcd version from its files (recorded cluster \
                 version: {})",
                cluster.unwrap_or("none")
            ),
            hint = "set --primary-version, for example to 3.5.33"
        ]
        .with_id("etcd-version-unknown"));
    };
    let major = version.major;
    let minor = version.minor;
    let message = message![
        "the primary ran etcd {major}.{minor}, but its files do not record the patch version: \
         assuming {version}",
        hint = "if the members ran another version, set --primary-version, because some patch \
                versions change the effect of an entry"
    ];
    tracing::warn!("{message}");
    Ok(version)
}
