//! `drill` rehearses a backup with only its bucket and its key, and fails for each kind of damage.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::{
    Archive, Cluster, Login, NEW_KEY, OLD_KEY, S3, Version, flush_archive, tools,
};

use super::object_lock::{elements, request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_healthy_archive_passes() -> Result<()> {
    tools::require(&["curl"])?;
    let s3 = S3::start().await?;
    request(&s3, "PUT", "", &[]).await?;
    let url = s3.url_via(&s3.endpoint()).replace("//bucket/", "//vault/");
    let archive = Archive::at(url)?.encrypted()?;
    let mut primary = Cluster::builder(Version::V3_6).secured(Login::Certificates).start().await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let mut client = primary.client().await?;
    let lease = client.lease_grant(600, None).await?.id();
    for number in 0..3 {
        let options = PutOptions::new().with_lease(if number == 0 { lease } else { 0 });
        client.put(format!("key/{number}"), "value", Some(options)).await?;
        flush_archive(&mut syncer, &primary).await?;
    }
    syncer.kill()?;
    primary.kill(0)?;

    let programs = primary.binaries()?.etcd.parent().context("no directory")?;
    let drill = ["drill", "--dir=.", &format!("--etcd-dir={}", programs.display())];
    let passes = async || {
        let backup = &archive.json(&drill).await?["backup"];
        let counts = ["keys", "leases", "users"].map(|name| backup[name].as_u64());
        ensure!(counts == [3, 1, 2].map(Some), "{backup}");
        Ok(())
    };
    passes().await?;

    archive.set_keys(&[NEW_KEY])?;
    archive.run(&drill).await?.assert_error(1, "archive-key-missing")?;
    archive.set_keys(&[OLD_KEY])?;

    let listing = request(&s3, "GET", "?list-type=2", &[]).await?;
    let names = elements(&listing, "Key");
    let file = archive.path("object").display().to_string();
    for (kind, is_deleted) in [("/log/", true), ("/base/", false)] {
        let mut objects = names.iter().filter(|name| name.contains(kind));
        let object = objects.nth_back(usize::from(is_deleted)).with_context(|| listing.clone())?;
        let path = format!("/{object}");
        request(&s3, "GET", &path, &["--output", &file]).await?;
        let original = std::fs::read(&file)?;
        let upload = async |content: &[u8]| {
            std::fs::write(&file, content)?;
            request(&s3, "PUT", &path, &["--upload-file", &file]).await
        };
        if is_deleted {
            request(&s3, "DELETE", &path, &[]).await?;
        } else {
            let mut damaged = original.clone();
            damaged[original.len() / 2] ^= 1;
            upload(&damaged).await?;
        }
        archive.run(&drill).await?.assert_error(1, "archive-not-intact").context(kind)?;
        upload(&original).await?;
    }
    passes().await?;

    tokio::time::sleep(Duration::from_secs(1)).await;
    let stale = archive.run(&[&drill[..], &["--max-age=1s"]].concat()).await?;
    stale.assert_error(1, "archive-stopped")?;
    let mut left = std::fs::read_dir(archive.path("."))?.flatten();
    ensure!(!left.any(|entry| entry.file_name().to_string_lossy().contains("drill")));
    Ok(())
}
