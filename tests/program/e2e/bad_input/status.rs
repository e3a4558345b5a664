//! Tests the output and exit codes of `etcd-syncer status`.

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    PATIENCE, Pair, Terminal, assert_wording, attach_pair, binary, clusters, command, eventually,
    free_port, wait_same_keys_and_values,
};
use serde_json::Value;

use super::{V3_7, assert_contains_all, assert_stops, learner_id, one_member, run};

/// Runs `status` until it exits with `code` and prints all of `facts`. Returns its output.
async fn wait_shown(args: &[&str], code: i32, facts: &[&str]) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let args = [&["status", "--verbose"], args].concat();
    eventually("`status` shows the expected state", PATIENCE, async || {
        let output = run(directory.path(), &args, &[]).await?;
        output.assert_code(code)?;
        let printed = output.printed();
        assert_contains_all(&printed, facts)?;
        Ok(printed)
    })
    .await
}

/// Runs `status --json` until it exits with `code` and `accepts` its report. Returns the report.
async fn wait_report(
    args: &[&str],
    envs: &[(&str, &str)],
    code: i32,
    accepts: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let directory = tempfile::tempdir()?;
    let args = [&["status", "--json"], args].concat();
    eventually("`status` reports the expected state", PATIENCE, async || {
        let output = run(directory.path(), &args, envs).await?;
        let report = output.json()?;
        ensure!(output.code == Some(code) && accepts(&report), "{output:?}");
        Ok(report)
    })
    .await
}

/// An instance's rows, without the rows and the estimate that depend on timing.
fn stable_rows(text: &str) -> String {
    let evidence = text.lines().skip_while(|row| !row.starts_with("in sync"));
    let rows = text.lines().take_while(|row| !row.starts_with("events")).chain(evidence);
    let rows = rows.filter(|row| !row.starts_with("check") && !row.starts_with("revisions"));
    let rows = rows.map(|row| match (row.split_once(" ("), row.split_once(')')) {
        (Some((before, _)), Some((_, after))) if row.starts_with("headroom") => {
            format!("{before}{after}\n")
        }
        _ => format!("{row}\n"),
    });
    rows.collect()
}

/// A table without its padding, which depends on the length of the addresses.
fn unpadded(table: &str) -> String {
    let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "));
    rows.map(|row| row + "\n").collect()
}

#[tokio::test]
async fn status_shows_a_running_instance_as_text_and_as_json() -> Result<()> {
    let Pair { mut syncer, primary, standby } = Pair::start(V3_7, V3_7).await?;
    let is_settled =
        |status: &Value| status["scope_keys"]["standby"] == 0 && status["loss"]["entries"] == 0;
    syncer.wait_status("the keys are counted", PATIENCE, is_settled).await?;
    let address = syncer.status_address();
    let args = ["status", "--listen-status", &address];
    let url = syncer.peer_url();
    let cluster = format!("{:x}", standby.cluster_id().await?);
    let facts = [&url, &cluster, " 0 keys", " 0 leases", "\nheadroom ", "\ncheck ", "\nevents "];
    let text = wait_shown(&args[1..], 0, &facts).await?;
    assert_wording("status-of-an-instance", &stable_rows(&text));

    // The address can also come from the environment.
    let envs = [("ETCD_SYNCER_LISTEN_STATUS", address.as_str())];
    let member = format!("{:x}", learner_id(&primary).await?);
    let shown = wait_report(&[], &envs, 0, |report| report["member_id"] == member).await?;
    let page = syncer.status().await?;
    for field in ["phase", "raft", "revision", "entries", "loss", "headroom"] {
        let keys = |value: &Value| value[field].as_object().map(|map| map.len());
        ensure!(keys(&shown) == keys(&page), "{field}: {shown} and {page}");
    }

    let narrow = format!("stty cols 60 rows 24; NO_COLOR=1 etcd-syncer {} || true", args.join(" "));
    let shown = Terminal::new(standby.binaries()?)?.run(&narrow, "").await?;
    ensure!(
        shown.contains("at risk") && shown.lines().all(|line| line.chars().count() <= 60),
        "{shown}"
    );

    // Stdout is a closed pipe, as after `| head` has exited.
    let watch = [&args[..], &["--watch"]].concat();
    for args in [&args[..], &watch, &["completions", "bash"], &["version"], &["-h"]] {
        let (_, closed) = std::io::pipe()?;
        let mut program = tokio::process::Command::new(binary());
        program.args(args).stdout(closed).stderr(std::process::Stdio::piped());
        let exiting = program.kill_on_drop(true).spawn()?.wait_with_output();
        let output = tokio::time::timeout(PATIENCE, exiting).await??;
        ensure!(output.stderr.is_empty() && output.status.code().is_some(), "{args:?}: {output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_of_a_standby_shows_its_streams() -> Result<()> {
    let primary = one_member().catch_up_entries(70_000);
    let (mut primary, mut standby) = clusters(primary, V3_7).await?;
    let primary_flag = format!("--primary-endpoints={}", primary.endpoints());
    let standby_flag = format!("--standby-endpoints={}", standby.endpoints());
    let closed_port = format!("--listen-status=127.0.0.1:{}", free_port()?);
    let flags = [standby_flag.as_str(), &closed_port, &primary_flag];
    let mut tables = wait_shown(&flags, 1, &[": 0 streams"]).await?;

    let args = [&primary_flag, "--check-every=1s", "--lock-ttl=10m"];
    let [mut active, mut passive] = attach_pair(&primary, &standby, &args).await?;
    primary.client().await?.put("a", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    // The instance is found at the address that it published.
    let address = active.status_address();
    let facts = [" 0 entries", "1 active, 1 passive", &address, "1 stream, 1 "];
    tables += &wait_shown(&flags, 0, &facts).await?;
    let is_checked = |report: &Value| {
        let writer = &report["streams"][0]["writer"];
        let check = &writer["check"];
        writer["url"] == active.peer_url() && check["keys"] == 1 && check["differed"] == 0
    };
    wait_report(&flags[..2], &[], 0, is_checked).await?;
    active.pause()?;
    tables += &wait_shown(&flags, 2, &[" 0 revisions", "1 active, 1 passive"]).await?;
    active.resume()?;
    // The headroom is derived from the primary's flag for catch-up entries.
    wait_shown(&["--listen-status", &address], 0, &[" 70,000 "]).await?;

    assert_stops(&mut passive).await?;
    assert_stops(&mut active).await?;
    primary.client().await?.put("b", "", None).await?;
    tables += &wait_shown(&flags, 1, &[" 1 revision ", "0 active"]).await?;

    primary.kill(0)?;
    let promoted = command("promote", &standby, &["--yes"]).await?;
    promoted.assert_success()?;
    let mut client = standby.client().await?;
    client.put("-etcd-syncer-meta-/test0/checkpoint", "x", None).await?;
    tables += &wait_shown(&flags, 1, &["2 streams"]).await?;
    assert_wording("status-of-a-standby", &unpadded(&tables));
    let has_both_states = |report: &Value| {
        let streams = &report["streams"];
        streams[0]["state"] == "promoted" && streams[1]["state"] == "unreadable"
    };
    wait_report(&flags[..2], &[], 1, has_both_states).await?;
    standby.kill(0)?;
    wait_shown(&flags, 2, &["onnection refused"]).await?;
    Ok(())
}
