//! Reads `fixtures/summarised-archive`, a directory with a summary of most of its segments.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Archive, STREAM};
use serde_json::json;

use super::archive::assert_has_keys;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/summarised-archive");
/// The revision of `keys.json`.
const TARGET: &str = "--until-revision=700";

fn unpack() -> Result<Archive> {
    let archive = Archive::in_directory()?;
    let store = archive.path("store");
    fs::create_dir(&store)?;
    let mut tar = Command::new("tar");
    tar.args(["-xzf", &format!("{FIXTURE}/archive.tar.gz"), "-C"]);
    ensure!(tar.arg(&store).status()?.success());
    fs::rename(store.join("default"), store.join(STREAM))?;
    Ok(archive)
}

#[tokio::test]
async fn the_summary_lists_and_restores_what_the_segments_do() -> Result<()> {
    let archive = unpack()?;
    let summarised = archive.json(&["archive"]).await?;
    let verified = archive.json(&["archive", "--verify"]).await?;
    ensure!(summarised["ranges"] == verified["ranges"], "{summarised}");
    ensure!(summarised["gaps"] == json!([]), "{summarised}");
    archive.text(&["restore", "restored.db", TARGET]).await?;
    assert_has_keys(&archive, &format!("{FIXTURE}/keys.json")).map(drop)
}

#[tokio::test]
async fn a_segment_that_the_summary_has_outlived_fails_a_restore_and_the_verification() -> Result<()>
{
    let archive = unpack()?;
    fs::remove_file(&archive.files("log")?[100])?;
    let listing = archive.json(&["archive"]).await?;
    ensure!(listing["gaps"] == json!([]), "the summary is not used: {listing}");
    let verified = archive.run(&["archive", "--verify", "--json"]).await?;
    let report = verified.json()?;
    ensure!(verified.code == Some(1) && report["gaps"] != json!([]), "{report}");

    let refused = archive.run(&["restore", "restored.db", TARGET]).await?;
    refused.assert_error(1, "archive-object-missing")?;
    let error = refused.stderr;
    let mut words = error.split_whitespace();
    let intact = words.find(|word| word.starts_with("--until-revision="));
    let intact = intact.with_context(|| error.clone())?;
    archive.text(&["restore", "restored.db", intact]).await.map(drop)
}
