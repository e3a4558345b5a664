//! Locates or installs the etcd binaries, and selects the etcd versions that a test runs on.

use crate::tools;
use std::collections::HashMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result, anyhow, bail};

/// A minor version of etcd that the tests cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Version {
    V3_4,
    V3_5,
    V3_6,
    V3_7,
}

/// The executables of one etcd version.
#[derive(Clone, Debug)]
pub struct Binaries {
    pub etcd: PathBuf,
    pub etcdctl: PathBuf,
    /// Exists from etcd 3.5 on.
    pub etcdutl: Option<PathBuf>,
    /// The full version that `etcd` reports, such as `3.6.14`.
    pub version: String,
}

fn all_versions_selected() -> bool {
    std::env::var("ETCD_SYNCER_TEST_RELEASES").is_ok_and(|which| which == "all")
}

/// Returns only the first case, unless `ETCD_SYNCER_TEST_RELEASES=all` is set.
pub fn cases<T>(all: &[T]) -> &[T] {
    if all_versions_selected() { all } else { &all[..1] }
}

/// Runs a test on the etcd versions in `some`. `ETCD_SYNCER_TEST_RELEASES=all` selects every
/// version instead, and `=3.6` selects only that version.
pub async fn on(some: &[Version], test: impl AsyncFn(Version) -> Result<()>) -> Result<()> {
    let selected = std::env::var("ETCD_SYNCER_TEST_RELEASES").unwrap_or_default();
    let mut one = Version::ALL.chunks(1).filter(|one| one[0].minor() == selected);
    let versions = one.next().unwrap_or(if all_versions_selected() { &Version::ALL } else { some });
    for version in versions {
        let result = Box::pin(test(*version)).await;
        result.with_context(|| format!("etcd {version}"))?;
    }
    Ok(())
}

impl Version {
    /// Oldest first.
    pub const ALL: [Version; 4] = [Self::V3_4, Self::V3_5, Self::V3_6, Self::V3_7];

    /// The version as text, such as `3.6`.
    pub fn minor(self) -> &'static str {
        match self {
            Self::V3_4 => "3.4",
            Self::V3_5 => "3.5",
            Self::V3_6 => "3.6",
            Self::V3_7 => "3.7",
        }
    }

    /// Returns the `wanted` version, such as `3.6`, or by default the newest version that is
    /// installed or can be installed.
    pub async fn choose(wanted: Option<&str>) -> Result<(Self, Binaries)> {
        let wanted = wanted.map(str::to_owned);
        let find = move || {
            let mut last = anyhow!("use 3.4, 3.5, 3.6 or 3.7").context("no such version of etcd");
            for version in Self::ALL.into_iter().rev() {
                if wanted.as_ref().is_some_and(|name| name != version.minor()) {
                    continue;
                }
                match version.binaries() {
                    Ok(binaries) => return Ok((version, binaries)),
                    Err(error) => last = error,
                }
            }
            Err(last)
        };
        tokio::task::spawn_blocking(find).await.context("looking for the etcd binaries panicked")?
    }

    /// True if this is 3.4, and the machine has a patch version before `patch`. Later patches have
    /// backports from 3.5, and a machine may have any of them.
    pub fn is_3_4_before(self, patch: u32) -> Result<bool> {
        match self.binaries()?.version.strip_prefix("3.4.") {
            Some(installed) => Ok(installed.parse::<u32>()? < patch),
            None => Ok(false),
        }
    }

    /// See [`Binaries::of`].
    pub fn binaries(self) -> Result<Binaries> {
        Binaries::of(self.minor())
    }
}

impl Binaries {
    /// Copies this etcd into `directory` and edits the copy to report patch version 99 (or 9, if
    /// the original has one digit).
    pub fn with_unknown_patch_version(self, directory: &std::path::Path) -> Result<Self> {
        let (minor, patch) = self.version.rsplit_once('.').context("no patch version")?;
        let unknown = format!("{minor}.{}", "9".repeat(patch.len()));
        let edit = format!("s/{}/{unknown}/g", self.version.replace('.', "[.]"));
        self.relabelled(directory, &edit, unknown)
    }

    /// A copy of etcd 3.5 that calls itself 3.9. Its table of capabilities has the name 3.5.0.
    pub fn with_unknown_minor_version(self, directory: &std::path::Path) -> Result<Self> {
        let patch = self.version.strip_prefix("3.5.").context("not etcd 3.5")?;
        let edit = format!("s/3[.]5[.]{patch}/3.9.{patch}/g; s/3[.]5[.]0/3.9.0/g");
        let unknown = format!("3.9.{patch}");
        self.relabelled(directory, &edit, unknown)
    }

    fn relabelled(
        mut self,
        directory: &std::path::Path,
        edit: &str,
        unknown: String,
    ) -> Result<Self> {
        let copy = directory.join("etcd");
        // A separate process writes the copy. If this process did, a concurrently forked child
        // could inherit the open file, and executing the copy would fail with ETXTBSY.
        let script = r#"LC_ALL=C sed "$1" "$2" >"$3" && chmod +x "$3""#;
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh", edit]);
        if !command.args([&self.etcd, &copy]).status()?.success() {
            bail!("cannot copy {}", self.etcd.display());
        }
        (self.etcd, self.version) = (copy, unknown);
        Ok(self)
    }

    /// Returns the executables of a version such as `3.6` or `3.6.14`, installing them if
    /// necessary. The first call may block for a minute or two; the result is cached for the
    /// process.
    ///
    /// # Errors
    /// If `tests/tools/etcd/install.sh` fails. The error includes its stderr.
    pub fn of(version: &str) -> Result<Self> {
        type Installed = HashMap<String, Result<Binaries, String>>;
        static INSTALLED: Mutex<Option<Installed>> = Mutex::new(None);
        let mut installed =
            INSTALLED.lock().map_err(|_| anyhow!("looking for etcd {version} panicked before"))?;
        installed
            .get_or_insert_default()
            .entry(version.to_owned())
            .or_insert_with(|| install(version).map_err(|error| format!("{error:#}")))
            .clone()
            .map_err(|error| anyhow!(error))
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.minor())
    }
}

fn install(version: &str) -> Result<Binaries> {
    let script = "tests/tools/etcd/install.sh";
    let line = tools::run_script(script, &[version])?;
    let (full, directory) =
        line.split_once(' ').with_context(|| format!("{script} {version} printed {line:?}"))?;
    let directory = PathBuf::from(directory);
    Ok(Binaries {
        etcd: directory.join("etcd"),
        etcdctl: directory.join("etcdctl"),
        etcdutl: (!version.starts_with("3.4")).then(|| directory.join("etcdutl")),
        version: full.to_owned(),
    })
}
