//! Refuses to save a database in a directory that is known not to last.

use std::fs::{File, read_to_string};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};

/// Fails if `directory` is in an `emptyDir`, which Kubernetes deletes with the pod.
pub fn check_durable(directory: &Path) -> Result<(), Fatal> {
    if !mount_root(directory).is_some_and(|root| root.contains("/kubernetes.io~empty-dir/")) {
        return Ok(());
    }
    let directory = directory.display();
    Err(fatal![
        Cause::Failed,
        "what may be the only copy of some writes would be saved in an emptyDir \
         (--dir {directory}), and be lost with the pod",
        hint = "set --dir to a persistent volume, or run the command on a host"
    ]
    .with_id("directory-not-durable"))
}

/// The path, within its file system, of the mount that contains `directory`.
fn mount_root(directory: &Path) -> Option<String> {
    let directory = File::open(directory).ok()?;
    let info = read_to_string(format!("/proc/self/fdinfo/{}", directory.as_raw_fd())).ok()?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    let mounts = read_to_string("/proc/self/mountinfo").ok()?;
    let mount = mounts.lines().find(|line| line.split(' ').next() == Some(id))?;
    mount.split(' ').nth(3).map(str::to_owned)
}
