//! Tests the exact text of messages for easily misread mistakes. Each command that they suggest
//! must work when pasted.

use anyhow::{Context, Result, ensure};

use super::{SOON, assert_contains_all, assert_exits, one_member, pair, run, wait_streaming};
use crate::harness::{Cluster, PASSWORD, Syncer, Version, attach, run_quoted_commands};

/// Waits until the joining instance reports what it is waiting for, and returns that text.
async fn waits(syncer: &mut Syncer) -> Result<String> {
    let says_why = |status: &serde_json::Value| {
        let why = status["waiting_for"].as_str().unwrap_or_default();
        status["phase"] == "joining" && why != "starting"
    };
    let status = syncer.wait_status("a reason", SOON, says_why).await?;
    let why = status["waiting_for"].as_str();
    Ok(why.context("no reason")?.to_owned())
}

/// Waits until the instance exits with `code`, and returns the last log line that contains `words`.
async fn ended(syncer: &mut Syncer, code: i32, words: &str) -> Result<String> {
    assert_exits(syncer, code, &[]).await?;
    let log = syncer.log()?;
    let log = log.replace("\n  hint: ", "; hint: ");
    let line = log.lines().rfind(|line| line.contains(words));
    Ok(line.with_context(|| log.clone())?.to_owned())
}

#[tokio::test]
async fn wrong_peer_urls_are_explained_with_a_working_remedy() -> Result<()> {
    let (mut primary, standby) = pair().await?;
    let directory = tempfile::tempdir()?;
    let (theirs, standby_url) = (&primary.peer_urls()[0], &standby.client_endpoints()[0]);
    let options = |primary: &str, ours: &str| {
        [
            ("primary-peer-urls", primary),
            ("listen-peer-url", "http://127.0.0.1:0"),
            ("advertise-peer-url", ours),
            ("standby-endpoints", standby_url),
            ("listen-status", "127.0.0.1:0"),
        ]
        .map(|(option, value)| format!("--{option}={value}"))
    };
    let args = options(theirs, theirs);
    let args: Vec<&str> = ["run"]
        .into_iter()
        .chain(args.iter().map(String::as_str))
        .collect();
    let output = run(directory.path(), &args, &[]).await?;
    ensure!(output.status.code() == Some(12), "{output:?}");
    let printed = String::from_utf8(output.stderr)?;
    let expected = format!(
        "etcd-syncer: {theirs} is the URL of m0, a running member of the primary\n  hint: use a \
         separate peer URL for etcd-syncer\n"
    );
    ensure!(printed.ends_with(&expected), "{printed}");

    let unknown = vec!["http://etcd-b.invalid:2380".to_owned()];
    let mut syncer = Syncer::builder(&primary, &standby)?
        .primary_peer_urls(unknown)
        .spawn()?;
    let why = waits(&mut syncer).await?;
    ensure!(why.contains("cannot resolve etcd-b.invalid"), "{why}");
    ensure!(!why.contains("quorum"), "{why}");
    syncer.kill()?;

    // The learner was added under another name of this host.
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    let ours = syncer.peer_url();
    let other = ours.replace("127.0.0.1", "localhost");
    let learner = primary.add_learner(&other).await?;
    let (cluster, client) = (primary.cluster_id().await?, &primary.client_endpoints()[0]);
    let expected = format!(
        "no member of the primary {cluster:x} has the peer URL {ours}, and learner {learner:x} \
         with {other} occupies the learner slot; hint: if that learner is this instance, run \
         `etcdctl --endpoints={client} member update {learner:x} --peer-urls={ours}`"
    );
    let for_two = format!(
        "; hint: if that learner is another instance of this stream, `etcdctl \
         --endpoints={client} member update {learner:x} --peer-urls={other},{ours}`"
    );
    let whole = format!("{expected}{for_two}");
    let known = |status: &serde_json::Value| status["waiting_for"] == whole.as_str();
    syncer.wait_status(&expected, SOON, known).await?;
    run_quoted_commands(&expected).await?;
    wait_streaming(&mut syncer).await?;

    primary.remove_member(learner).await?;
    let words = "this member was removed from the primary";
    let printed = ended(&mut syncer, 17, words).await?;
    let advice = format!(
        "add it again with `etcdctl --endpoints={client} member add etcd-syncer-test --learner \
         --peer-urls={ours}`, then restart etcd-syncer"
    );
    assert_contains_all(&printed, &[&advice])?;
    run_quoted_commands(&printed).await?;
    syncer.respawn()?;
    wait_streaming(&mut syncer).await?;
    Ok(())
}

#[tokio::test]
async fn wrong_stream_name_is_explained_with_a_working_remedy() -> Result<()> {
    let (mut primary, standby) = pair().await?;
    let mut first = attach(&primary, &standby, &[]).await?;
    first.terminate()?;
    first.wait_exit(SOON).await?;
    primary.stop(0).await?;
    let directory = tempfile::tempdir()?;
    let url = &standby.client_endpoints()[0];
    let standby_url = format!("--standby-endpoints={url}");
    let data = primary.data_dir(0)?.display().to_string();
    // The operator forgets `--stream` when replaying the primary's data directory.
    let args = ["replay", &standby_url, "--data-dir", &data];
    let output = run(directory.path(), &args, &[]).await?;
    ensure!(output.status.code() == Some(14), "{output:?}");
    let printed = String::from_utf8(output.stderr)?;
    let expected = [
        "stream \"default\" overlaps stream \"test\" in the standby (every key)",
        "hint: to resume the existing stream, pass `--stream test`",
        "hint: to run both, give them scopes that do not overlap (--include-prefix, \
         --exclude-prefix, --rewrite-prefix), or start each stream from etcd with --shared",
        "hint: only if no instance runs with `--stream test` any more (last write at ",
    ];
    let delete = format!("`etcdctl --endpoints={url} del --prefix -- -etcd-syncer-meta-/test/`");
    for words in expected.into_iter().chain([delete.as_str()]) {
        ensure!(printed.contains(words), "{printed}\nfor\n{words}");
    }
    run_quoted_commands(&printed).await?;
    let mut client = standby.client().await?;
    let left = client
        .get("-etcd-syncer-meta-/test/checkpoint", None)
        .await?;
    ensure!(left.kvs().is_empty(), "the checkpoint is still there");
    Ok(())
}

async fn with_auth(version: Version) -> Result<Cluster> {
    let cluster = Cluster::builder(version);
    let cluster = cluster.extra_args(["--bcrypt-cost=4"]).start().await?;
    let mut client = cluster.client().await?;
    client.user_add("root", PASSWORD, None).await?;
    client.user_grant_role("root", "root").await?;
    client.auth_enable().await?;
    Ok(cluster)
}

#[tokio::test]
async fn suggested_member_add_logs_in_when_the_primary_has_auth() -> Result<()> {
    let (primary, standby) = tokio::try_join!(with_auth(Version::V3_7), one_member().start())?;
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    let why = waits(&mut syncer).await?;
    let (client, ours) = (&primary.client_endpoints()[0], syncer.peer_url());
    let command = format!(
        "add the learner with `etcdctl --endpoints={client} --user=root member add \
         etcd-syncer-test --learner --peer-urls={ours}`"
    );
    ensure!(why.ends_with(&command), "{why}");
    run_quoted_commands(&why).await?;
    wait_streaming(&mut syncer).await?;
    syncer.kill()?;

    // The standby is recognized as the primary without logging in to it.
    let mut syncer = Syncer::builder(&primary, &primary)?.spawn()?;
    let words = "primary and standby are the same cluster";
    let printed = ended(&mut syncer, 13, words).await?;
    assert_contains_all(
        &printed,
        &["set --standby-endpoints to a different cluster"],
    )
}

/// Before 3.5.31 and 3.6.12, `member update` turns a learner into a voter.
#[tokio::test]
async fn remove_and_add_is_suggested_where_member_update_is_unsafe() -> Result<()> {
    let primary = Cluster::builder(Version::V3_4);
    let (primary, standby) = tokio::try_join!(primary.start(), one_member().start())?;
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    let other = syncer.peer_url().replace("127.0.0.1", "localhost");
    let learner = primary.add_learner(&other).await?;
    let remove = format!("member remove {learner:x}`, then `etcdctl ");
    let known = |status: &serde_json::Value| {
        let why = status["waiting_for"].as_str();
        why.is_some_and(|why| why.contains(&remove))
    };
    let status = syncer.wait_status(&remove, SOON, known).await?;
    let why = status["waiting_for"].as_str().unwrap_or_default();
    let (this_one, _) = why
        .split_once("if that learner is another")
        .unwrap_or_default();
    run_quoted_commands(this_one).await?;
    wait_streaming(&mut syncer).await?;
    Ok(())
}
