//! The archive survives a damaged member and the rules of a bucket, keeps no login token, and leads
//! the operator to a restore.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::manual::page;
use etcd_syncer_harness::program::{self, assert_contains_all};
use etcd_syncer_harness::{
    Archive, Capture as _, Cluster, Login, PATIENCE, Quirks, S3, S3Front, STREAM, Version,
    eventually, flush_archive, free_port, tools,
};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_base_of_a_damaged_member_is_not_restored() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    primary.client().await?.put("account", "balance=1", None).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &["--archive-retention=20s"]).await?;
    primary.stop(0).await?;
    let mut database = std::fs::read(primary.database(0)?)?;
    while let Some(place) = database.windows(9).position(|bytes| bytes == b"balance=1") {
        database[place + 8] = b'0';
    }
    std::fs::write(primary.database(0)?, database)?;
    primary.restart(0).await?;
    let mut client = primary.client().await?;
    eventually("the next base is compared", PATIENCE, async || {
        client.put("clock", "", None).await?;
        ensure!(syncer.has_logged("archive-base-differs")?);
        Ok(())
    })
    .await?;
    let is_reported = |status: &Value| status["archive"]["problem"].to_string().contains("differs");
    syncer.wait_status("the difference is reported", PATIENCE, is_reported).await?;

    let restored = archive.run(&["restore", "restored.db"]).await?;
    assert_contains_all(&restored.stderr, &["WARNING", "follows the log"])?;
    let file = std::fs::read(archive.path("restored.db"))?;
    ensure!(file.windows(9).any(|bytes| bytes == b"balance=1"));
    let verified = archive.run(&["archive", "--verify"]).await?;
    verified.assert_code(1)?;
    assert_contains_all(&verified.stdout, &["in key \"account\""])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_bucket_is_accepted_and_an_upload_can_be_repeated() -> Result<()> {
    let s3 = S3::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let quirks = Quirks { is_locked: true, loses_response: true, ..Quirks::default() };
    let front = S3Front::start(&s3, quirks).await?;
    let archive = Archive::at(s3.url_via(&front.endpoint()))?.encrypted_on_request()?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let own_url = format!("--advertise-peer-url=http://127.0.0.1:{}", free_port()?);
    for (retention, is_warned) in
        [("--archive-retention=7d", true), ("--archive-retention=off", false)]
    {
        let attach =
            ["attach", "--dry-run", "--json", "--data-dir=data", &endpoints, &own_url, retention];
        let checks = archive.text(&attach).await?;
        ensure!(checks.contains("never expire") == is_warned, "{checks}");
    }
    let mut syncer = archive.attach(&primary, None, &["--archive-retention=off"]).await?;
    flush_archive(&mut syncer, &primary).await?;
    ensure!(!front.quirks().loses_response && !syncer.has_logged("archive-unavailable")?);
    Ok(())
}

/// The endpoint includes the bucket, so a request in the default form would name the bucket twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_before_the_first_listing_uploads_nothing_under_a_wrong_name() -> Result<()> {
    let s3 = S3::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let front = S3Front::start(&s3, Quirks::default()).await?;
    let written = Archive::at(s3.url_via(&format!("http://bucket.localhost:{}", front.port)))?;
    // The relay is also the proxy, so that no name is resolved.
    let builder = written.instance(&primary, None)?;
    let builder = builder.env("HTTP_PROXY", front.endpoint()).env("NO_PROXY", "127.0.0.1");
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;

    front.quirks().hangs_at = Some("list-type");
    primary.client().await?.put("spooled", "", None).await?;
    let index = primary.status(0).await?.raft_index();
    syncer.respawn()?;
    let has_entry = |status: &Value| status["raft"]["committed"].as_u64() >= Some(index);
    syncer.wait_status("the entry has arrived", PATIENCE, has_entry).await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    front.quirks().hangs_at = None;
    syncer.respawn()?;
    flush_archive(&mut syncer, &primary).await?;
    let listing = Archive::at(s3.url_via(&s3.endpoint()))?.json(&["archive"]).await?;
    ensure!(listing["gaps"][0].is_null(), "{listing}");

    // With only the bucket's URL, the error shows the archive's location.
    let bucket = s3.url_via(&s3.endpoint()).replace("/etcd?", "?");
    let refused = program::run(&written.path("."), &["archive", "--archive", &bucket], &[]).await?;
    refused.assert_error(1, "archive-not-found")?;
    assert_contains_all(&refused.stderr, &["s3://bucket/etcd?", STREAM, "delete markers"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_after_a_login_continues_the_log_without_its_token() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).secured(Login::Passwords).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    primary.client().await?;
    syncer.respawn()?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;
    let listing = archive.json(&["archive", "--verify"]).await?;
    ensure!(listing["gaps"][0].is_null(), "{listing}");
    let mut tokens = Vec::new();
    for segment in archive.files("log")? {
        let mut records = Vec::new();
        let mut decoder = lz4_flex::frame::FrameDecoder::new(std::fs::File::open(segment)?);
        std::io::copy(&mut decoder, &mut records)?;
        // The user's name, and the tag and the length of the token.
        let logins = records.windows(22).filter_map(|bytes| bytes.strip_prefix(b"root\x1a\x10"));
        tokens.extend(logins.map(<[u8]>::to_vec));
    }
    ensure!(
        !tokens.is_empty() && !tokens.concat().iter().any(u8::is_ascii_lowercase),
        "{tokens:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_of_a_lost_primary_leads_to_a_restore() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    primary.kill(0)?;
    let names_restore = |status: &Value| status["not_in_sync"].to_string().contains("restore.md");
    syncer.wait_status("the status names the runbook", PATIENCE, names_restore).await.map(drop)
}

/// Only root can act for another user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_warns_of_credentials_that_the_service_lacks() -> Result<()> {
    let s3 = S3::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::at(s3.url_via(&s3.endpoint()))?;
    std::fs::create_dir(archive.path("data"))?;
    std::os::unix::fs::chown(archive.path("data"), Some(65534), None)
        .context("this test needs root")?;
    let file = s3.credentials_file();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600))?;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let own_url = format!("--advertise-peer-url=http://127.0.0.1:{}", free_port()?);
    let without_file = archive.url.split_once("&credentials-file").context("no file")?.0;
    let variables = [("AWS_SHARED_CREDENTIALS_FILE", file.to_str().context("not UTF-8")?)];
    for (url, warning) in
        [(&*archive.url, "from reading the credentials"), (without_file, "may not use")]
    {
        let attach = [
            "attach",
            "--dry-run",
            "--json",
            "--data-dir=data",
            "--archive-key-file=none",
            &endpoints,
            &own_url,
            "--archive",
            url,
        ];
        let output = program::run(&archive.path("."), &attach, &variables).await?;
        assert_contains_all(&output.stdout, &[warning])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guides_command_brings_back_a_deleted_archive_of_a_versioned_bucket() -> Result<()> {
    tools::require(&["aws", "jq"])?;
    let s3 = S3::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::at(s3.url_via(&s3.endpoint()).replace("//bucket/", "//backups/"))?;
    let run = async |commands: &str| {
        let aws = format!("aws() {{ command aws --endpoint-url {} \"$@\"; }}", s3.endpoint());
        let mut shell = tokio::process::Command::new("bash");
        shell.args(["-eo", "pipefail", "-c", &format!("{aws}\n{commands}")]);
        shell.env("AWS_SHARED_CREDENTIALS_FILE", s3.credentials_file());
        shell.envs([("AWS_DEFAULT_REGION", "us-east-1"), ("AWS_EC2_METADATA_DISABLED", "true")]);
        shell.capture().await?.assert_success()
    };
    run("aws s3api create-bucket --bucket backups --object-lock-enabled-for-bucket").await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;
    run("aws s3 rm --recursive s3://backups/etcd").await?;
    archive.run(&["archive"]).await?.assert_error(1, "archive-not-found")?;

    let guide = "docs/guides/archive.md";
    let steps = page::steps(guide, &page::read(guide)?);
    let step = steps.iter().find(|step| step.commands.contains("DeleteMarkers"));
    run(&step.context("the guide has no such command")?.commands).await?;
    archive.run(&["archive", "--verify"]).await?.assert_success()
}
