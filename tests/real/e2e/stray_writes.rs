//! Tests stray writes, which other clients make to a standby before its promotion. They must be
//! detected, saved to a file and repaired.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, PutOptions};
use etcd_syncer::etcd::base64;
use serde_json::Value;

use crate::harness::{
    Cluster, Login, Source, Syncer, Version, attach_within, command, eventually, primary_args,
    read_keys, report, run_until_step, run_until_step_with, seed, wait_in_sync,
};

const SOON: Duration = Duration::from_secs(20);
const COUNTER: &str = "etcd_syncer_stray_writes_total";
const KEYS: [&str; 3] = ["app/changed", "app/deleted", "app/leased"];
/// The records that [`write_strays`] leaves in `stray-writes.jsonl`.
const SAVED: [&str; 4] = [
    "put app/changed stray-secret",
    "put app/added\\n stray-secret",
    "delete app/deleted",
    "put app/leased right (leased)",
];

struct Pair {
    primary: Cluster,
    standby: Cluster,
    syncer: Syncer,
}

#[derive(Default)]
struct Setup<'a> {
    login: Option<Login>,
    is_ordered: bool,
    is_watch: bool,
    has_primary_endpoints: bool,
    args: &'a [&'a str],
}

impl Pair {
    /// Starts a standby that is in sync. If `setup.args` is empty, the standby is seeded and thus
    /// aligned.
    async fn start(version: Version, setup: Setup<'_>) -> Result<Self> {
        let cluster = || {
            let builder = Cluster::builder(version);
            match setup.login {
                Some(login) => builder.secured(login).start(),
                None => builder.start(),
            }
        };
        let (primary, mut standby) = tokio::try_join!(cluster(), cluster())?;
        let mut client = primary.client().await?;
        for key in KEYS {
            client.put(key, "right", None).await?;
        }
        if setup.args.is_empty() {
            seed(&primary, &mut standby, &[]).await?;
        }
        let mut builder = Syncer::builder(&primary, &standby)?.args(setup.args.iter().copied());
        if setup.is_watch {
            builder = builder.source(Source::Watch);
        }
        if setup.has_primary_endpoints {
            builder = builder.args(primary_args(&primary)?);
        }
        if let Some(password) = primary.security().and_then(|it| it.password()) {
            builder = builder.env("ETCD_SYNCER_PRIMARY_PASSWORD", password);
        }
        if setup.is_ordered {
            builder = builder.args(standby.ordered_args()?);
        }
        let (mut syncer, _) = Box::pin(attach_within(&primary, builder, SOON)).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        Ok(Self {
            primary,
            standby,
            syncer,
        })
    }

    fn file(&self) -> PathBuf {
        self.syncer.data_dir().join("stray-writes.jsonl")
    }

    fn primary_endpoints(&self) -> String {
        let urls = self.primary.endpoints();
        format!("--primary-endpoints={urls}")
    }

    async fn wait_repaired(&mut self, total: u64) -> Result<()> {
        let is_repaired = |status: &Value| {
            status["stray_writes"]["total"] == total && status["not_in_sync"].is_null()
        };
        let waiting = self.syncer.wait_status("the repair", SOON, is_repaired);
        waiting.await?;
        assert_right(&self.standby).await
    }

    /// Waits for two more polls of the standby, then asserts that the count of stray writes is
    /// still `total`.
    async fn assert_no_more_than(&self, total: u32) -> Result<()> {
        tokio::time::sleep(Duration::from_millis(2_200)).await;
        let counted = self.syncer.metric(COUNTER).await?;
        ensure!(counted == f64::from(total), "{}", self.syncer.log()?);
        Ok(())
    }

    async fn stop(&mut self) -> Result<()> {
        self.syncer.terminate()?;
        self.syncer.wait_exit(SOON).await.map(drop)
    }
}

async fn write_strays(standby: &Cluster) -> Result<Client> {
    let mut client = standby.client().await?;
    client.put("app/changed", "stray-secret", None).await?;
    client.put("app/added\n", "stray-secret", None).await?;
    client.delete("app/deleted", None).await?;
    let lease = client.lease_grant(3600, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    client.put("app/leased", "right", Some(leased)).await?;
    Ok(client)
}

/// Returns the keys under `app/`, with their values and leases.
async fn app(cluster: &Cluster) -> Result<Vec<String>> {
    let prefix = etcd_client::GetOptions::new().with_prefix();
    let found = cluster.client().await?.get("app/", Some(prefix)).await?;
    let line = |kv: &etcd_client::KeyValue| {
        let (key, value) = (kv.key().escape_ascii(), kv.value().escape_ascii());
        format!("{key} {value} {}", kv.lease())
    };
    Ok(found.kvs().iter().map(line).collect())
}

async fn assert_right(standby: &Cluster) -> Result<()> {
    let found = app(standby).await?;
    let right = KEYS.map(|key| format!("{key} right 0"));
    ensure!(found == right, "{found:?}");
    Ok(())
}

fn saved(file: &Path) -> Result<Vec<String>> {
    ensure!(std::fs::metadata(file)?.permissions().mode() & 0o777 == 0o600);
    let shown = |line: &str| {
        let record: Value = serde_json::from_str(line)?;
        let text = |field: &str| record[field].as_str();
        let words = [text("operation"), text("key")].map(Option::unwrap_or_default);
        let mut shown = words.join(" ");
        if let Some(value) = text("value_base64") {
            let value = base64::decode(value).context("not base64")?;
            shown += &format!(" {}", String::from_utf8(value)?);
        }
        Ok(shown + text("lease").map_or("", |_| " (leased)"))
    };
    std::fs::read_to_string(file)?.lines().map(shown).collect()
}

/// Reads and removes the file of stray writes whose path is in a command's output.
fn saved_by_command(printed: &str) -> Result<Vec<String>> {
    let (_, rest) = printed
        .split_once("saved in ")
        .context(printed.to_owned())?;
    let (name, _) = rest.split_once(".jsonl").context(printed.to_owned())?;
    let file = PathBuf::from(format!("{name}.jsonl"));
    let saved = saved(&file);
    std::fs::remove_file(file)?;
    saved
}

async fn compact_all(client: &mut Client) -> Result<()> {
    let (revision, _) = read_keys(client).await?;
    client.compact(revision, None).await?;
    Ok(())
}

/// Writes to `busy/` until the task is aborted.
fn keep_writing(mut client: Client) -> tokio::task::JoinHandle<Result<()>> {
    tokio::spawn(async move {
        for number in 0.. {
            let key = format!("busy/{}", number % 20);
            client.put(key, number.to_string(), None).await?;
        }
        Ok(())
    })
}

/// Runs on etcd 3.4.23, which sends a watch's progress notification too early. The correct values
/// come from the standby's MVCC history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_standby_is_repaired_before_and_after_a_restart() -> Result<()> {
    let mut pair = Box::pin(Pair::start(Version::V3_4, Setup::default())).await?;
    write_strays(&pair.standby).await?;
    pair.wait_repaired(4).await?;
    ensure!(saved(&pair.file())? == SAVED);
    let (log, metrics) = (pair.syncer.log()?, pair.syncer.metrics().await?);
    ensure!(log.contains("app/added\\n"), "{log}");
    ensure!(!log.contains("stray-secret") && !metrics.contains("stray-secret"));

    // Replication overwrites one of these stray writes before the restarted instance can see it.
    pair.stop().await?;
    let mut client = pair.standby.client().await?;
    client.put("app/changed", "overwritten", None).await?;
    client.delete("app/deleted", None).await?;
    let mut client = pair.primary.client().await?;
    let put = client.put("app/changed", "right", None).await?;
    let revision = put.header().context("a header")?.revision();
    client.compact(revision, None).await?;
    pair.syncer.respawn()?;
    pair.wait_repaired(2).await?;
    let later = ["put app/changed overwritten", "delete app/deleted"];
    let saved = saved(&pair.file())?;
    ensure!(saved == [&SAVED[..], &later].concat(), "{saved:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_standby_with_ordered_writes_and_auth_is_repaired() -> Result<()> {
    let setup = Setup {
        login: Some(Login::Passwords),
        is_ordered: true,
        has_primary_endpoints: true,
        ..Setup::default()
    };
    let mut pair = Box::pin(Pair::start(Version::V3_6, setup)).await?;
    let client = pair.primary.client().await?;
    let writers = [(); 4].map(|()| keep_writing(client.clone()));
    let has_chains = |status: &Value| status["ordered_writes"]["proposed"].as_u64() > Some(0);
    let waiting = pair.syncer.wait_status("ordered writes", SOON, has_chains);
    waiting.await?;
    write_strays(&pair.standby).await?;
    pair.wait_repaired(4).await?;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    pair.assert_no_more_than(4).await?;
    ensure!(saved(&pair.file())? == SAVED);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_outside_the_scope_of_a_watch_are_not_stray() -> Result<()> {
    let setup = Setup {
        is_watch: true,
        args: &["--include-prefix=app/", "--revisions=any"],
        ..Setup::default()
    };
    let mut pair = Box::pin(Pair::start(Version::V3_7, setup)).await?;
    let builder = Syncer::builder(&pair.primary, &pair.standby)?.source(Source::Watch);
    let builder = builder.stream("other").args(["--include-prefix=busy/"]);
    let (other, _) = Box::pin(attach_within(&pair.primary, builder, SOON)).await?;
    let writer = keep_writing(pair.primary.client().await?);
    let mut client = write_strays(&pair.standby).await?;
    client.put("theirs", "kept", None).await?;
    pair.wait_repaired(4).await?;
    pair.assert_no_more_than(4).await?;
    writer.abort();
    ensure!(other.metric(COUNTER).await? == 0.0, "{}", other.log()?);
    ensure!(client.get("theirs", None).await?.count() == 1);
    for log in [pair.syncer.log()?, other.log()?] {
        ensure!(!log.contains("all keys"), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_history_all_keys_are_compared() -> Result<()> {
    let setup = Setup {
        has_primary_endpoints: true,
        args: &["--revisions=any", "--check-every=0s"],
        ..Setup::default()
    };
    let mut pair = Box::pin(Pair::start(Version::V3_5, setup)).await?;
    pair.stop().await?;
    compact_all(&mut write_strays(&pair.standby).await?).await?;
    pair.syncer.respawn()?;
    pair.wait_repaired(4).await?;
    let (mut saved, mut expected) = (saved(&pair.file())?, SAVED);
    saved.sort();
    expected.sort_unstable();
    ensure!(saved == expected, "{saved:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsaved_stray_writes_are_not_repaired_and_block_a_switchover() -> Result<()> {
    let mut pair = Box::pin(Pair::start(Version::V3_5, Setup::default())).await?;
    std::fs::create_dir(pair.file())?;
    write_strays(&pair.standby).await?;
    let written = app(&pair.standby).await?;
    eventually("a report", SOON, async || {
        let response = pair.syncer.get("/insync").await?;
        let is_reported = response.status == 503 && response.body.contains("cannot be saved");
        ensure!(is_reported, "{response:?}");
        Ok(())
    })
    .await?;

    let urls = pair.primary_endpoints();
    let (dry_run, real) = (["--dry-run", &urls], ["--yes", &urls]);
    let (dry_run, real) = tokio::try_join!(
        command("switch", &pair.standby, &dry_run),
        command("switch", &pair.standby, &real)
    )?;
    for refused in [dry_run, real] {
        let printed = String::from_utf8_lossy(&refused.stderr);
        let is_named = printed.contains("4 keys (app/added\\n, app/changed");
        ensure!(!refused.status.success() && is_named, "{printed}");
    }
    pair.primary.client().await?.put("x", "", None).await?;
    ensure!(app(&pair.standby).await? == written);

    std::fs::remove_dir(pair.file())?;
    report("switch", &pair.standby, &["--yes", &urls]).await?;
    ensure!(saved(&pair.file())? == SAVED);
    pair.syncer.kill()?;
    assert_right(&pair.standby).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_repairs_writes_just_before_the_fence() -> Result<()> {
    let pair = Box::pin(Pair::start(Version::V3_6, Setup::default())).await?;
    let args = ["--yes", &pair.primary_endpoints()];
    let switching = run_until_step("switch", &pair.standby, &args, "froze the primary").await?;
    write_strays(&pair.standby).await?;
    let (has_succeeded, printed) = switching.finish().await?;
    ensure!(has_succeeded, "{printed}");
    ensure!(
        printed.contains("repaired stray writes to 4 keys"),
        "{printed}"
    );
    ensure!(saved_by_command(&printed)? == SAVED);
    assert_right(&pair.standby).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_that_cannot_save_late_writes_unfreezes_the_primary() -> Result<()> {
    let pair = Box::pin(Pair::start(Version::V3_6, Setup::default())).await?;
    let args = ["--yes", &pair.primary_endpoints()];
    let missing = pair.syncer.data_dir().join("missing");
    let (envs, step) = ([("TMPDIR", missing.as_os_str())], "froze the primary");
    let switching = run_until_step_with("switch", &pair.standby, &args, &envs, step).await?;
    write_strays(&pair.standby).await?;
    let written = app(&pair.standby).await?;
    let (has_succeeded, printed) = switching.finish().await?;
    let is_named =
        printed.contains("NOT REPAIRED in 4 keys") && printed.contains("cannot be saved");
    ensure!(!has_succeeded && is_named, "{printed}");
    pair.primary.client().await?.put("x", "", None).await?;
    ensure!(app(&pair.standby).await? == written);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promote_repairs_what_it_can_and_reports_the_rest() -> Result<()> {
    for has_history in [true, false] {
        let mut pair = Box::pin(Pair::start(Version::V3_7, Setup::default())).await?;
        pair.syncer.kill()?;
        pair.primary.kill(0)?;
        let mut client = write_strays(&pair.standby).await?;
        if !has_history {
            compact_all(&mut client).await?;
        }
        let forecast = report("promote", &pair.standby, &["--dry-run"]).await?;
        let caveats = forecast["caveats"].to_string();
        ensure!(caveats.contains("4 keys (app/added"), "{forecast}");

        let promoted = report("promote", &pair.standby, &["--yes"]).await?;
        let steps = promoted["steps"].to_string();
        ensure!(saved_by_command(&steps)?.len() == 4);
        if has_history {
            ensure!(steps.contains("repaired stray writes to 4 keys"), "{steps}");
            assert_right(&pair.standby).await?;
        } else {
            let named = "NOT REPAIRED in 2 keys (app/changed, app/deleted)";
            ensure!(steps.contains(named), "{steps}");
            let found = app(&pair.standby).await?;
            ensure!(found == ["app/changed stray-secret 0", "app/leased right 0"]);
        }
    }
    Ok(())
}

/// This happens behind a load balancer that has the standby as its backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_keeps_writing_does_not_block_a_failover() -> Result<()> {
    let mut pair = Box::pin(Pair::start(Version::V3_5, Setup::default())).await?;
    pair.primary.kill(0)?;
    let writer = keep_writing(pair.standby.client().await?);
    let is_found = |status: &Value| status["stray_writes"]["total"].as_u64() > Some(0);
    pair.syncer.wait_status("a finding", SOON, is_found).await?;
    let promoted = report("promote", &pair.standby, &["--yes"]).await?;
    writer.abort();
    let steps = promoted["steps"].to_string();
    ensure!(!saved_by_command(&steps)?.is_empty());
    ensure!(steps.contains("STRAY WRITES WERE KEPT: "), "{steps}");
    Ok(())
}
