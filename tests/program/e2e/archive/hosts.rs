//! Runs an archiving instance on a small disk, and after commands of another user.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    Archive, CaptureBlocking as _, Cluster, PATIENCE, Version, binary, eventually, flush_archive,
    free_port,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_archived_although_no_base_fits_into_the_data_directory() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let data_dir = archive.path("data");
    std::fs::create_dir(&data_dir)?;
    let on_small_disk = archive.path("on-small-disk");
    let mount = format!("mount -t tmpfs -o size=8m tmpfs {}", data_dir.display());
    let script =
        format!("#!/bin/sh\nexec unshare -rm sh -c '{mount} && exec \"$@\"' - {} \"$@\"", binary());
    std::fs::write(&on_small_disk, script)?;
    std::fs::set_permissions(&on_small_disk, std::fs::Permissions::from_mode(0o755))?;
    let builder = archive.instance(&primary, None)?.data_dir(&data_dir);
    let builder = builder.program(on_small_disk.display().to_string());
    primary.add_learner(&builder.peer_url()).await?;
    let syncer = builder.args(["--archive-retention=10s"]).spawn()?;
    syncer.wait_logged("base-stored").await?;

    let mut client = primary.client().await?;
    let mut write_and_restore = async |bytes| {
        let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(bytes).collect();
        let written = client.put("key", value, None).await?;
        let revision = written.header().map(|header| header.revision());
        eventually("the write is restored", PATIENCE, async || {
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            let restored = archive.json(&["restore", "--force", "restored.db"]).await?;
            ensure!(restored["revision"].as_i64() == revision, "{restored}");
            Ok(())
        })
        .await
    };
    for _ in 0..5 {
        write_and_restore(800_000).await?;
    }
    let logged = syncer.wait_logged("archive-scratch-unusable").await?;
    ensure!(logged.contains("not enough free space"), "{logged}");
    write_and_restore(10).await
}

/// Only root can act for another user. For other users, the owner is the same anyway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_files_belong_to_the_owner_of_the_data_directory() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let user = rustix::process::geteuid();
    let service = if user.is_root() { 65534 } else { user.as_raw() };
    let directories = [archive.path("data"), archive.path("store")];
    for directory in &directories {
        std::fs::create_dir(directory)?;
        std::os::unix::fs::chown(directory, Some(service), None)?;
    }
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let own_url = format!("--advertise-peer-url=http://127.0.0.1:{}", free_port()?);
    let attach = [
        "attach",
        "--dry-run",
        "--json",
        "--data-dir=data",
        "--primary-user=syncer",
        "--primary-password-file=password",
        &endpoints,
        &own_url,
    ];
    let password = archive.path("password");
    std::fs::write(&password, "unused")?;
    std::fs::set_permissions(&password, std::fs::Permissions::from_mode(0o600))?;
    let store = archive.path("store");
    std::fs::set_permissions(archive.path("."), std::fs::Permissions::from_mode(0o755))?;
    std::fs::set_permissions(&store, std::fs::Permissions::from_mode(0o755))?;
    for owner in [user.as_raw(), service] {
        std::os::unix::fs::chown(&store, Some(owner), None)?;
        std::os::unix::fs::chown(&password, Some(owner), None)?;
        let checks = archive.text(&attach).await?;
        for name in ["store", "password"] {
            let is_denied = checks.contains(&format!("/{name} keep user {service}"));
            ensure!(is_denied == (owner != service), "{checks}");
        }
    }
    ensure!(std::fs::read_dir(archive.path("store"))?.next().is_none());

    let builder = archive.instance(&primary, None)?.data_dir(&archive.path("data"));
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    let mut find = std::process::Command::new("find");
    let found =
        find.args(directories).args(["!", "-uid", &service.to_string()]).capture_blocking()?;
    ensure!(found.is_success() && found.stdout.is_empty(), "{found:?}");
    Ok(())
}
