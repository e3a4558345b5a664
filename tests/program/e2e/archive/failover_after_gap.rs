//! Fails over to a standby from which no archived log or watch leads to the archive's last state.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, PutOptions};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, Link, META_PREFIX, PATIENCE, Quirks, S3, S3Front, STREAM, Source, Terminal,
    Version, bound, clusters, read_keys, report, seed, wait_in_sync,
};
use serde_json::Value;

use super::failover::{Scene, accept_loss, missing_writes, step, stopped_failover, values};

/// Adds the verdicts about a base that only a primary with several members would cause.
struct Verdicts {
    /// The path of each verdict begins with this text.
    prefix: String,
    member: String,
}

impl Verdicts {
    /// `base` is the only base of its timeline.
    fn of(base: &Path) -> Result<Self> {
        let timeline = base.ancestors().nth(2).context("no timeline")?;
        let notes = timeline.to_string_lossy().replace("/v1/", "/v2/");
        let mut notes = std::fs::read_dir(format!("{notes}/verdict"))?;
        let source = notes.next().context("no verdict")??.path().display().to_string();
        let (prefix, member) = source.rsplit_once("_from_").context("no member")?;
        Ok(Self { prefix: prefix.to_owned(), member: member.to_owned() })
    }

    fn add(&self, verdict: &str) -> Result<()> {
        Ok(std::fs::write(format!("{}_{verdict}", self.prefix), "")?)
    }
}

impl Scene {
    /// The standby and the instance are down, while the primary writes and compacts.
    async fn with_gap(source: Source) -> Result<Self> {
        let mut scene = Box::pin(Self::after_outage(source, 20)).await?;
        scene.syncer.kill()?;
        let mut client = scene.primary.client().await?;
        let lease = PutOptions::new().with_lease(client.lease_grant(600, None).await?.id());
        client.put("lock", "", Some(lease)).await?;
        client.delete("late/1", Some(DeleteOptions::new().with_prefix())).await?;
        client.put("late/2", "changed", None).await?;
        client.user_add("added", "password", None).await?;
        client.compact(read_keys(&client).await?.0, None).await?;
        Ok(scene)
    }

    async fn watch_again(&mut self) -> Result<()> {
        self.syncer = self.archive.watch(&self.primary, None).await?;
        self.archive_one_write().await
    }

    async fn archive_one_write(&self) -> Result<()> {
        self.primary.client().await?.put("last", "", None).await?;
        self.archive.wait_for(&self.primary).await.map(drop)
    }

    async fn assert_recovers_everything(&mut self) -> Result<()> {
        let (revision, expected) = read_keys(&self.primary.client().await?).await?;
        let report = self.promote(&[]).await?;
        ensure!(report["revision"] == revision, "{report}");
        ensure!(step(&report, "archived-writes-missing").is_err(), "{report}");
        let mut client = self.standby.client().await?;
        ensure!(values(read_keys(&client).await?.1) == values(expected), "{report}");
        ensure!(client.user_list().await?.users() == ["added"], "{report}");
        Ok(())
    }

    async fn log_with_another_learner(&mut self) -> Result<()> {
        let mut client = self.primary.client().await?;
        for member in self.primary.member_list().await? {
            if member.is_learner() {
                client.member_remove(member.id()).await?;
            }
        }
        self.syncer = self.archive.attach(&self.primary, None, &[]).await?;
        self.archive_one_write().await
    }

    /// Leaves the standby behind a gap, after which the only base has no confirmation.
    async fn with_unconfirmed_base() -> Result<(Self, Verdicts)> {
        let mut scene = Box::pin(Self::with_gap(Source::Raft)).await?;
        let earlier = scene.archive.files("base")?;
        Box::pin(scene.log_with_another_learner()).await?;
        scene.syncer.kill()?;
        let base = scene.archive.files("base")?.into_iter().find(|base| !earlier.contains(base));
        let verdicts = Verdicts::of(&base.context("no base after the gap")?)?;
        verdicts.add("unconfirmed")?;
        Ok((scene, verdicts))
    }

    async fn put_large_keys(&self, count: u8) -> Result<()> {
        let mut client = self.primary.client().await?;
        for number in 0..count {
            client.put(format!("large/{number}"), vec![number; 100_000], None).await?;
        }
        client.compact(read_keys(&client).await?.0, None).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_after_a_gap_is_recovered() -> Result<()> {
    let mut scene = Box::pin(Scene::with_gap(Source::Watch)).await?;
    Box::pin(scene.watch_again()).await?;
    Box::pin(scene.assert_recovers_everything()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_without_a_link_to_the_standbys_timeline_is_recovered() -> Result<()> {
    let mut scene = Box::pin(Scene::with_gap(Source::Raft)).await?;
    scene.archive = Archive::in_directory()?;
    Box::pin(scene.watch_again()).await?;
    let revision = scene.archive.wait_for(&scene.primary).await?;
    let expected = scene.lose_primary().await?;
    let url = format!("--archive={}", scene.archive.url);
    let preview = report("promote", &scene.standby, &["--dry-run", &url]).await?;
    ensure!(preview["archive"]["revision"] == revision, "{preview}");
    scene.assert_promotes_with(expected).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_was_recorded_without_the_standby_is_recovered() -> Result<()> {
    let mut scene = Box::pin(Scene::with_gap(Source::Raft)).await?;
    Box::pin(scene.log_with_another_learner()).await?;
    Box::pin(scene.assert_recovers_everything()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unconfirmed_state_is_announced_and_then_recovered() -> Result<()> {
    let (mut scene, _) = Box::pin(Scene::with_unconfirmed_base()).await?;
    let expected = scene.lose_primary().await?;
    let url = format!("--archive={}", scene.archive.url);
    let preview = report("promote", &scene.standby, &["--dry-run", &url]).await?;
    assert_contains_all(&preview["caveats"].to_string(), &["MAY BE WRONG", "has confirmed it"])?;
    let report = scene.assert_promotes_with(expected).await?;
    step(&report, "archived-state-doubtful").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_unconfirmed_state_of_a_distrusted_member_is_not_installed() -> Result<()> {
    let (mut scene, verdicts) = Box::pin(Scene::with_unconfirmed_base()).await?;
    verdicts.add(&format!("distrusted_{}", verdicts.member))?;
    scene.lose_primary().await?;
    let url = format!("--archive={}", scene.archive.url);
    let preview = report("promote", &scene.standby, &["--dry-run", &url]).await?;
    let stderr = stopped_failover(&scene.standby, &scene.archive).await?;
    assert_contains_all(&preview["caveats"].to_string(), &["WILL NOT BE RECOVERED"])?;
    let missing = missing_writes(&stderr)?;
    assert_contains_all(missing, &["distrusted"])?;
    let hint = stderr.lines().rfind(|line| line.contains("the primary's last state with"));
    let hint = hint.context(stderr.clone())?;
    let refusal = run_hint(&scene.standby, hint).await.err().context("the state is restored")?;
    assert_contains_all(&format!("{refusal:#}"), &["state-doubtful", "--accept-doubt"])?;
    let accepting = hint.replace("archived.db", "archived.db --accept-doubt");
    assert_contains_all(&run_hint(&scene.standby, &accepting).await?, &["12 keys"])?;
    let report = accept_loss(&scene.standby, &scene.archive).await?;
    let mut client = scene.standby.client().await?;
    ensure!(client.get("leased", None).await?.count() == 1, "{report}");
    ensure!(client.get("last", None).await?.count() == 0, "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_that_does_not_fit_is_reported_and_not_begun() -> Result<()> {
    let mut scene = Box::pin(Scene::with_gap(Source::Raft)).await?;
    scene.put_large_keys(90).await?;
    Box::pin(scene.log_with_another_learner()).await?;
    scene.lose_primary().await?;
    let stderr = stopped_failover(&scene.standby, &scene.archive).await?;
    assert_contains_all(missing_writes(&stderr)?, &["quota"])?;
    let report = accept_loss(&scene.standby, &scene.archive).await?;
    ensure!(report["missing_at_least"].as_u64() > Some(90), "{report}");
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found).len() == 21, "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_installation_is_completed() -> Result<()> {
    let mut scene = Box::pin(Scene::with_gap(Source::Raft)).await?;
    scene.put_large_keys(22).await?;
    Box::pin(scene.watch_again()).await?;
    scene.syncer.kill()?;
    scene.standby.restart(0).await?;
    let link = Link::to(&scene.standby.endpoints()).await?;
    link.pause_after(1_700_000);
    let args =
        ["promote", "--yes", "--force", "--ordered-writes=off", "--standby-endpoints", &link.url];
    tokio::select! {
        output = Box::pin(scene.archive.run(&args)) => anyhow::bail!("not held: {output:?}"),
        paused = link.wait_paused() => paused?,
    }
    drop(link);
    let refusal = report("promote", &scene.standby, &["--dry-run"]).await;
    ensure!(format!("{refusal:?}").contains("half installed"), "{refusal:?}");
    scene.standby.kill(0)?;
    Box::pin(scene.assert_recovers_everything()).await
}

async fn promote_with(standby: &Cluster, archive: &Archive) -> Result<Value> {
    let [url, key_file] = archive.options();
    report("promote", standby, &["--yes", &url, &key_file]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_hangs_after_its_first_response_is_waited_for_once() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let s3 = S3::start().await?;
    let archive = Archive::at(s3.url_via(&s3.endpoint()))?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    syncer.kill()?;
    primary.kill(0)?;
    let quirks = Quirks { hangs_at: Some("log"), ..Quirks::default() };
    let front = S3Front::start(&s3, quirks).await?;
    let started = Instant::now();
    let hanging = Archive::at(s3.url_via(&front.endpoint()))?;
    let report = promote_with(&standby, &hanging).await?;
    ensure!(started.elapsed() < bound(Duration::from_secs(15)));
    ensure!(step(&report, "archive-not-checked")?.contains("within 10s"), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_prefix_does_not_stand_in_for_the_whole_primary() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &["--include-prefix=app/"]).await?;
    for key in ["other", "app/key"] {
        primary.client().await?.put(key, "", None).await?;
    }
    wait_in_sync(&mut syncer, &primary).await?;
    archive.wait_for(&primary).await?;
    syncer.kill()?;
    primary.kill(0)?;
    promote_with(&standby, &archive).await?;
    let mut syncer = archive.instance_of(Source::Watch, &standby, None)?.spawn()?;
    let warns = |status: &Value| status["archive"]["warning"].is_string();
    syncer.wait_status("a second history", PATIENCE, warns).await?;
    let output = archive.run(&["restore", "plain.db"]).await?;
    ensure!(output.stderr.contains("timeline-ambiguous"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accident_that_a_restore_has_undone_is_not_recovered() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Raft, 1)).await?;
    scene.syncer.kill()?;
    scene.primary.kill(0)?;
    scene.primary = Cluster::builder(Version::V3_6).start().await?;
    restore_and_fail_over(scene).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_standby_of_a_watch_notices_a_restore_that_keeps_the_cluster_id() -> Result<()> {
    let mut scene = Scene::after_outage(Source::Watch, 1).await?;
    scene.syncer.kill()?;
    restore_and_fail_over(scene).await
}

/// Restores the primary to a revision before the deletion of the key `early`.
async fn restore_and_fail_over(mut scene: Scene) -> Result<()> {
    scene.archive.restore_into(&mut scene.primary, &["--until-revision=3"]).await?;
    Box::pin(scene.watch_again()).await?;
    let preview = scene.promote(&["--dry-run"]).await?;
    ensure!(preview["caveats"].to_string().contains("was restored"), "{preview}");
    let report = promote_with(&scene.standby, &scene.archive).await?;
    ensure!(scene.standby.client().await?.get("early", None).await?.count() == 1, "{report}");
    let printed = run_hint(&scene.standby, step(&report, "primary-was-restored")?).await?;
    ensure!(printed.contains("3 keys"), "{printed}");
    Ok(())
}

async fn run_hint(cluster: &Cluster, warning: &str) -> Result<String> {
    let command = warning.split('`').nth(1).context("no command")?;
    assert_contains_all(command, &["--archive", "--stream"])?;
    Terminal::new(cluster.binaries()?)?.run(command, "").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hint_for_an_unavailable_archive_works_once_it_returns() -> Result<()> {
    let fail_over = async |source, expected| {
        let archive = Archive::in_directory()?.encrypted()?;
        let mut scene = Box::pin(Scene::after_outage_in(archive, source, 1)).await?;
        scene.syncer.kill()?;
        let [mounted, away] = ["store", "away"].map(|name| scene.archive.path(name));
        std::fs::rename(&mounted, &away)?;
        let preview = scene.promote(&["--dry-run"]).await?;
        ensure!(preview["caveats"].to_string().contains("may be lost"), "{preview}");
        let report = promote_with(&scene.standby, &scene.archive).await?;
        std::fs::rename(away, mounted)?;
        let hint = step(&report, "archive-not-checked")?;
        assert_contains_all(hint, &["--archive-key-file"])?;
        let printed = run_hint(&scene.standby, hint).await?;
        assert_contains_all(&printed, &[expected])
    };
    let of_log = Box::pin(fail_over(Source::Raft, "2 keys"));
    let of_watch = Box::pin(fail_over(Source::Watch, "timeline"));
    tokio::try_join!(of_log, of_watch).map(drop)
}

/// The standby is seeded, and then misses `writes` puts, of which the log has the first.
async fn aligned_scene(writes: usize) -> Result<Scene> {
    seeded_scene(&["second"], writes).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seed_that_has_replicated_nothing_gets_the_archived_writes() -> Result<()> {
    let mut scene = seeded_scene(&[], 3).await?;
    let (_, expected) = read_keys(&scene.primary.client().await?).await?;
    let report = scene.promote(&[]).await?;
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found) == values(expected), "{report}");
    Ok(())
}

async fn seeded_scene(replicated_keys: &[&str], writes: usize) -> Result<Scene> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut client = primary.client().await?;
    client.put("first", "", None).await?;
    seed(&primary, &mut standby, &[]).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    for key in replicated_keys {
        client.put(*key, "", None).await?;
    }
    wait_in_sync(&mut syncer, &primary).await?;
    standby.kill(0)?;
    for number in 0..writes {
        client.put(format!("key/{number}"), vec![1; 1_000], None).await?;
    }
    archive.wait_for(&primary).await?;
    syncer.kill()?;
    Ok(Scene { archive, primary, standby, syncer })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_recovered_write_keeps_its_revision() -> Result<()> {
    let mut scene = Box::pin(aligned_scene(3)).await?;
    let (_, expected) = read_keys(&scene.primary.client().await?).await?;
    scene.promote(&[]).await?;
    let (_, mut found) = read_keys(&scene.standby.client().await?).await?;
    found.retain(|key, _| !key.starts_with(META_PREFIX));
    ensure!(found == expected, "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_not_applied_again_after_a_part_of_a_snapshots_history() -> Result<()> {
    let mut scene = Box::pin(aligned_scene(600)).await?;
    let (_, expected) = read_keys(&scene.primary.client().await?).await?;
    scene.primary.save(0, &scene.archive.path("primary.db")).await?;
    scene.standby.restart(0).await?;
    let link = Link::to(&scene.standby.endpoints()).await?;
    link.pause_after(100_000);
    let id = format!("--primary-cluster-id={:x}", scene.primary.cluster_id().await?);
    let endpoints = format!("--standby-endpoints={}", link.url);
    // Ordered writes would bypass the link.
    let args = ["replay", "--snapshot=primary.db", &id, &endpoints, "--ordered-writes=off"];
    tokio::select! {
        output = Box::pin(scene.archive.run(&args)) => anyhow::bail!("not held: {output:?}"),
        paused = link.wait_paused() => paused?,
    }
    drop(link);
    let replayed = values(read_keys(&scene.standby.client().await?).await?.1).len();
    ensure!((3..100).contains(&replayed), "{replayed}");
    scene.standby.kill(0)?;
    let report = scene.promote(&[]).await?;
    let (_, found) = read_keys(&scene.standby.client().await?).await?;
    ensure!(values(found) == values(expected), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_is_recovered_from_a_copy_without_the_empty_objects() -> Result<()> {
    let mut scene = Box::pin(Scene::after_outage(Source::Watch, 1)).await?;
    let expected = scene.lose_primary().await?;
    std::fs::remove_dir_all(scene.archive.path(&format!("store/{STREAM}/v2")))?;
    scene.assert_promotes_with(expected).await.map(drop)
}
