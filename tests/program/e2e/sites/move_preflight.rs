//! What `switch`, `promote`, `rejoin` and `detach` find out before they change anything.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Capture as _, Cluster, NamedSites, PATIENCE, SMALL_MARGIN, Source, Terminal, Version, clusters,
    eventually, fill,
};
use serde_json::Value;

use super::configured;

fn has_caveat(forecast: &Value, subject: &str) -> bool {
    let mut caveats = forecast["caveats"].as_array().into_iter().flatten();
    caveats.any(|caveat| caveat["subject"] == subject)
}

async fn protected() -> Result<NamedSites> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    Ok(sites)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_hook_stops_only_a_switchover() -> Result<()> {
    let sites = protected().await?;
    let file = sites.path("instance-0.yaml");
    let text = std::fs::read_to_string(&file)?;
    std::fs::write(file, text.replace("on-open: echo", "on-open: ./missing.sh"))?;
    sites.try_run("switch --to berlin --yes").await?.assert_code(64)?;
    sites.put(Paris, "not frozen").await?;
    let forecast = sites.report("promote --to berlin --force --dry-run").await?;
    ensure!(has_caveat(&forecast, "hook"), "{forecast}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_without_a_way_back_stops_only_a_switchover() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let unknown = Version::V3_5.binaries()?.with_unknown_minor_version(directory.path())?;
    let cluster = || Cluster::builder(Version::V3_5);
    let both = tokio::try_join!(cluster().start(), cluster().start_from(unknown))?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    let checks = sites.run("attach --to berlin --yes").await?;
    ensure!(checks.contains("etcd 3.9."), "{checks}");
    sites.restart_instance(0)?;
    sites.wait_replicating(Paris).await?;
    let is_risk = |status: &Value| status["failover_risks"][0]["check"] == "standby_version";
    sites.wait_status("the risk", is_risk).await?;

    let id = "standby-version-unsupported";
    sites.refusal("switch --to berlin --dry-run", id).await?;
    for words in ["promote", "switch"] {
        let words = format!("{words} --to berlin --force --dry-run");
        let forecast = sites.report(&words).await?;
        ensure!(has_caveat(&forecast, "version"), "{forecast}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_beyond_the_default_message_size_are_announced() -> Result<()> {
    let sites = protected().await?;
    let mut paris = sites[Paris].client().await?;
    let lease = paris.lease_grant(600, None).await?.id();
    for count in [400, 600] {
        fill(&sites[Paris], count, |_| (8_000, lease)).await?;
        sites.wait_protected(Paris).await?;
        let forecast = sites.report("switch --to berlin --dry-run").await?;
        ensure!(forecast["repeated_puts"]["leased_keys"] == count);
        ensure!(has_caveat(&forecast, "watches") == (count == 600));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_recovered_from_a_corrupt_member() -> Result<()> {
    let mut sites = protected().await?;
    sites.kill_instance(0);
    sites.put(Paris, "doubtful").await?;
    let status = sites[Paris].status(0).await?;
    let mut options = AlarmOptions::new();
    options.with_member(status.header().context("no header")?.member_id());
    let mut paris = sites[Paris].client().await?;
    paris.alarm(AlarmAction::Activate, AlarmType::Corrupt, Some(options)).await?;

    let forecast = sites.try_run("promote --to berlin --dry-run").await?;
    let printed = forecast.stderr;
    ensure!(printed.contains("corrupt member has WILL BE LOST"), "{printed}");
    let report = sites.report("promote --to berlin").await?;
    ensure!(report["missing_at_least"].as_u64() > Some(0), "{report}");
    ensure!(!sites.has(Berlin, "doubtful").await?);
    Ok(())
}

/// With the tests' margin of 200, each second without contact adds 4 revisions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_margin_of_a_failover_covers_the_time_without_contact() -> Result<()> {
    let mut sites = protected().await?;
    sites.kill_instance(0);
    let mut paris = sites[Paris].client().await?;
    let mut seen = 0;
    for _ in 0..220 {
        let put = paris.put("unreplicated", "", None).await?;
        seen = put.header().context("no header")?.revision();
    }
    tokio::time::sleep(Duration::from_secs(7)).await;
    sites[Paris].kill_all()?;

    // This margin alone is just within what a failover expects to write.
    let mut dry_run = sites.subcommand("promote --to berlin --dry-run");
    let forecast = dry_run.env(SMALL_MARGIN[0].0, "230000").capture().await?;
    let printed = forecast.stderr;
    ensure!(printed.contains("Clients:    RESTART ALL"), "{printed}");

    let report = sites.report("promote --to berlin").await?;
    ensure!(report["told_up_to"].as_i64() >= Some(seen), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_primary_does_not_count_as_out_of_contact() -> Result<()> {
    const IDLE_SECONDS: u64 = 20;
    let mut sites = protected().await?;
    tokio::time::sleep(Duration::from_secs(IDLE_SECONDS)).await;
    sites[Paris].kill_all()?;
    let killed = tokio::time::Instant::now();
    let report =
        eventually("the failover", PATIENCE, async || sites.report("promote --to berlin").await);
    let report = report.await?;
    let number = |name: &str| report[name].as_u64().context("no number");
    let seconds = (number("told_up_to")? - number("revision")? - 200) / 4;
    let counted_max = killed.elapsed().as_secs() + IDLE_SECONDS / 4;
    ensure!(seconds <= counted_max, "{seconds} s: {report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_detach_know_of_a_switchover_at_once() -> Result<()> {
    let sites = protected().await?;
    sites.report("switch --to berlin").await?;
    let status = sites.try_run("status").await?.stdout;
    ensure!(status.contains("rejoin paris"), "{status}");
    ensure!(!status.contains("--abort"), "{status}");

    ensure!(sites.report("detach").await?["removed"] == true);
    ensure!(sites.learners(Paris).await?.is_empty());
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_site_has_deleted_nothing_and_its_writes_can_be_copied() -> Result<()> {
    let mut sites = protected().await?;
    sites.report("switch --to berlin").await?;
    sites.kill_instance(0);
    let asks_for_restart = |forecast: &Value| {
        forecast["warnings"].to_string().contains("RESTART THE CLIENTS THAT READ FROM paris")
    };
    ensure!(!asks_for_restart(&sites.report("rejoin paris --dry-run").await?));
    sites.empty(Paris).await?;
    ensure!(asks_for_restart(&sites.report("rejoin paris --dry-run").await?));
    sites.put(Paris, "probe").await?;
    let lost = &sites.report("rejoin paris --dry-run").await?["lost_writes"];
    ensure!(lost["written"] == serde_json::json!(["probe"]), "{lost}");
    ensure!(lost["deleted"] == serde_json::json!([]), "{lost}");

    sites.restart_instance(0)?;
    let directory = sites.path("");
    let words = format!("rejoin paris --yes --dir={}", directory.display());
    let printed = sites.try_run(&words).await?.stderr;
    let mut terminal = Terminal::new(sites[Paris].binaries()?)?;
    let file = sites.path("instance-0.yaml");
    terminal.export("ETCD_SYNCER_CONFIG", file.display().to_string());
    ensure!(printed.contains("undo --snapshot="), "{printed}");
    let printed = printed.replace("--prefix=PREFIX", "--prefix=probe");
    terminal.paste(&printed, &["undo"]).await?;
    ensure!(sites[Berlin].client().await?.get("probe", None).await?.count() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_a_full_primary_advises_no_disarm() -> Result<()> {
    let small = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=1000000"]);
    let mut sites = NamedSites::configure(clusters(small, Version::V3_6).await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    let mut paris = sites[Paris].client().await?;
    let filling = eventually("the primary is full", PATIENCE, async || {
        let put = paris.put("large", vec![0; 200_000], None);
        put.await.err().context("the put has succeeded")
    });
    filling.await?;
    let output = sites.try_run("switch --to berlin --yes").await?;
    output.assert_success()?;
    let printed = &output.stderr;
    ensure!(printed.contains("cannot record"), "{printed}");
    ensure!(!printed.contains("disarm"), "{printed}");
    Ok(())
}
