//! An archive of a week, as version 0.5.0 leaves it: once an instance has summarised it, neither a
//! start nor a command lists its 152 pages.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::{
    Archive, Cluster, MemoryS3, PATIENCE, SEGMENTS_PER_DAY, Version, add_past, eventually,
    flush_archive,
};

const DAYS: u64 = 7;
const LISTINGS_MAX: u64 = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_and_the_commands_list_only_the_ends_of_a_week() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    primary.raise_index_to(DAYS * SEGMENTS_PER_DAY).await?;
    let store = MemoryS3::start(Duration::ZERO).await?;
    let archive = Archive::at(store.url())?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    syncer.kill()?;
    add_past(&store, DAYS, DAYS)?;
    let take_listings = || store.take_requests().listings;
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    let own_url = format!("--advertise-peer-url={}", syncer.peer_url());
    let data_dir = format!("--data-dir={}", syncer.data_dir().display());
    take_listings();
    let attach = ["attach", "--dry-run", &endpoints, &own_url, &data_dir];
    let checks = archive.text(&attach).await?;
    ensure!(checks.contains("8 bases") && take_listings() <= LISTINGS_MAX, "{checks}");

    syncer.respawn()?;
    flush_archive(&mut syncer, &primary).await?;
    eventually("the summary is stored", PATIENCE, async || {
        ensure!(store.has_summary());
        Ok(())
    })
    .await?;
    syncer.kill()?;

    take_listings();
    let listing = archive.json(&["archive"]).await?;
    ensure!(take_listings() <= LISTINGS_MAX);
    let range = &listing["ranges"][0];
    let has_week =
        range["bases"] == DAYS + 1 && range["entries"].as_u64() > Some(DAYS * SEGMENTS_PER_DAY);
    ensure!(has_week && listing["gaps"] == serde_json::json!([]), "{listing}");
    let oldest = Timestamp::parse(range["from"].as_str().context("no time")?);
    let oldest = oldest.map_err(anyhow::Error::msg)?;
    let target = format!("--until-time={}", Timestamp(oldest.0 + 600_000));
    let restored = archive.json(&["restore", "old.db", &target]).await?;
    ensure!(take_listings() <= LISTINGS_MAX, "{restored}");

    syncer.respawn()?;
    flush_archive(&mut syncer, &primary).await?;
    let restart = store.take_requests();
    ensure!(restart.listings <= LISTINGS_MAX, "{restart:?}");
    let reported = syncer.metric("etcd_syncer_archive_oldest_restorable_timestamp_seconds").await?;
    ensure!((reported - oldest.unix_seconds()).abs() < 1.0, "{reported}");
    Ok(())
}
