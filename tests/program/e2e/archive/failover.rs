//! Fails over to a standby that has missed writes which the archive has.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::program::{self, assert_contains_all};
use etcd_syncer_harness::{
    Archive, Cluster, Keys, Link, META_PREFIX, PATIENCE, S3, STREAM, Source, Syncer, Terminal,
    Version, attach, bound, clusters, command, eventually, read_keys, report, run_quoted_commands,
    run_until_step, wait_in_sync,
};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use serde_json::Value;

pub(super) struct Scene {
    pub(super) archive: Archive,
    pub(super) primary: Cluster,
    pub(super) standby: Cluster,
    pub(super) syncer: Syncer,
}

pub(super) fn values(keys: Keys) -> Vec<(Vec<u8>, Vec<u8>, i64)> {
    let own = keys.into_iter().filter(|(key, _)| !key.starts_with(META_PREFIX));
    own.map(|(key, stored)| (key, stored.value, stored.lease)).collect()
}

pub(super) fn step<'a>(report: &'a Value, id: &str) -> Result<&'a str> {
    let mut steps = report["steps"].as_array().into_iter().flatten();
    let step = steps.find(|step| step["id"] == id);
    step.and_then(|step| step["what"].as_str()).with_context(|| format!("no {id} in {report}"))
}

/// The peer port would accept a revision that exceeds the standby's request limit.
const CLIENT_API: &str = "--ordered-writes=off";

/// Runs a failover that must stop before the fence, and returns its stderr.
pub(super) async fn stopped_failover(standby: &Cluster, archive: &Archive) -> Result<String> {
    let [url, key_file] = archive.options();
    let output = command("promote", standby, &["--yes", CLIENT_API, &url, &key_file]).await?;
    output.assert_error(1, "recovery-incomplete")?;
    let key = reserved::checkpoint_key(STREAM);
    let stored = standby.client().await?.get(key, None).await?;
    let stored = stored.kvs().first().context("no checkpoint")?;
    ensure!(StreamRecord::decode(stored.value())?.promotion().is_none());
    Ok(output.stderr)
}

pub(super) async fn accept_loss(standby: &Cluster, archive: &Archive) -> Result<Value> {
    let [url, key_file] = archive.options();
    report("promote", standby, &["--yes", "--accept-loss", CLIENT_API, &url, &key_file]).await
}

/// The line about the archived writes that the standby lacks.
pub(super) fn missing_writes(stderr: &str) -> Result<&str> {
    let mut lines = stderr.lines();
    lines.find(|line| line.contains("that the archive has")).context(stderr.to_owned())
}

impl Scene {
    /// The standby goes down, and the archive receives `writes` further puts.
    pub(super) async fn after_outage(source: Source, writes: usize) -> Result<Self> {
        Self::after_outage_in(Archive::in_directory()?, source, writes).await
    }

    pub(super) async fn after_outage_in(
        archive: Archive,
        source: Source,
        writes: usize,
    ) -> Result<Self> {
        let standby = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=8000000"]);
        let (primary, mut standby) = clusters(Version::V3_6, standby).await?;
        let mut syncer = match source {
            Source::Raft => archive.attach(&primary, Some(&standby), &[]).await?,
            Source::Watch => archive.watch(&primary, Some(&standby)).await?,
        };
        let mut client = primary.client().await?;
        client.put("early", "", None).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        standby.kill(0)?;
        for number in 0..writes {
            client.put(format!("late/{}", number % 50), number.to_string(), None).await?;
        }
        let lease = PutOptions::new().with_lease(client.lease_grant(600, None).await?.id());
        client.put("leased", "", Some(lease)).await?;
        client.delete("early", None).await?;
        archive.wait_for(&primary).await?;
        Ok(Self { archive, primary, standby, syncer })
    }

    /// Another timeline continues the first, with more history than the standby's quota holds.
    async fn continue_on_another_host(&mut self) -> Result<()> {
        self.syncer.kill()?;
        self.syncer = self.archive.watch(&self.primary, None).await?;
        let mut client = self.primary.client().await?;
        for number in 0..40 {
            client.put("large", vec![number; 250_000], None).await?;
        }
        self.archive.wait_for(&self.primary).await?;
        eventually("the timelines are joined", PATIENCE, async || {
            let listing = self.archive.json(&["archive"]).await?;
            ensure!(listing["latest"][1].is_null(), "{listing}");
            Ok(())
        })
        .await
    }

    /// Loses the primary and the instance, and starts the standby. Returns the primary's keys.
    pub(super) async fn lose_primary(&mut self) -> Result<Keys> {
        let (_, keys) = read_keys(&self.primary.client().await?).await?;
        self.syncer.kill()?;
        self.primary.kill(0)?;
        self.standby.restart(0).await?;
        Ok(keys)
    }

    pub(super) async fn assert_promotes_with(&self, expected: Keys) -> Result<Value> {
        let url = format!("--archive={}", self.archive.url);
        let report = report("promote", &self.standby, &["--yes", &url]).await?;
        let (_, found) = read_keys(&self.standby.client().await?).await?;
        ensure!(values(found) == values(expected), "{report}");
        Ok(report)
    }

    /// Loses the primary and the instance, and promotes the standby that has returned.
    pub(super) async fn promote(&mut self, args: &[&str]) -> Result<Value> {
        self.syncer.kill()?;
        self.primary.kill(0)?;
        self.standby.restart(0).await?;
        let [url, key_file] = self.archive.options();
        report("promote", &self.standby, &[&["--yes", &url, &key_file], args].concat()).await
    }
}

async fn recovers_everything(source: Source, writes: usize) -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(source, writes)).await?;
    if source == Source::Watch {
        Box::pin(scene.continue_on_another_host()).await?;
    }
    let (revision, expected) = read_keys(&scene.primary.client().await?).await?;
    let report = scene.promote(&[]).await?;
    ensure!(step(&report, "standby-compacted").is_ok() == (source == Source::Watch));
    step(&report, "recovered-from-archive")?;
    step(&report, "archived-users-unknown")?;
    ensure!(
        report["revision"] == revision && step(&report, "archived-writes-missing").is_err(),
        "{report}"
    );
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found) == values(expected), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_and_then_a_watch_are_recovered() -> Result<()> {
    Box::pin(recovers_everything(Source::Raft, 700)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_standby_of_a_watch_source_is_recovered() -> Result<()> {
    Box::pin(recovers_everything(Source::Watch, 20)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_recovered_across_a_change_of_members() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 1)).await?;
    let members = scene.primary.member_list().await?;
    let voter = members.iter().find(|member| !member.is_learner()).context("no voter")?;
    let urls = [voter.peer_urls(), &["http://127.0.0.1:1".to_owned()]].concat();
    let mut client = scene.primary.client().await?;
    client.member_update(voter.id(), urls).await?;
    client.put("after", "", None).await?;
    scene.archive.wait_for(&scene.primary).await?;
    let (_, expected) = read_keys(&client).await?;
    let report = scene.promote(&[]).await?;
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found) == values(expected), "{report}");
    Ok(())
}

/// No event of the standby's last revision is archived, so only the base can vouch for the watch.
async fn promote_at_first_base(replicated: &str, archived: &str) -> Result<Value> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.client().await?.put("key", replicated, None).await?;
    let earlier = Archive::in_directory()?;
    let mut syncer = earlier.watch(&primary, Some(&standby)).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.kill()?;
    primary.kill_all()?;
    primary.rebuild().await?;
    primary.wait_ready().await?;
    primary.client().await?.put("key", archived, None).await?;
    let archive = Archive::in_directory()?;
    let syncer = archive.watch(&primary, None).await?;
    primary.client().await?.put("late", "", None).await?;
    archive.wait_for(&primary).await?;
    let mut scene = Scene { archive, primary, standby, syncer };
    scene.standby.kill(0)?;
    scene.promote(&[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_is_recovered_if_its_base_has_the_standbys_keys() -> Result<()> {
    let report = Box::pin(promote_at_first_base("value", "value")).await?;
    ensure!(report["revision"] == 3, "{report}");
    step(&report, "recovered-from-archive").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_of_another_history_is_only_reported() -> Result<()> {
    let report = Box::pin(promote_at_first_base("value", "other")).await?;
    ensure!(report["revision"] == 2, "{report}");
    step(&report, "archived-writes-missing").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_are_not_recovered_are_counted_and_restorable() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 20)).await?;
    let report = scene.promote(&["--accept-loss"]).await?;
    let warning = step(&report, "archived-writes-missing")?;
    ensure!(report["missing_at_least"].as_u64() >= Some(22), "{report}");
    assert_contains_all(warning, &["restore", "--stream", "--timeline"])?;
    let terminal = Terminal::new(scene.standby.binaries()?)?;
    let printed = terminal.run(warning.split('`').nth(1).context("no command")?, "").await?;
    ensure!(printed.contains("21 keys, 1 lease"), "{printed}");

    // The promoted cluster never had the archive's last state, so it must not stand in for it.
    let _syncer = scene.archive.watch(&scene.standby, None).await?;
    scene.archive.wait_for(&scene.standby).await?;
    let listing = scene.archive.json(&["archive"]).await?;
    ensure!(listing["gaps"][0].is_object(), "{listing}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_recovered_although_the_primary_has_returned_empty() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 20)).await?;
    let (_, expected) = read_keys(&scene.primary.client().await?).await?;
    scene.syncer.kill()?;
    scene.primary.kill_all()?;
    scene.primary.rebuild().await?;
    scene.primary.wait_ready().await?;
    scene.standby.restart(0).await?;
    let archive = format!("--archive={}", scene.archive.url);
    let primary = format!("--primary-endpoints={}", scene.primary.endpoints());
    let args = ["--yes", "--force", &archive, &primary];
    let report = report("promote", &scene.standby, &args).await?;
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found) == values(expected), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_hangs_delays_a_failover_by_seconds() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let s3 = S3::start().await?;
    let link = Link::to(&s3.endpoint()).await?;
    link.pause();
    syncer.kill()?;
    primary.kill(0)?;
    let started = Instant::now();
    let url = format!("--archive={}", s3.url_via(&link.url));
    let report = report("promote", &standby, &["--yes", &url]).await?;
    ensure!(started.elapsed() < bound(Duration::from_secs(8)));
    ensure!(step(&report, "archive-not-checked")?.contains("within 3s"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_that_is_not_mounted_is_reported() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 1)).await?;
    let _mounted = std::mem::replace(&mut scene.archive, Archive::in_directory()?);
    let report = scene.promote(&[]).await?;
    step(&report, "archive-not-checked").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_neither_the_standby_nor_the_archive_has_leave_a_gap() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    primary.client().await?.put("replicated", "", None).await?;
    archive.wait_for(&primary).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.kill()?;
    primary.client().await?.put("lost", "", None).await?;
    primary.kill(0)?;
    report("promote", &standby, &["--yes"]).await?;
    let _syncer = archive.watch(&standby, None).await?;
    archive.wait_for(&standby).await?;
    let listing = archive.json(&["archive"]).await?;
    ensure!(listing["gaps"][0].is_object(), "{listing}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_lost_with_the_standby_gets_every_write_when_both_return() -> Result<()> {
    lose_store_and_standby(async |_, s3| s3.restart().await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_that_waits_for_the_store_outlasts_the_process() -> Result<()> {
    lose_store_and_standby(async |scene, s3| {
        scene.syncer.kill()?;
        assert_spool_stops_failover(scene).await?;
        scene.syncer.respawn()?;
        s3.restart().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_that_waits_for_the_store_outlasts_an_error_of_the_disk() -> Result<()> {
    lose_store_and_standby(async |scene, s3| {
        let syncer = &mut scene.syncer;
        let kept = std::fs::read_dir(syncer.data_dir().join("archive-spool"))?
            .flatten()
            .find(|entry| entry.file_name().to_string_lossy().starts_with("base_"))
            .context("no spooled base")?
            .path();
        // Not even root can open a link to itself.
        let aside = syncer.data_dir().join("aside");
        std::fs::rename(&kept, &aside)?;
        std::os::unix::fs::symlink(&kept, &kept)?;
        s3.restart().await?;
        syncer
            .wait_status("the disk's error", PATIENCE, |status| {
                status["archive"].to_string().contains("symbolic links")
            })
            .await?;
        Ok(std::fs::rename(aside, kept)?)
    })
    .await
}

/// The standby runs only during this check.
async fn assert_spool_stops_failover(scene: &mut Scene) -> Result<()> {
    scene.standby.restart(0).await?;
    let data_dir = scene.syncer.data_dir().display().to_string();
    let envs = [
        ("ETCD_SYNCER_ARCHIVE", &*scene.archive.url),
        ("ETCD_SYNCER_DATA_DIR", &data_dir),
        ("ETCD_SYNCER_STREAM", STREAM),
    ];
    let standby = format!("--standby-endpoints={}", scene.standby.endpoints());
    let args = ["promote", "--yes", &standby];
    let refusal = program::run(&scene.archive.path(""), &args, &envs).await?;
    refusal.assert_error(1, "recovery-incomplete")?;
    scene.standby.kill(0)
}

/// `restart_store` runs once the primary is lost too.
async fn lose_store_and_standby(
    restart_store: impl AsyncFnOnce(&mut Scene, &mut S3) -> Result<()>,
) -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut s3 = S3::start().await?;
    let archive = Archive::at(s3.url_via(&s3.endpoint()))?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    standby.kill(0)?;
    s3.process.kill()?;
    let mut client = primary.client().await?;
    for number in 0..700 {
        client.put(format!("late/{}", number % 50), number.to_string(), None).await?;
    }
    syncer.wait_logged("base-kept").await?;
    let (_, expected) = read_keys(&client).await?;
    let mut scene = Scene { archive, primary, standby, syncer };
    scene.primary.kill(0)?;
    restart_store(&mut scene, &mut s3).await?;
    eventually("the spooled base is stored", PATIENCE, async || {
        ensure!(scene.syncer.events("base-stored")?.len() == 2);
        Ok(())
    })
    .await?;
    let report = scene.promote(&[]).await?;
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found) == values(expected), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_entry_that_stops_a_recovery_is_reported_as_its_cause() -> Result<()> {
    Box::pin(fail_over_after_an_oversized_put(false)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_that_a_stopped_recovery_names_recovers_everything() -> Result<()> {
    Box::pin(fail_over_after_an_oversized_put(true)).await
}

async fn fail_over_after_an_oversized_put(raises_limit: bool) -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).extra_args(["--max-request-bytes=200000"]);
    let (mut primary, mut standby) = clusters(Version::V3_6, standby).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    let mut client = primary.client().await?;
    client.put("large", vec![1; 900_000], None).await?;
    syncer.wait_logged("archive-watch-started").await?;
    client.put("later", "", None).await?;
    archive.wait_for(&primary).await?;
    syncer.kill()?;
    primary.kill(0)?;
    let stderr = stopped_failover(&standby, &archive).await?;
    let warning = missing_writes(&stderr)?;
    ensure!(warning.contains("request limit") && !warning.contains("gap"), "{warning}");
    if !raises_limit {
        let report = accept_loss(&standby, &archive).await?;
        return step(&report, "archived-writes-missing").map(drop);
    }
    let mut words = stderr.split_whitespace();
    let limit = words.find(|word| word.starts_with("--max-request-bytes="));
    standby.stop(0).await?;
    standby.add_arg(limit.context(stderr.clone())?);
    standby.restart(0).await?;
    let url = format!("--archive={}", archive.url);
    report("promote", &standby, &["--yes", CLIENT_API, &url]).await?;
    let (_, keys) = read_keys(&standby.client().await?).await?;
    ensure!(keys.contains_key(&b"large"[..]) && keys.contains_key(&b"later"[..]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_is_not_resumed_while_the_archive_is_ahead() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 20)).await?;
    let expected = scene.lose_primary().await?;
    let standby = &scene.standby;
    drop(run_until_step("promote", standby, &["--yes"], "standby-fenced").await?);
    let url = format!("--archive={}", scene.archive.url);
    let preview = report("promote", standby, &["--dry-run", "--accept-loss", &url]).await?;
    assert_contains_all(&preview["caveats"].to_string(), &["later entries"])?;
    let refusal = command("promote", standby, &["--yes", &url]).await?;
    refusal.assert_error(1, "archive-ahead")?;
    run_quoted_commands(&refusal.stderr).await?;
    drop(run_until_step("promote", standby, &["--yes", &url], "standby-fenced").await?);
    scene.assert_promotes_with(expected).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_segments_before_a_damaged_one_are_recovered() -> Result<()> {
    let archive = Archive::in_directory()?.encrypted()?;
    let mut scene = Box::pin(Scene::after_outage_in(archive, Source::Raft, 20)).await?;
    let mut client = scene.primary.client().await?;
    let (revision, expected) = read_keys(&client).await?;
    let intact = scene.archive.files("log")?;
    client.put("damaged", "", None).await?;
    scene.archive.wait_for(&scene.primary).await?;
    scene.lose_primary().await?;
    for file in scene.archive.files("log")? {
        if !intact.contains(&file) {
            std::fs::write(file, "damaged")?;
        }
    }
    // A watch may have begun, with a second copy of the writes.
    let watches = scene.archive.path(&format!("store/{STREAM}/v3"));
    if watches.exists() {
        std::fs::remove_dir_all(watches)?;
    }
    let stderr = stopped_failover(&scene.standby, &scene.archive).await?;
    let until = format!("--until-revision={revision}");
    let restore = stderr.split('`').find(|part| part.contains(&until));
    assert_contains_all(restore.unwrap_or_default(), &["--archive-key-file"])?;
    let terminal = Terminal::new(scene.standby.binaries()?)?;
    terminal.run(restore.context(stderr.clone())?, "").await?;
    let refusal = scene.archive.run(&["restore", "damaged.db"]).await?;
    assert_contains_all(&refusal.stderr, &[&until])?;

    let report = accept_loss(&scene.standby, &scene.archive).await?;
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found) == values(expected), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_whose_primary_has_diverged_recovers_its_own_log() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 20)).await?;
    let expected = scene.lose_primary().await?;
    let mut client = scene.standby.client().await?;
    let key = reserved::checkpoint_key(STREAM);
    let stored = client.get(key.clone(), None).await?;
    let stored = stored.kvs().first().context("no checkpoint")?;
    let mut checkpoint = Checkpoint::decode(stored.value())?;
    checkpoint.mark_diverged();
    client.put(key, checkpoint.encode(), None).await?;
    scene.assert_promotes_with(expected).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_with_more_history_than_the_quota_does_not_fill_the_standby() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 1)).await?;
    let mut client = scene.primary.client().await?;
    for number in 0..100 {
        client.put("large", vec![number; 100_000], None).await?;
    }
    scene.archive.wait_for(&scene.primary).await?;
    let expected = scene.lose_primary().await?;
    let report = scene.assert_promotes_with(expected).await?;
    scene.standby.client().await?.put("new", "", None).await?;
    step(&report, "standby-compacted").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_has_just_been_lost_does_not_count_as_running() -> Result<()> {
    let archive = Archive::in_directory()?;
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    let mut client = primary.client().await?;
    // A lease without keys writes no checkpoint, so each segment is ahead of the standby.
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(6) {
        client.lease_grant(600, None).await?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    primary.kill(0)?;
    let [url, key_file] = archive.options();
    let output = command("promote", &standby, &["--yes", &url, &key_file]).await?;
    output.assert_success()?;
    assert_contains_all(&output.stderr, &["watching the archive for new writes"])
}
