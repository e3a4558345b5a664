//! The data directory check of `attach`: verifies that `--data-dir` is writable and has room for a
//! snapshot of the primary.

use std::fs::File;
use std::path::Path;

use super::checklist::Checklist;
use super::primary::size;
use crate::config::Config;

/// The space that must remain free after a snapshot is stored.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// `used_bytes` is the used size of the primary's database, if known.
pub(super) fn check(config: &Config, used_bytes: Option<u64>, report: &mut Checklist<'_>) {
    let directory = &config.data_dir;
    let shown = directory.display();
    // Do not create the directory: `run` may run as a different user than this command.
    let mut existing = directory.as_path();
    while !existing.is_dir() {
        if existing.exists() {
            let found = format!(
                "--data-dir {shown}: {} is not a directory",
                existing.display()
            );
            return report.error("data directory", found, None);
        }
        existing = match existing.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
    }
    if let Err(error) = tempfile::tempfile_in(existing) {
        let found = format!(
            "--data-dir {shown}: cannot write to {}: {error}",
            existing.display()
        );
        let remedy = "make the directory writable for the user that runs etcd-syncer, or specify \
                      another directory";
        return report.error("data directory", found, Some(remedy.into()));
    }
    if is_in_use(directory) {
        report.ok(
            "data directory",
            format!("{shown} is in use by a running instance"),
        );
    }
    let Some(used_bytes) = used_bytes else {
        return;
    };
    if used_bytes > config.snapshot_bytes_max {
        let found = format!(
            "the primary's database is {}, but --snapshot-bytes-max is {}",
            size(used_bytes),
            size(config.snapshot_bytes_max)
        );
        return report.error(
            "data directory",
            found,
            Some("raise --snapshot-bytes-max".into()),
        );
    }
    let free = match rustix::fs::statvfs(existing) {
        Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
        Err(error) => {
            let found = format!("--data-dir {shown}: cannot determine the free space: {error}");
            return report.warning("data directory", found, None);
        }
    };
    let found = format!(
        "{shown} has {} free, and a snapshot of the primary needs {}",
        size(free),
        size(used_bytes)
    );
    if free < used_bytes.saturating_add(FREE_BYTES_MIN) {
        let remedy = format!(
            "free {} more, or specify another --data-dir",
            size(used_bytes + FREE_BYTES_MIN - free)
        );
        return report.error("data directory", found, Some(remedy.into()));
    }
    report.ok("data directory", found);
}

pub(super) fn is_in_use(directory: &Path) -> bool {
    let lock = File::open(directory.join("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
}
