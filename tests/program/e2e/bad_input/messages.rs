//! Tests the messages for easily misread mistakes. Each command that they suggest must work when
//! pasted.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    PASSWORD, Pair, Syncer, Version, assert_wording, clusters, run_quoted_commands,
};

use super::{
    LOOKUP_FAILED, V3_7, assert_contains_all, assert_exits, assert_exits_on_event, assert_stops,
    assert_waits, last_error, run, wait_streaming, without_detail,
};

/// The first hint of a reason in the status, without the alternatives that follow it.
fn first_hint(reason: &str) -> Result<&str> {
    reason.split("; hint: ").nth(1).context("no hint")
}

#[tokio::test]
async fn wrong_peer_urls_are_explained() -> Result<()> {
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let member_url = primary.peer_urls().remove(0);
    let builder = Syncer::builder(&primary, &standby)?;
    let mut syncer = builder.advertise(member_url.clone()).spawn()?;
    let facts = [&member_url, "m0"];
    let error = assert_exits(&mut syncer, 12, "peer-url-of-running-member", &facts).await?;
    assert_wording("run-peer-url-of-running-member", &error);

    let mut syncer = Syncer::builder(&primary, &standby)?
        .primary_peer_urls(vec!["http://etcd-b.invalid:2380".to_owned()])
        .spawn()?;
    let facts = ["etcd-b.invalid", LOOKUP_FAILED];
    let reason = assert_waits(&mut syncer, "joining", "primary-unreachable", &facts).await?;
    assert_wording("joining-unknown-host", &without_detail(&reason, LOOKUP_FAILED, "; hint"));
    Ok(())
}

#[tokio::test]
async fn wrong_or_removed_learner_is_explained_with_a_working_remedy() -> Result<()> {
    let (mut primary, standby) = clusters(V3_7, V3_7).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    // The learner was added under another name of this host.
    let url = builder.peer_url();
    let other = url.replace("127.0.0.1", "localhost");
    let learner = primary.add_learner(&other).await?;
    let mut syncer = builder.spawn()?;
    let etcdctl = format!("etcdctl --endpoints={}", primary.endpoints());
    let cluster = format!("{:x}", primary.cluster_id().await?);
    let replace = format!("`{etcdctl} member update {learner:x} --peer-urls={url}`");
    let add = format!("`{etcdctl} member update {learner:x} --peer-urls={other},{url}`");
    let facts = [cluster.as_str(), &replace, &add];
    let reason = assert_waits(&mut syncer, "joining", "learner-slot-occupied", &facts).await?;
    assert_wording("joining-learner-slot-occupied", &reason);
    run_quoted_commands(first_hint(&reason)?).await?;
    wait_streaming(&mut syncer).await?;

    primary.remove_member(learner).await?;
    let add = format!("`{etcdctl} member add etcd-syncer-test --learner --peer-urls={url}`");
    let reason = assert_exits_on_event(&mut syncer, 17, "learner-removed", &[&add]).await?;
    // The instance learns of its removal either from the raft log or from a member's response.
    assert_wording("halted-learner-removed", &without_detail(&reason, "(", ")"));
    run_quoted_commands(&reason).await?;
    syncer.respawn()?;
    wait_streaming(&mut syncer).await
}

#[tokio::test]
async fn wrong_stream_name_is_explained_with_a_working_remedy() -> Result<()> {
    let mut pair = Pair::start(V3_7, V3_7).await?;
    assert_stops(&mut pair.syncer).await?;
    pair.primary.stop(0).await?;
    let directory = tempfile::tempdir()?;
    let url = pair.standby.endpoints();
    let data = pair.primary.data_dir(0)?.display().to_string();
    // The operator forgets `--stream` when replaying the primary's data directory.
    let args = ["replay", "--standby-endpoints", &url, "--data-dir", &data];
    let output = run(directory.path(), &args, &[]).await?;
    output.assert_error(14, "stream-overlaps")?;
    let error = last_error(&output.stderr);
    let delete = format!("`etcdctl --endpoints={url} del --prefix -- -etcd-syncer-meta-/test/`");
    assert_contains_all(&error, &["`--stream test`", &delete])?;
    assert_wording("replay-stream-overlaps", &error);
    run_quoted_commands(&error).await?;
    let mut client = pair.standby.client().await?;
    let checkpoint = client.get("-etcd-syncer-meta-/test/checkpoint", None).await?;
    ensure!(checkpoint.kvs().is_empty(), "the checkpoint still exists");
    Ok(())
}

#[tokio::test]
async fn suggested_member_add_logs_in_when_the_primary_has_auth() -> Result<()> {
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let mut client = primary.client().await?;
    client.user_add("root", PASSWORD, None).await?;
    client.user_grant_role("root", "root").await?;
    client.auth_enable().await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let mut syncer = builder.env("ETCD_SYNCER_STANDBY_PASSWORD", PASSWORD).spawn()?;
    let endpoints = primary.endpoints();
    let url = syncer.peer_url();
    let command = format!(
        "`etcdctl --endpoints={endpoints} --user=root member add etcd-syncer-test --learner \
         --peer-urls={url}`"
    );
    let reason = assert_waits(&mut syncer, "joining", "learner-not-added", &[&command]).await?;
    run_quoted_commands(&reason).await?;
    wait_streaming(&mut syncer).await?;
    syncer.kill()?;

    // The standby is recognized as the primary without logging in to it.
    let mut syncer = Syncer::builder(&primary, &primary)?.spawn()?;
    assert_exits(&mut syncer, 13, "same-cluster", &["--standby-endpoints"]).await?;
    Ok(())
}

/// Before 3.5.31 and 3.6.12, `member update` turns a learner into a voter.
#[tokio::test]
async fn remove_and_add_is_suggested_where_member_update_is_unsafe() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_4, V3_7).await?;
    let mut syncer = Syncer::builder(&primary, &standby)?.spawn()?;
    let other = syncer.peer_url().replace("127.0.0.1", "localhost");
    let learner = primary.add_learner(&other).await?;
    let remove = format!("member remove {learner:x}`");
    let facts = [&remove, "member add"];
    let reason = assert_waits(&mut syncer, "joining", "learner-slot-occupied", &facts).await?;
    run_quoted_commands(first_hint(&reason)?).await?;
    wait_streaming(&mut syncer).await
}
