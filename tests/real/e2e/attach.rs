//! Tests `attach` and `detach`. The preflight checks must find every mistake before the primary is
//! modified.

use std::collections::BTreeMap;
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Txn, TxnOp};
use serde_json::Value;

use crate::harness::{
    CertificateSpec, Cluster, Login, PASSWORD, Syncer, Version, binary, cases, eventually,
    free_port, wait_phase,
};

const SOON: Duration = Duration::from_secs(30);

/// Options of `attach`, by name.
type Options = BTreeMap<&'static str, String>;

/// Options to override, and text from the check that must fail as a result.
type Mistake = (Vec<(&'static str, String)>, &'static str);

fn local(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Returns a valid set of options.
fn right(primary: &Cluster, standby: &Cluster, directory: &tempfile::TempDir) -> Result<Options> {
    let ours = local(free_port()?);
    let data = directory.path().join("data").display().to_string();
    Ok(BTreeMap::from([
        ("primary-peer-urls", primary.peer_urls().join(",")),
        ("primary-endpoints", primary.endpoints()),
        ("listen-peer-url", ours.clone()),
        ("advertise-peer-url", ours),
        ("standby-endpoints", standby.endpoints()),
        ("data-dir", data),
        ("stream", "test".to_owned()),
    ]))
}

async fn run(verb: &str, options: &Options, more: &[&str]) -> Result<Output> {
    let mut command = tokio::process::Command::new(binary());
    let options = options
        .iter()
        .map(|(name, value)| format!("--{name}={value}"));
    let command = command.arg(verb).args(options).args(more);
    let command = command
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", PASSWORD)
        .stdin(std::process::Stdio::null())
        .kill_on_drop(true);
    Ok(tokio::time::timeout(SOON, command.output()).await??)
}

/// Runs `attach --dry-run`. Returns its checks, and whether it succeeded.
async fn checks(options: &Options) -> Result<(Vec<Value>, bool)> {
    let output = run("attach", options, &["--dry-run", "--json"]).await?;
    let report: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    ensure!(report["added"].is_null(), "{report}");
    let checks = report["checks"].as_array().context("no checks")?.clone();
    Ok((checks, output.status.success()))
}

/// Asserts that a check reports each mistake, and that the primary is not modified.
async fn assert_found(primary: &Cluster, right: &Options, mistakes: Vec<Mistake>) -> Result<()> {
    let before = (primary.member_list().await?, revision(primary).await?);
    for (changes, words) in mistakes {
        let mut options = right.clone();
        for (name, value) in &changes {
            options.insert(name, value.clone());
        }
        let (checks, is_content) = checks(&options).await?;
        let found = checks.iter().any(|check| {
            let text = format!("{} {}", check["found"], check["remedy"]);
            check["outcome"] == "error" && text.contains(words)
        });
        ensure!(
            found && !is_content,
            "{changes:?}: not {words:?} in {checks:#?}"
        );
    }
    let after = (primary.member_list().await?, revision(primary).await?);
    ensure!(
        before == after,
        "the primary was changed: {before:?}, {after:?}"
    );
    Ok(())
}

async fn revision(cluster: &Cluster) -> Result<i64> {
    let status = cluster.status(0).await?;
    Ok(status.header().context("no header")?.revision())
}

fn one() -> crate::harness::ClusterBuilder {
    Cluster::builder(Version::V3_6)
}

#[tokio::test]
async fn mistakes_are_found_before_anything_is_changed() -> Result<()> {
    let small = [
        "--max-request-bytes=100000",
        "--quota-backend-bytes=4194304",
    ];
    let (primary, standby, full, small) = tokio::try_join!(
        one().start(),
        one().start(),
        one().start(),
        one().extra_args(small).start(),
    )?;
    full.client().await?.put("somebody's", "", None).await?;
    let mut client = primary.client().await?;
    for number in 0..40 {
        client
            .put(format!("k{number}"), vec![b'v'; 100_000], None)
            .await?;
    }
    let directory = tempfile::tempdir()?;
    let right = right(&primary, &standby, &directory)?;
    std::fs::write(directory.path().join("file"), "")?;
    let file = directory.path().join("file/data").display().to_string();
    let endpoints = |cluster: &Cluster| cluster.endpoints();
    let both = |one: String, other: String| format!("{one},{other}");
    let (nobody, taken) = (local(free_port()?), endpoints(&standby));
    let mistakes = vec![
        (
            vec![("primary-peer-urls", endpoints(&primary))],
            "looks like a client port",
        ),
        (vec![("primary-peer-urls", nobody.clone())], "refused"),
        (
            vec![(
                "primary-peer-urls",
                both(primary.peer_urls()[0].clone(), full.peer_urls()[0].clone()),
            )],
            "peer URLs of one cluster only",
        ),
        (
            vec![("primary-endpoints", endpoints(&full))],
            "--primary-endpoints belong to cluster",
        ),
        (
            vec![("primary-endpoints", primary.peer_urls()[0].clone())],
            "does not respond",
        ),
        (
            vec![("advertise-peer-url", primary.peer_urls()[0].clone())],
            "a running member",
        ),
        (
            vec![("advertise-peer-url", format!("{nobody}/raft"))],
            "must not have a path",
        ),
        (
            vec![("advertise-peer-url", "http://no.invalid:2390".to_owned())],
            "cannot resolve no.invalid",
        ),
        (vec![("advertise-peer-url", nobody.clone())], "cannot reach"),
        (
            vec![("advertise-peer-url", taken.clone())],
            "another server responds",
        ),
        (vec![("listen-peer-url", taken)], "free the address"),
        (
            vec![("replica-peer-urls", "http://b:1/raft".to_owned())],
            "must not have a path",
        ),
        (vec![("data-dir", file)], "is not a directory"),
        (
            vec![("snapshot-bytes-max", "1000".to_owned())],
            "--snapshot-bytes-max",
        ),
        (
            vec![("standby-endpoints", endpoints(&primary))],
            "are the same cluster",
        ),
        (
            vec![("standby-endpoints", nobody)],
            "cannot query the standby",
        ),
        (
            vec![("standby-endpoints", standby.peer_urls()[0].clone())],
            "looks like a peer port",
        ),
        (
            vec![("standby-endpoints", endpoints(&full))],
            "is not empty",
        ),
        (
            vec![
                ("primary-peer-urls", standby.peer_urls().join(",")),
                ("primary-endpoints", endpoints(&standby)),
                ("standby-endpoints", endpoints(&primary)),
            ],
            "swap the URLs of",
        ),
        (
            vec![(
                "standby-endpoints",
                both(endpoints(&standby), endpoints(&full)),
            )],
            "belong to different clusters",
        ),
        (
            vec![("standby-endpoints", endpoints(&small))],
            "--max-request-bytes=",
        ),
        (
            vec![("standby-endpoints", endpoints(&small))],
            "--quota-backend-bytes=",
        ),
    ];
    assert_found(&primary, &right, mistakes).await?;
    let (checks, is_content) = checks(&right).await?;
    ensure!(is_content, "{checks:#?}");

    // Another learner occupies the only learner slot.
    let left = primary.add_learner(&local(free_port()?)).await?;
    assert_found(&primary, &right, vec![(vec![], "--max-learners")]).await?;
    let endpoints = Options::from([("primary-endpoints", endpoints(&primary))]);
    let kept = run("detach", &endpoints, &["--yes"]).await?;
    ensure!(!kept.status.success(), "nothing named it: {kept:?}");
    let member = format!("--member={left:x}");
    let gone = run("detach", &endpoints, &["--yes", &member]).await?;
    let printed = String::from_utf8_lossy(&gone.stdout).into_owned();
    ensure!(
        gone.status.success() && printed.contains("nothing listens at its URL"),
        "{gone:?}"
    );
    ensure!(primary.member_list().await?.len() == 1, "it is still there");
    let voter = format!("--member={:x}", primary.member_id(0)?);
    let kept = run("detach", &endpoints, &["--yes", &voter]).await?;
    ensure!(kept.status.code() == Some(64), "{kept:?}");
    Ok(())
}

#[tokio::test]
async fn attach_finds_wrong_certificates_and_users() -> Result<()> {
    let (primary, standby) =
        tokio::try_join!(one().secured(Login::Passwords).start(), one().start())?;
    let security = primary.security().context("it is secured")?;
    let directory = tempfile::tempdir()?;
    let mut right = right(&primary, &standby, &directory)?;
    let ours = right["listen-peer-url"].replace("http:", "https:");
    right.insert("listen-peer-url", ours.clone());
    right.insert("advertise-peer-url", ours.clone());
    right.insert("primary-cacert", security.ca_file());
    let issue = |name: &'static str, change: fn(&mut CertificateSpec)| {
        let mut wanted = CertificateSpec::new(name, &["127.0.0.1"]);
        change(&mut wanted);
        let files = security.ca.issue(&wanted, directory.path(), name)?;
        let (cert, key) = (
            files.cert.display().to_string(),
            files.key.display().to_string(),
        );
        anyhow::Ok(vec![("peer-cert-file", cert), ("peer-key-file", key)])
    };
    right.extend(issue("good", |_| {})?);
    right.insert("peer-trusted-ca-file", security.ca_file());
    let plain = ours.replace("https:", "http:");
    let auth = primary.client().await?.auth_client();
    auth.clone().user_add("reader", PASSWORD, None).await?;
    let mistakes = vec![
        (
            issue("elsewhere", |wanted| {
                wanted.hosts = vec!["10.9.9.9".to_owned()]
            })?,
            "10.9.9.9",
        ),
        (
            issue("old", |wanted| {
                wanted.until = wanted.from + Duration::from_secs(9)
            })?,
            "expired at",
        ),
        (
            issue("server", |wanted| wanted.for_clients = false)?,
            "clientAuth",
        ),
        (
            vec![
                ("listen-peer-url", plain.clone()),
                ("advertise-peer-url", plain),
            ],
            "in clear text",
        ),
        (
            vec![("primary-user", "nobody".to_owned())],
            "--primary-user",
        ),
        (
            vec![("primary-user", "reader".to_owned())],
            "--primary-user",
        ),
    ];
    assert_found(&primary, &right, mistakes).await?;
    let (checks, is_content) = checks(&right).await?;
    ensure!(is_content, "{checks:#?}");
    Ok(())
}

/// On every etcd version, `attach` makes the members connect to the peer URL before it adds the
/// learner. The primary's leader and term must not change.
#[tokio::test]
async fn a_learner_is_attached_streams_and_is_detached() -> Result<()> {
    for &version in cases(&Version::ALL) {
        let primary = Cluster::builder(version).members(3);
        let (mut primary, standby) = tokio::try_join!(primary.start(), one().start())?;
        let (leader, term) = (
            primary.leader().await?,
            primary.status(0).await?.raft_term(),
        );
        let builder = Syncer::builder(&primary, &standby)?;
        let directory = tempfile::tempdir()?;
        let mut options = right(&primary, &standby, &directory)?;
        options.insert("listen-peer-url", builder.peer_url());
        options.insert("advertise-peer-url", builder.peer_url());
        let replica = local(free_port()?);
        options.insert("replica-peer-urls", replica.clone());
        let added = eventually("the learner is attached", SOON, async || {
            // etcd adds a member only after the others have been connected for a few seconds.
            let output = run("attach", &options, &["--yes", "--json"]).await?;
            ensure!(output.status.success(), "{output:?}");
            Ok(serde_json::from_slice::<Value>(&output.stdout)?)
        });
        let added = added.await?;
        ensure!(
            added["added"]["unreached_by"] == serde_json::json!([]),
            "{added}"
        );
        let reached = added["checks"].as_array().context("no checks")?.iter();
        let reached = reached.filter(|check| check["what"] == "members reach us");
        ensure!(reached.map(|check| &check["outcome"]).eq(["ok"]), "{added}");
        ensure!(primary.leader().await? == leader && primary.status(0).await?.raft_term() == term);
        let members = primary.member_list().await?;
        let learner = members.iter().find(|member| member.is_learner());
        let urls = learner.context("no learner")?.peer_urls();
        ensure!(urls.contains(&replica) && urls.len() == 2, "{urls:?}");

        let mut syncer = builder.spawn()?;
        wait_phase(&mut syncer, "streaming").await?;
        let again = run("attach", &options, &["--yes", "--json"]).await?;
        ensure!(primary.member_list().await?.len() == 4, "{again:?}");
        options.retain(|name, _| ["primary-endpoints", "advertise-peer-url"].contains(name));
        let output = run("detach", &options, &["--yes"]).await?;
        ensure!(output.status.success(), "{output:?}");
        ensure!(
            syncer.wait_exit(SOON).await? == Some(17),
            "{}",
            syncer.log()?
        );
        ensure!(primary.member_list().await?.len() == 3, "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_accepts_an_instance_that_waits_at_another_url_of_the_learner() -> Result<()> {
    let (primary, standby) = tokio::try_join!(one().start(), one().start())?;
    let directory = tempfile::tempdir()?;
    let mut options = right(&primary, &standby, &directory)?;
    let other = format!("--replica-peer-urls={}", options["advertise-peer-url"]);
    let mut syncer = Syncer::builder(&primary, &standby)?.args([other]).spawn()?;
    let both = format!("{},{}", syncer.peer_url(), options["advertise-peer-url"]);
    let suggested = eventually("the log suggests both URLs", SOON, async || {
        ensure!(syncer.log()?.contains(&format!("--peer-urls={both}")));
        Ok(())
    });
    suggested.await?;
    options.insert("replica-peer-urls", both);
    let output = run("attach", &options, &["--yes"]).await?;
    let text = String::from_utf8(output.stdout)?;
    ensure!(
        output.status.success() && text.contains("run` is listening at"),
        "{text}"
    );
    wait_phase(&mut syncer, "streaming").await
}

/// `attach` must detect the standby's request limit even if no flag sets it. The limit that it
/// suggests must fit the largest requests: one with a long value, and one with long keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_max_request_bytes_fits_the_largest_requests() -> Result<()> {
    const TAKEN: usize = 4 << 20;
    const WITHIN: Duration = Duration::from_secs(120);
    let taken = format!("--max-request-bytes={TAKEN}");
    let primary = one().members(3).extra_args([taken]);
    let (primary, mut standby) = tokio::try_join!(primary.start(), one().start())?;
    let directory = tempfile::tempdir()?;
    let mut options = right(&primary, &standby, &directory)?;
    options.insert("include-prefix", "k*,x".to_owned());
    let (found, is_content) = checks(&options).await?;
    ensure!(!is_content, "{found:#?}");
    let scope = found.iter().find(|check| check["what"] == "scope");
    let doubt = scope.and_then(|check| check["found"].as_str());
    ensure!(doubt.is_some_and(|doubt| doubt.ends_with("did you mean k?")));
    options.remove("include-prefix");

    let mut remedies = found.iter().filter_map(|check| check["remedy"].as_str());
    let enough = remedies.find_map(|remedy| remedy.split_once("--max-request-bytes="));
    let (_, enough) = enough.with_context(|| format!("{found:#?}"))?;
    standby.stop(0).await?;
    standby.add_arg(&format!("--max-request-bytes={enough}"));
    standby.restart(0).await?;
    let is_fine = eventually("attach is content", WITHIN, async || {
        let (found, is_content) = checks(&options).await?;
        let limits = found.iter().find(|check| check["what"] == "limits");
        let is_fine = limits.is_some_and(|check| check["outcome"] == "ok");
        ensure!(is_content && is_fine, "{found:#?}");
        Ok(())
    });
    is_fine.await?;

    let mut syncer = crate::harness::attach(&primary, &standby, &[]).await?;
    let mut client = primary.client().await?;
    client.put("k", vec![b'v'; TAKEN - 200], None).await?;
    let mut random = fastrand::Rng::with_seed(1);
    let names = (0..120).map(|_| {
        let letters = std::iter::repeat_with(|| random.alphanumeric());
        letters.take(TAKEN / 120 - 40).collect::<String>()
    });
    let puts: Vec<TxnOp> = names.map(|name| TxnOp::put(name, "", None)).collect();
    client.txn(Txn::new().and_then(puts)).await?;
    let revision = revision(&primary).await?;
    let followed = syncer.wait_status("both requests", WITHIN, |status| {
        status["phase"] == "streaming" && status["revision"]["primary"] == revision
    });
    followed.await.map(drop)
}

#[tokio::test]
async fn ordered_writes_are_suggested_and_tested() -> Result<()> {
    let cluster = |members| Cluster::builder(Version::V3_6).members(members).start();
    let (primary, mut standby) = tokio::try_join!(cluster(1), cluster(3))?;
    let (directory, urls) = (tempfile::tempdir()?, standby.peer_urls());
    let follower = urls[(standby.leader().await? + 1) % 3].clone();
    let before = revision(&standby).await?;
    for (given, outcome, words) in [
        (None, "warning", "off"),
        (Some(urls.join(",")), "ok", "accepts ordered writes"),
        (Some(follower), "warning", "is not the leader"),
        (Some(standby.endpoints()), "warning", "not a peer URL"),
    ] {
        let mut options = right(&primary, &standby, &directory)?;
        options.extend(given.map(|urls| ("standby-peer-urls", urls)));
        let (checks, is_good) = checks(&options).await?;
        let check = checks
            .iter()
            .find(|check| check["what"] == "ordered writes");
        let check = check.context("no check of ordered writes")?;
        let (found, remedy) = (check["found"].to_string(), check["remedy"].to_string());
        ensure!(
            is_good && check["outcome"] == outcome && found.contains(words),
            "{check}"
        );
        ensure!(
            outcome == "ok" || urls.iter().all(|url| remedy.contains(url)),
            "{check}"
        );
    }
    ensure!(revision(&standby).await? == before);
    Ok(())
}
