//! Archives to MinIO and to Azurite under faults. Every listed range must restore, and every gap
//! must be listed and refused.

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::{
    Archive, Bucket, Cluster, Link, Login, PASSWORD, PATIENCE, Provider, SYNCER, Terminal, Version,
    Workload, assert_identical, attach_both, clusters, eventually, flush_archive, read_keys,
    read_keys_at, wait_in_sync, wait_phase,
};
use serde_json::Value;

fn time(listed: &Value) -> Result<Timestamp> {
    Timestamp::parse(listed.as_str().context("no time")?).map_err(anyhow::Error::msg)
}

/// Restores the start, a random time and the end of each range. Returns the number of gaps.
async fn check_listing(archive: &Archive, primary: &Client) -> Result<usize> {
    let mut restored = Cluster::builder(Version::V3_6).start().await?;
    let listing = archive.json(&["archive", "--verify"]).await?;
    let mut last = 0;
    for range in listing["ranges"].as_array().context("no ranges")? {
        let from = time(&range["from"])?;
        let until = time(&range["until"])?;
        for at in [from, Timestamp(fastrand::u64(from.0..=until.0)), until] {
            let found =
                archive.restore_into(&mut restored, &[&format!("--until-time={at}")]).await?;
            assert_identical(&read_keys_at(primary, found.0).await?, &found)?;
            last = found.0;
        }
    }
    ensure!(last == read_keys(primary).await?.0, "{last}: {listing}");
    let gaps = listing["gaps"].as_array().context("no gaps")?;
    for gap in gaps {
        let ends = [time(&gap["from"])?, time(&gap["until"])?];
        let inside = format!("--until-time={}", Timestamp(ends[0].0.midpoint(ends[1].0)));
        let refused = archive.run(&["restore", "none.db", &inside]).await?;
        refused.assert_error(1, "not-restorable")?;
        let text = refused.stderr;
        ensure!(ends.iter().all(|end| text.contains(&end.to_string())), "{text}");
    }
    Ok(gaps.len())
}

async fn work(primary: &Cluster, seed: u64) -> Result<()> {
    Workload::new(seed).operations(150).run(primary).await.map(drop)
}

async fn bucket(provider: Provider) -> Result<(Bucket, Archive)> {
    let store = Bucket::start(provider).await?;
    let archive = store.archive_via(&store.endpoint())?;
    Ok((store, archive))
}

/// Defines the tests that need a bucket, once for each provider.
macro_rules! on_each_provider {
    ($($name:ident,)*) => {
        on_each_provider!(s3, S3, $($name)*);
        on_each_provider!(azure, Azure, $($name)*);
    };
    ($module:ident, $provider:ident, $($name:ident)*) => {
        mod $module {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $name() -> anyhow::Result<()> {
                    Box::pin(super::$name(super::Provider::$provider)).await
                }
            )*
        }
    };
}

on_each_provider! {
    kills_a_new_leader_and_a_slow_store_leave_no_gap,
    a_full_spool_leaves_one_gap_and_the_standby_in_sync,
    takeovers_leave_no_gap_once_the_killed_instance_is_back,
    a_restored_primary_starts_a_timeline,
    a_resync_of_the_standby_starts_a_timeline,
    an_instance_that_starts_without_standby_and_store_records_a_watch,
}

async fn kills_a_new_leader_and_a_slow_store_leave_no_gap(provider: Provider) -> Result<()> {
    let (store, archive) = bucket(provider).await?;
    let mut primary = Cluster::builder(Version::V3_6).members(3).start().await?;
    let link = Link::slow(&store.endpoint(), 100_000).await?;
    let slow = store.archive_via(&link.url)?;
    let mut syncer = slow.attach(&primary, None, &[]).await?;
    for seed in 0..3 {
        let index = primary.status(0).await?.raft_index() + 30;
        let killing = async {
            let is_midway = |it: &Value| it["raft"]["received"].as_u64() > Some(index);
            syncer.wait_status("entries arrive", PATIENCE, is_midway).await?;
            syncer.respawn()
        };
        tokio::try_join!(work(&primary, seed), killing)?;
    }
    flush_archive(&mut syncer, &primary).await?;
    link.pause_after(2_000);
    let leader = primary.leader().await?;
    primary.move_leader((leader + 1) % 3).await?;
    work(&primary, 3).await?;
    syncer.wait_logged("archive-slow").await?;
    link.resume();
    flush_archive(&mut syncer, &primary).await?;
    ensure!(check_listing(&archive, &primary.client().await?).await? == 0);
    Ok(())
}

async fn a_full_spool_leaves_one_gap_and_the_standby_in_sync(provider: Provider) -> Result<()> {
    let (mut store, archive) = bucket(provider).await?;
    let (primary, standby) = clusters(Version::V3_5, Version::V3_6).await?;
    let args = ["--archive-spool-bytes-max=1MiB", "--log-level=debug"];
    let mut syncer = archive.attach(&primary, Some(&standby), &args).await?;
    store.stop().await?;
    work(&primary, 1).await?;
    let mut client = primary.client().await?;
    // Incompressible, and enough for a base of two parts.
    let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(300_000).collect();
    for _ in 0..30 {
        client.put("large", value.clone(), None).await?;
        wait_in_sync(&mut syncer, &primary).await?;
    }
    for id in ["archive-spool-full", "archive-unavailable"] {
        syncer.wait_logged(id).await?;
    }
    let status = wait_in_sync(&mut syncer, &primary).await?;
    ensure!(status["verdict"]["severity"] == "busy", "{status}");
    ensure!(syncer.metric("etcd_syncer_archive_failing").await? == 1.0);
    let files = std::fs::read_dir(syncer.data_dir().join("archive-spool"))?;
    let bytes: Result<u64> = files.map(|file| Ok(file?.metadata()?.len())).sum();
    ensure!(bytes? < (1 << 20) + 310_000);

    syncer.respawn()?;
    let shows_spool =
        |status: &Value| status["archive"]["summary"].to_string().contains("not uploaded");
    syncer.wait_status("the spool is shown", PATIENCE, shows_spool).await?;

    store.restart().await?;
    flush_archive(&mut syncer, &primary).await?;
    work(&primary, 2).await?;
    flush_archive(&mut syncer, &primary).await?;
    ensure!(check_listing(&archive, &client).await? == 1);
    ensure!(!syncer.log()?.contains(store.secret()));
    Ok(())
}

async fn takeovers_leave_no_gap_once_the_killed_instance_is_back(provider: Provider) -> Result<()> {
    let (_store, archive) = bucket(provider).await?;
    let (primary, standby) = clusters(Version::V3_7, Version::V3_6).await?;
    let instance = || archive.instance(&primary, Some(&standby));
    let [mut one, mut two] = attach_both(&primary, [instance()?, instance()?]).await?;
    flush_archive(&mut one, &primary).await?;
    work(&primary, 1).await?;
    one.terminate()?;
    work(&primary, 2).await?;
    one.wait_exit(PATIENCE).await?;
    flush_archive(&mut two, &primary).await?;
    let listing = archive.json(&["archive"]).await?;
    ensure!(listing["gaps"][0].is_null(), "{listing}");

    work(&primary, 3).await?;
    one.respawn()?;
    wait_phase(&mut one, "waiting").await?;
    two.kill()?;
    work(&primary, 4).await?;
    flush_archive(&mut one, &primary).await?;
    two.respawn()?;
    eventually("the passive instance uploads its spool", PATIENCE, async || {
        let listing = archive.json(&["archive"]).await?;
        ensure!(listing["gaps"][0].is_null(), "{listing}");
        Ok(())
    })
    .await?;
    ensure!(check_listing(&archive, &primary.client().await?).await? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_log_and_a_lost_data_directory_each_leave_a_listed_gap() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(20).catch_up_entries(20);
    let primary = primary.start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    for is_lost in [false, true] {
        syncer.kill()?;
        if is_lost {
            std::fs::remove_dir_all(syncer.data_dir())?;
        }
        Workload::new(1).operations(400).run(&primary).await?;
        syncer.respawn()?;
        flush_archive(&mut syncer, &primary).await?;
        ensure!(syncer.status().await?["snapshot"].is_null());
    }
    ensure!(check_listing(&archive, &primary.client().await?).await? == 2);
    Ok(())
}

/// Old data files keep the cluster ID and the learner, and reuse indexes and revisions.
async fn rolled_back_primary(provider: Provider, has_standby: bool) -> Result<()> {
    let (_store, archive) = bucket(provider).await?;
    let (mut primary, mut other) = clusters(Version::V3_6, Version::V3_6).await?;
    let standby = has_standby.then_some(&other);
    let mut syncer = archive.attach(&primary, standby, &["--on-new-history=copy"]).await?;
    primary.stop(0).await?;
    primary.copy_files(0, &archive.path("files"))?;
    primary.restart(0).await?;
    work(&primary, 1).await?;
    flush_archive(&mut syncer, &primary).await?;
    let lost = read_keys(&primary.client().await?).await?;

    primary.kill(0)?;
    primary.restore_files(0, &archive.path("files"))?;
    primary.restart(0).await?;
    if has_standby {
        syncer.wait_exit(PATIENCE).await?;
        syncer.respawn()?;
    } else {
        syncer.wait_logged("new-timeline").await?;
    }
    flush_archive(&mut syncer, &primary).await?;
    work(&primary, 2).await?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;

    let listing = archive.json(&["archive", "--verify"]).await?;
    let old = listing["ranges"][0]["timeline"].as_str().context("no timeline")?;
    assert_identical(&lost, &archive.restore_into(&mut other, &["--timeline", old]).await?)?;
    let current = read_keys(&primary.client().await?).await?;
    let new = listing["latest"][1].as_str().context("no second history")?;
    assert_identical(&current, &archive.restore_into(&mut other, &["--timeline", new]).await?)?;
    archive.run(&["restore", "none.db"]).await?.assert_error(1, "timeline-ambiguous")?;
    let refused = archive.run(&["restore", "none.db", "--until-revision=10"]).await?;
    refused.assert_error(1, "timeline-ambiguous")
}

async fn a_restored_primary_starts_a_timeline(provider: Provider) -> Result<()> {
    Box::pin(rolled_back_primary(provider, false)).await
}

async fn a_resync_of_the_standby_starts_a_timeline(provider: Provider) -> Result<()> {
    Box::pin(rolled_back_primary(provider, true)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_waits_for_a_routine_upload_and_refuses_after_one_that_fails() -> Result<()> {
    let (mut store, archive) = bucket(Provider::S3).await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let data_dir = format!("data-dir: {}\n", syncer.data_dir().display());
    std::fs::write(archive.path("config.yaml"), data_dir)?;
    let restore = ["restore", "latest.db", "--force", "--config=config.yaml"];
    for seed in 0..2 {
        work(&primary, seed).await?;
        archive.run(&restore).await?.assert_success()?;
    }

    flush_archive(&mut syncer, &primary).await?;
    store.stop().await?;
    work(&primary, 2).await?;
    let has_spool = |status: &Value| status["archive"]["spool_bytes"].as_u64() > Some(1000);
    syncer.wait_status("the writes are pending", PATIENCE, has_spool).await?;
    syncer.kill()?;
    store.restart().await?;
    let refused = archive.run(&restore).await?;
    refused.assert_error(1, "uploads-pending")?;
    let mut words = refused.stderr.split_whitespace();
    let advised = words.find(|word| word.starts_with("--until-revision=")).context("no advice")?;
    archive.run(&[&restore[..], &[advised]].concat()).await?.assert_success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_outage_a_deleted_base_and_an_old_position_are_noticed() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    syncer.kill()?;
    let position = syncer.data_dir().join("archive-spool/position.json");
    let old = std::fs::read(&position)?;
    work(&primary, 1).await?;
    let until = format!("--until-time={}", Timestamp::now());
    syncer.respawn()?;
    flush_archive(&mut syncer, &primary).await?;
    let report = archive.json(&["restore", "early.db", &until]).await?;
    ensure!(report["complete_until"].is_string(), "{report}");

    std::fs::remove_file(&archive.files("base")?[0])?;
    work(&primary, 2).await?;
    syncer.wait_logged("base-missing").await?;
    flush_archive(&mut syncer, &primary).await?;
    check_listing(&archive, &primary.client().await?).await?;

    syncer.kill()?;
    std::fs::write(&position, old)?;
    syncer.respawn()?;
    syncer.wait_failure(21, "archive-position-outdated").await?;
    std::fs::remove_file(position)?;
    syncer.respawn()?;
    flush_archive(&mut syncer, &primary).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_logged_command_grants_the_role_that_a_base_needs() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).secured(Login::Both);
    let primary = primary.start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    syncer.kill()?;
    std::fs::remove_dir_all(archive.path("store"))?;
    primary.etcdctl(&["user", "revoke-role", SYNCER, "root"]).await?;
    syncer.respawn()?;
    let logged = syncer.wait_logged("root-role-missing").await?;
    let grant = logged.split('`').nth(1).context("no command")?;
    let terminal = Terminal::new(primary.binaries()?)?;
    terminal.run(grant, &format!("{PASSWORD}\n")).await?;
    syncer.wait_logged("archive-recovered").await.map(drop)
}

async fn an_instance_that_starts_without_standby_and_store_records_a_watch(
    provider: Provider,
) -> Result<()> {
    let (mut store, archive) = bucket(provider).await?;
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    syncer.kill()?;
    standby.kill(0)?;
    store.stop().await?;
    primary.client().await?.put("late", "", None).await?;
    syncer.respawn()?;
    syncer.wait_logged("archive-watch-started").await?;
    syncer.wait_logged("base-kept").await?;
    store.restart().await?;
    archive.wait_for(&primary).await.map(drop)
}
