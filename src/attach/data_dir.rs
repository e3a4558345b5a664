//! The data directory check of `attach`: verifies that `--data-dir` is writable and has room for a
//! snapshot of the primary, and that its owner can read the certificates and passwords.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use etcd_syncer_config::Config;
use etcd_syncer_net::service_files::ServiceUser;
use etcd_syncer_net::tls::Tls;

use super::checklist::Checklist;
use super::primary::size;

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
            let found = format!("--data-dir {shown}: {} is not a directory", existing.display());
            return report.error("data directory", found, None);
        }
        existing = match existing.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
    }
    if let Err(error) = tempfile::tempfile_in(existing) {
        let found = format!("--data-dir {shown}: cannot write to {}: {error}", existing.display());
        let remedy = "make the directory writable for the user that runs etcd-syncer, or specify \
                      another directory";
        return report.error("data directory", found, Some(remedy.into()));
    }
    if let Err(error) = check_owner_access(config, report) {
        let found = format!("cannot check the service's access to its files: {error}");
        report.warning("files", found, None);
    }
    if is_in_use(directory) {
        report.ok("data directory", format!("{shown} is in use by a running instance"));
    }
    let Some(used_bytes) = used_bytes else {
        return;
    };
    if used_bytes > config.process.snapshot_bytes_max {
        let found = format!(
            "the primary's database is {}, but --snapshot-bytes-max is {}",
            size(used_bytes),
            size(config.process.snapshot_bytes_max)
        );
        return report.error("data directory", found, Some("raise --snapshot-bytes-max".into()));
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

/// Only warns, because the service may run as root too, or have access through an ACL or a group.
fn check_owner_access(config: &Config, report: &mut Checklist<'_>) -> io::Result<()> {
    let Some(user) = ServiceUser::of(&config.data_dir)? else {
        return Ok(());
    };
    let mut denying = BTreeSet::new();
    // A password may come from a pipe.
    for file in credential_files(config).filter(|file| file.is_file()) {
        denying.extend(user.reading_denied_by(file)?);
    }
    for path in denying {
        let found = format!(
            "the permissions of {} keep user {}, who owns --data-dir, from reading it",
            path.display(),
            user.uid
        );
        let remedy = "make it readable for the user that runs etcd-syncer";
        report.warning("files", found, Some(remedy.into()));
    }
    Ok(())
}

fn credential_files(config: &Config) -> impl Iterator<Item = &PathBuf> {
    let clusters = config.primary.iter().chain(&config.standby);
    let of_clients = clusters.clone().flat_map(|cluster| {
        let flags = &cluster.connection_flags;
        flags.files.iter().map(|(_, path)| path).chain(&flags.password_file)
    });
    let other_links = clusters
        .filter_map(|cluster| cluster.peer_port.as_ref()?.tls())
        .chain(config.source.learner().and_then(|peers| peers.tls.as_ref()))
        .chain(&config.status_tls);
    let archive = config.archive.as_ref();
    let of_archive = archive.and_then(|archive| Some(&archive.store.key_file()?.path));
    of_clients.chain(other_links.flat_map(Tls::files)).chain(of_archive)
}

pub(super) fn is_in_use(directory: &Path) -> bool {
    let lock = File::open(directory.join("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
}
