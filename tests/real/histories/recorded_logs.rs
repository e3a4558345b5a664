//! Resolves every recorded log in `fixtures/entries`, without running etcd.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::histories::fixture::Fixture;

pub(crate) fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/entries")
}

/// A file name starts with the etcd version. If `-unlike-` and another version follow, that
/// version's rules must give a different result, which tests a difference between two patches.
#[test]
fn every_recorded_log_is_resolved_as_etcd_applied_it() -> Result<()> {
    let mut count = 0;
    let mut wrong = Vec::new();
    for file in std::fs::read_dir(fixtures_dir())? {
        let path = file?.path();
        if path.extension().is_none_or(|ending| ending != "txt") {
            continue;
        }
        let name = path.file_stem().and_then(|name| name.to_str()).context("a name")?;
        let full_version = name.split('-').next().unwrap_or(name);
        let fixture = Fixture::read(&path).with_context(|| name.to_owned())?;
        ensure!(!fixture.log.is_empty(), "{name} has no entries");
        if let Some((_, other)) = name.split_once("-unlike-") {
            let found = fixture.clone().check(other)?;
            ensure!(!found.is_empty(), "{name} has the same result under the other version");
        }
        let found = fixture.check(full_version).with_context(|| name.to_owned())?;
        wrong.extend(found.into_iter().map(|line| format!("{name}: {line}")));
        count += 1;
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    ensure!(count >= 4, "only {count} logs in {}", fixtures_dir().display());
    Ok(())
}
