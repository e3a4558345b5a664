//! Writes an archive or another output to a mount that is read-only, or refuses chmod.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Capture as _, Cluster, CommandOutput, PATIENCE, Source, Syncer, SyncerBuilder,
    Version, attach_within, binary, clusters, eventually, read_keys, tools,
};
use serde_json::Value;

/// Writes a program that runs the shell command `mount` in new namespaces, and then etcd-syncer.
/// The PID namespace ends a FUSE process together with the instance.
fn program_after(archive: &Archive, mount: &str) -> Result<String> {
    let program = archive.path("program");
    let script = format!(
        "#!/bin/sh\ncd \"$(dirname \"$0\")\" && exec unshare --mount-proc --pid --kill-child \
         sh -c '{mount} && exec \"$@\"' - '{}' \"$@\"",
        binary()
    );
    fs::create_dir_all(archive.path("store"))?;
    fs::write(&program, script)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    Ok(program.display().to_string())
}

fn instance(archive: &Archive, primary: &Cluster, program: &str) -> Result<SyncerBuilder> {
    let builder = archive.instance_of(Source::Watch, primary, None)?;
    Ok(builder.program(program.to_owned()))
}

async fn attach(archive: &Archive, primary: &Cluster, program: &str) -> Result<CommandOutput> {
    let mut attach = tokio::process::Command::new(program);
    attach
        .args(["attach", "--source=watch", "--dry-run"])
        .args(["--primary-endpoints", &primary.endpoints()])
        .args(archive.options());
    attach.capture().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_directory_gets_the_remedy_for_the_units_sandbox() -> Result<()> {
    tools::require(&["root"])?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let program = program_after(&archive, "mount --bind -o ro store store")?;
    let refused = attach(&archive, &primary, &program).await?;
    refused.assert_failure()?;
    assert_contains_all(&refused.printed(), &["ReadWritePaths"])?;

    let mut syncer = instance(&archive, &primary, &program)?.spawn()?;
    let has_remedy =
        |status: &Value| status["archive"]["problem"].to_string().contains("ReadWritePaths");
    syncer.wait_status("the remedy", PATIENCE, has_remedy).await?;

    let builder = instance(&archive, &primary, &program)?;
    let mut syncer = builder.data_dir(&archive.path("store/data")).spawn()?;
    syncer.wait_exit(PATIENCE).await?;
    assert_contains_all(&syncer.log()?, &["--data-dir", "ReadWritePaths"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_capture_or_dump_gets_the_same_remedy() -> Result<()> {
    tools::require(&["root"])?;
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let scratch = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let program = program_after(&archive, "mount --bind -o ro store store")?;
    primary.save(0, &archive.path("backup.db")).await?;
    let mut replay = tokio::process::Command::new(&program);
    replay.args(["replay", "--snapshot=backup.db", "--primary-cluster-id=1"]);
    replay.args(["--dump-state=store/state", "--standby-endpoints", &scratch.endpoints()]);
    let refused = replay.capture().await?;
    refused.assert_failure()?;
    assert_contains_all(&refused.printed(), &["--dump-state", "ReadWritePaths"])?;

    let builder = Syncer::builder(&primary, &standby)?.program(program);
    let builder = builder.args(["--capture=store/log"]);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    let has_remedy =
        async || assert_contains_all(&syncer.log()?, &["capture to", "ReadWritePaths"]);
    eventually("the log has the remedy", PATIENCE, has_remedy).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_share_without_chmod_stores_the_backup() -> Result<()> {
    tools::require(&["root", "bindfs"])?;
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let program = program_after(&archive, "bindfs --chmod-deny --perms=a+r store store")?;
    let accepted = attach(&archive, &primary, &program).await?;
    accepted.assert_success()?;
    assert_contains_all(&accepted.printed(), &["other users"])?;

    let mut syncer = instance(&archive, &primary, &program)?.spawn()?;
    syncer.wait_logged("base-stored").await?;
    let mut client = primary.client().await?;
    client.put("in-the-log", "value", None).await?;
    let state = read_keys(&client).await?;
    archive.wait_for(&primary).await?;
    ensure!(syncer.events("archive-modes-fixed")?.len() == 1);
    syncer.kill()?;
    archive.assert_restores(&mut primary, &state).await
}

/// An object gets its name by a rename, so the check must try one too.
#[tokio::test]
async fn attach_refuses_a_share_on_which_an_upload_would_fail() -> Result<()> {
    tools::require(&["root", "bindfs"])?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let program = program_after(&archive, "bindfs --rename-deny store store")?;
    let refused = attach(&archive, &primary, &program).await?;
    refused.assert_failure()?;
    assert_contains_all(&refused.printed(), &["cannot write to the archive"])
}
