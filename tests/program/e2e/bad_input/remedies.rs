//! Tests mistakes with an existing learner or user: the message must state the cause, and its
//! remedy must work.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Login, PATIENCE, Pair, Syncer, Version, assert_wording, clusters, command, free_port,
    run_quoted_commands, wait_phase, wait_same_keys_and_values,
};
use serde_json::Value;

use super::{V3_7, assert_contains_all, last_error, one_member, run, wait_streaming};

/// Runs `attach --dry-run` and returns its last check of the learner.
async fn learner_check(
    primary: &Cluster,
    standby: &Cluster,
    url: &str,
    more: &str,
) -> Result<Value> {
    attach_with(primary, standby, url, &format!("--dry-run {more}")).await
}

async fn attach_with(primary: &Cluster, standby: &Cluster, url: &str, more: &str) -> Result<Value> {
    let args = format!(
        "attach --json --primary-peer-urls={} --primary-endpoints={} \
         --standby-endpoints={} --listen-peer-url={url} --advertise-peer-url={url} {more}",
        primary.peer_urls()[0],
        primary.client_endpoints()[0],
        standby.client_endpoints()[0],
    );
    let args: Vec<&str> = args.split(' ').collect();
    let output = run(tempfile::tempdir()?.path(), &args, &[]).await?;
    let report = output.json()?;
    let mut checks = report["checks"].as_array().context("no checks")?.iter();
    checks.rfind(|check| check["what"] == "learner").cloned().context("no check of the learner")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_reports_a_learner_with_a_missing_url_or_of_another_stream() -> Result<()> {
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    // The learner must be found although its URL was added in a different spelling.
    let url = builder.peer_url().replace("127.0.0.1", "localhost");
    primary.add_learner(&url.replace("localhost", "LocalHost")).await?;
    let builder = builder.advertise(format!("{}/", url.to_uppercase()));
    let mut syncer = builder.args(["--include-prefix=wrong/"]).spawn()?;
    let is_acknowledged = |status: &Value| status["raft"]["acknowledged"].as_u64() > Some(0);
    syncer.wait_status("the instance acknowledges an entry", PATIENCE, is_acknowledged).await?;

    let replica = format!("http://127.0.0.1:{}", free_port()?);
    let more = format!("--stream=test --include-prefix=wrong/ --replica-peer-urls={replica}");
    let check = learner_check(&primary, &standby, &url, &more).await?;
    ensure!(check["outcome"] == "ok", "{check}");
    let found = check["found"].as_str().context("no finding")?;
    assert_contains_all(found, &[&replica])?;
    assert_wording("attach-learner-without-replica-url", found);
    attach_with(&primary, &standby, &url, &format!("--yes {more}")).await?;
    let members = primary.member_list().await?;
    ensure!(
        members.iter().any(|member| member.is_learner() && member.peer_urls().len() == 2),
        "{members:?}"
    );
    syncer.kill()?;

    let check = learner_check(&primary, &standby, &url, "--stream=new --include-prefix=a").await?;
    ensure!(check["outcome"] == "error", "{check}");
    let found = check["found"].as_str().context("no finding")?;
    assert_wording("attach-learner-of-another-stream", found);
    let builder = Syncer::builder(&primary, &standby)?.stream("new");
    let remedy = check["remedy"].as_str().context("no remedy")?;
    assert_contains_all(remedy, &["etcd-syncer detach", &replica])?;
    run_quoted_commands(&remedy.replace(" detach ", " detach --yes ")).await?;
    let (_, advised) = remedy.rsplit_once(" with ").context("no option")?;
    let more = format!("--yes --stream=new --include-prefix=a {advised}");
    let check = attach_with(&primary, &standby, &builder.peer_url(), &more).await?;
    ensure!(check["outcome"] == "ok", "{check}");
    let mut syncer = builder.args(["--include-prefix=a"]).spawn()?;
    wait_streaming(&mut syncer).await?;
    primary.client().await?.put("a", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halted_instance_notices_a_promotion() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let standby = standby.extra_args(["--max-request-bytes=100000"]);
    let mut pair = Pair::start(V3_7, standby).await?;
    let mut client = pair.primary.client().await?;
    client.put("large", vec![0; 200_000], None).await?;
    wait_phase(&mut pair.syncer, "halted").await?;
    pair.primary.kill(0)?;
    command("promote", &pair.standby, &["--yes"]).await?.assert_success()?;
    wait_phase(&mut pair.syncer, "promoted").await
}

#[tokio::test]
async fn password_file_bom_is_ignored_and_trailing_space_is_reported() -> Result<()> {
    let standby = one_member().start().await?;
    let mut auth = standby.client().await?.auth_client();
    auth.role_add("root").await?;
    auth.user_add("root", "word", None).await?;
    auth.user_grant_role("root", "root").await?;
    auth.auth_enable().await?;
    let directory = tempfile::tempdir()?;
    let url = &standby.client_endpoints()[0];
    for (file, is_accepted) in [
        (&b"\xef\xbb\xbfword\r\n"[..], true),
        (b"\xff\xfew\0o\0r\0d\0\r\0\n\0", true),
        (b"word \n", false),
    ] {
        std::fs::write(directory.path().join("p"), file)?;
        let args = [
            "status",
            "--json",
            "--standby-endpoints",
            url,
            "--standby-user=root",
            "--standby-password-file=p",
        ];
        let output = run(directory.path(), &args, &[]).await?;
        if is_accepted {
            let report = output.json()?;
            ensure!(report["streams"] == serde_json::json!([]), "{report}");
        } else {
            output.assert_code(2)?;
            let error = last_error(&output.stderr);
            assert_wording("status-password-with-whitespace", &error);
        }
    }
    Ok(())
}
