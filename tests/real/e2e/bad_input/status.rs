//! Tests the output and exit codes of `etcd-syncer status`.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{SOON, assert_contains_all, one_member, pair, run, streaming};
use crate::harness::{
    Syncer, Terminal, attach_pair, binary, command, eventually, free_port,
    wait_same_keys_and_values,
};

#[tokio::test]
async fn status_shows_a_running_instance_as_text_and_as_json() -> Result<()> {
    let (primary, standby) = pair().await?;
    let (syncer, learner) = streaming(&primary, Syncer::builder(&primary, &standby)?).await?;
    let directory = tempfile::tempdir()?;
    let address = syncer.status_address();
    let args = ["status", "--listen-status", &address];
    let output = run(directory.path(), &args, &[]).await?;
    ensure!(output.status.success(), "{output:?}");
    let theirs = standby.cluster_id().await?;
    let text = String::from_utf8(output.stdout)?;
    let lines = [
        "in sync     yes, according to the leader (revisions are not verified)\n".to_owned(),
        "  hint: set --primary-endpoints".to_owned(),
        "stream      test, streaming".to_owned(),
        "at risk     nothing: no unreplicated writes".to_owned(),
        "headroom    ".to_owned(),
        "; a longer outage needs a snapshot".to_owned(),
        format!(
            "instance    {} is active; no passive instance is configured",
            syncer.peer_url()
        ),
        format!("standby     {theirs:x}: 0 keys in scope (counted every minute), 0 leases\n"),
        "check       ".to_owned(),
        "events      ".to_owned(),
    ];
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    assert_contains_all(&text, &lines)?;
    ensure!(!text.contains("WARNING"), "{text}");

    // The address can also come from the environment.
    let env = [("ETCD_SYNCER_LISTEN_STATUS", address.as_str())];
    let output = run(directory.path(), &["status", "--json"], &env).await?;
    ensure!(output.status.success(), "{output:?}");
    let shown: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(shown["member_id"] == format!("{learner:x}"), "{shown}");
    let page = syncer.status().await?;
    for field in ["phase", "raft", "revision", "entries", "loss", "headroom"] {
        let keys = |value: &Value| value[field].as_object().map(|map| map.len());
        ensure!(keys(&shown) == keys(&page), "{field}: {shown} and {page}");
    }

    let narrow = format!(
        "stty cols 60 rows 24; NO_COLOR=1 etcd-syncer {} || true",
        args.join(" ")
    );
    let shown = Terminal::new(standby.binaries()?)?.run(&narrow, "").await?;
    ensure!(
        shown.contains("at risk") && shown.lines().all(|line| line.len() <= 60),
        "{shown}"
    );

    // Stdout is a closed pipe, as after `| head` has exited.
    let watch = [&args[..], &["--watch"]].concat();
    for args in [
        &args[..],
        &watch,
        &["completions", "bash"],
        &["version"],
        &["-h"],
    ] {
        let (_, closed) = std::io::pipe()?;
        let mut program = tokio::process::Command::new(binary());
        program
            .args(args)
            .stdout(closed)
            .stderr(std::process::Stdio::piped());
        let ending = program.kill_on_drop(true).spawn()?.wait_with_output();
        let output = tokio::time::timeout(SOON, ending).await??;
        ensure!(
            output.stderr.is_empty() && output.status.code().is_some(),
            "{args:?}: {output:?}"
        );
    }
    Ok(())
}

/// Waits until `status` exits with `code` and prints all of `words`.
async fn assert_shows(args: &[&str], code: i32, words: &[&str]) -> Result<()> {
    let (directory, args) = (tempfile::tempdir()?, [&["status"], args].concat());
    let shows = eventually("status shows it", SOON, async || {
        let output = run(directory.path(), &args, &[]).await?;
        ensure!(output.status.code() == Some(code), "{output:?}");
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert_contains_all(
            &printed.split_whitespace().collect::<Vec<_>>().join(" "),
            words,
        )
    });
    shows.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_of_a_standby_shows_its_streams() -> Result<()> {
    let primary = one_member().catch_up_entries(70_000);
    let (mut primary, mut standby) = tokio::try_join!(primary.start(), one_member().start())?;
    let theirs = format!("--primary-endpoints={}", primary.client_endpoints()[0]);
    let ours = format!("--standby-endpoints={}", standby.client_endpoints()[0]);
    let closed = format!("--listen-status=127.0.0.1:{}", free_port()?);
    let far = [ours.as_str(), &closed, &theirs];
    assert_shows(&far, 1, &[": 0 streams"]).await?;

    let args = [&theirs, "--check-every=1s", "--lock-ttl=1m"];
    let [mut one, mut two] = attach_pair(&primary, &standby, &args).await?;
    primary.client().await?.put("a", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    // The instance is found at the address that it published.
    let row = format!(
        "test yes 0 entries 1 active, 1 passive {}",
        one.status_address()
    );
    assert_shows(&far, 0, &[&row, "1 stream, 1 in sync"]).await?;
    let writer = format!("--listen-status={}", one.status_address());
    let url = format!("\"url\": \"{}\"", one.peer_url());
    assert_shows(
        &[&ours, "--json"],
        0,
        &[&url, "\"keys\": 1, \"differed\": 0"],
    )
    .await?;
    one.pause()?;
    let words = ["test unknown 0 revisions 1 active", "no response within"];
    assert_shows(&far, 2, &words).await?;
    one.resume()?;
    // The headroom is derived from the primary's flag for catch-up entries.
    assert_shows(&[&writer], 0, &["70,000 log entries"]).await?;

    for replica in [&mut two, &mut one] {
        replica.terminate()?;
        replica.wait_exit(SOON).await?;
    }
    primary.client().await?.put("b", "", None).await?;
    let words = ["test no 1 revision 0 active - no instance is running"];
    assert_shows(&far, 1, &words).await?;

    primary.kill(0)?;
    let promoted = command("promote", &standby, &["--yes"]).await?;
    ensure!(promoted.status.success(), "{promoted:?}");
    standby
        .client()
        .await?
        .put("-etcd-syncer-meta-/test0/checkpoint", "x", None)
        .await?;
    assert_shows(
        &far,
        1,
        &[
            "2 streams",
            "1 not in sync, 1 promoted",
            "cannot be decoded",
        ],
    )
    .await?;
    assert_shows(&[&ours, &closed, "--json"], 1, &["\"state\": \"promoted\""]).await?;
    standby.kill(0)?;
    assert_shows(&far, 2, &["onnection refused"]).await
}

#[tokio::test]
async fn status_reports_the_address_when_no_instance_responds() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let args = ["status", "--listen-status", &address];
    let output = run(directory.path(), &args, &[]).await?;
    ensure!(output.status.code() == Some(2), "{output:?}");
    ensure!(output.stdout.is_empty(), "{output:?}");
    let printed = String::from_utf8(output.stderr)?;
    let words = [
        "no status from",
        &address,
        "refused",
        "check that etcd-syncer is running",
    ];
    assert_contains_all(&printed, &words)?;
    let output = run(directory.path(), &["status", "--listen-status", "x"], &[]).await?;
    ensure!(output.status.code() == Some(2), "{output:?}");
    Ok(())
}
