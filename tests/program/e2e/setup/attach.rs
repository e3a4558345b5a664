//! Tests `attach` and `detach`. The preflight checks must find every mistake before the primary is
//! modified.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Txn, TxnOp};
use etcd_syncer_harness::{
    Capture as _, CertificateSpec, Cluster, ClusterBuilder, CommandOutput, Login, PASSWORD,
    PATIENCE, Pair, Source, Syncer, Version, assert_wording, attach, binary, cases, clusters,
    eventually, free_port, wait_phase,
};
use etcd_syncer_replica::LeaseSignal;
use serde_json::Value;

use crate::e2e::replication::mvcc_history::wait_signal;

/// Options of `attach`, by name.
type Options = BTreeMap<&'static str, String>;

/// How a test recognises the failed check.
#[derive(Debug)]
enum Expected {
    /// The name of the check, and a text in its result: an option, a value or an OS error.
    Check(&'static str, String),
    /// Like `Check`, for any check.
    Mentions(&'static str),
    /// The name of a snapshot of the failed checks.
    Wording(&'static str),
}
use Expected::{Check, Mentions, Wording};

/// Options to override, and the check that must fail as a result.
type Mistake = (Vec<(&'static str, String)>, Expected);

/// A mistake in a single option.
fn wrong(name: &'static str, value: impl Into<String>, expected: Expected) -> Mistake {
    (vec![(name, value.into())], expected)
}

fn local(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Returns a valid set of options.
fn valid_options(
    primary: &Cluster,
    standby: &Cluster,
    directory: &tempfile::TempDir,
) -> Result<Options> {
    let peer_url = local(free_port()?);
    let data = directory.path().join("data").display().to_string();
    Ok(BTreeMap::from([
        ("primary-peer-urls", primary.peer_urls().join(",")),
        ("primary-endpoints", primary.endpoints()),
        ("listen-peer-url", peer_url.clone()),
        ("advertise-peer-url", peer_url),
        ("standby-endpoints", standby.endpoints()),
        ("data-dir", data),
        ("stream", "test".to_owned()),
    ]))
}

async fn run(subcommand: &str, options: &Options, more: &[&str]) -> Result<CommandOutput> {
    let mut command = tokio::process::Command::new(binary());
    let options = options.iter().map(|(name, value)| format!("--{name}={value}"));
    let command = command.arg(subcommand).args(options).args(more);
    let command = command
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", PASSWORD)
        .stdin(std::process::Stdio::null())
        .kill_on_drop(true);
    tokio::time::timeout(PATIENCE, command.capture()).await?
}

/// Runs `attach --dry-run`. Returns its checks, and whether it succeeded.
async fn checks(options: &Options) -> Result<(Vec<Value>, bool)> {
    let output = run("attach", options, &["--dry-run", "--json"]).await?;
    let report = output.json()?;
    ensure!(report["added"].is_null(), "{report}");
    let checks = report["checks"].as_array().context("no checks")?.clone();
    Ok((checks, output.is_success()))
}

/// Asserts that a check reports each mistake, and that the primary is not modified.
async fn assert_found(primary: &Cluster, valid: &Options, mistakes: Vec<Mistake>) -> Result<()> {
    let before = (primary.member_list().await?, revision(primary).await?);
    for (changes, expected) in mistakes {
        let mut options = valid.clone();
        options.extend(changes.clone());
        let (checks, has_passed) = checks(&options).await?;
        let errors = checks.iter().filter(|check| check["outcome"] == "error");
        let errors: Vec<(&Value, String)> = errors
            .map(|check| {
                let parts = ["what", "found", "remedy"].map(|field| check[field].as_str());
                (&check["what"], Vec::from_iter(parts.into_iter().flatten()).join("\n  "))
            })
            .collect();
        let is_found = errors.iter().any(|(what, text)| match &expected {
            Check(name, fact) => what.as_str() == Some(*name) && text.contains(fact),
            Mentions(fact) => text.contains(fact),
            Wording(_) => true,
        });
        ensure!(is_found && !has_passed, "{changes:?}: no {expected:?} in {checks:#?}");
        if let Wording(name) = expected {
            let texts = Vec::from_iter(errors.into_iter().map(|(_, text)| text));
            assert_wording(name, &texts.join("\n"));
        }
    }
    let after = (primary.member_list().await?, revision(primary).await?);
    ensure!(before == after, "the primary was changed: {before:?}, {after:?}");
    Ok(())
}

async fn revision(cluster: &Cluster) -> Result<i64> {
    let status = cluster.status(0).await?;
    Ok(status.header().context("no header")?.revision())
}

fn single_member() -> ClusterBuilder {
    Cluster::builder(Version::V3_6)
}

#[tokio::test]
async fn mistakes_in_the_primary_urls_are_found() -> Result<()> {
    let ((primary, standby), other) =
        tokio::try_join!(clusters(single_member(), single_member()), single_member().start())?;
    let directory = tempfile::tempdir()?;
    let valid = valid_options(&primary, &standby, &directory)?;
    let peer_url = primary.peer_urls().concat();
    let unused = local(free_port()?);
    let two_clusters = format!("{peer_url},{}", other.peer_urls().concat());
    let other_id = format!("{:x}", other.cluster_id().await?);
    let peers = "primary-peer-urls";
    let endpoints = "primary-endpoints";
    let mistakes = vec![
        wrong(peers, primary.endpoints(), Wording("attach-client-port")),
        wrong(peers, unused, Check("primary", "refused".into())),
        wrong(peers, two_clusters, Wording("attach-two-primaries")),
        wrong(endpoints, other.endpoints(), Check("client URLs", other_id)),
        wrong(endpoints, peer_url, Check("client URLs", "--primary-endpoints".into())),
        wrong(endpoints, "", Check("failover", "--primary-endpoints is missing".into())),
    ];
    assert_found(&primary, &valid, mistakes).await
}

/// Plain etcd imitates each platform with one key.
#[tokio::test]
async fn platforms_on_which_a_learner_does_harm_get_a_warning() -> Result<()> {
    let (primary, standby) = clusters(single_member(), single_member()).await?;
    let members = primary.member_list().await?;
    let node = format!("/registry/minions/{}", members[0].name());
    let mut client = primary.client().await?;
    for (key, value) in [
        ("rke2/apiaddresses", ""),
        (&node, "cluster.x-k8s.io/owner-kind KubeadmControlPlane"),
        ("/kubernetes.io/namespaces/openshift-etcd", ""),
        ("/registry/clusterroles/system:talos-nodes", ""),
        ("/registry/configmaps/kube-system/kops-controller", ""),
    ] {
        client.put(key, value, None).await?;
    }
    let directory = tempfile::tempdir()?;
    let (checks, has_passed) = checks(&valid_options(&primary, &standby, &directory)?).await?;
    ensure!(has_passed, "{checks:#?}");
    let warnings =
        checks.iter().filter(|check| check["what"] == "learner" && check["outcome"] == "warning");
    let warnings = Vec::from_iter(warnings.filter_map(|check| check["found"].as_str()));
    assert_wording("attach-platforms", &warnings.join("\n"));
    Ok(())
}

#[tokio::test]
async fn mistakes_in_the_learner_urls_are_found() -> Result<()> {
    let (primary, standby) = clusters(single_member(), single_member()).await?;
    let directory = tempfile::tempdir()?;
    let valid = valid_options(&primary, &standby, &directory)?;
    let unused = local(free_port()?);
    let taken = standby.endpoints();
    let advertise = "advertise-peer-url";
    let with_path = format!("{unused}/raft");
    let mistakes = vec![
        wrong(advertise, primary.peer_urls().concat(), Wording("attach-url-of-a-member")),
        wrong(advertise, &with_path, Wording("attach-url-with-path")),
        wrong(advertise, "http://no.invalid:2390", Check("our URL", "no.invalid".into())),
        wrong(advertise, &unused, Check("members reach us", unused.clone())),
        wrong(advertise, &taken, Wording("attach-url-of-another-server")),
        wrong("listen-peer-url", taken, Check("peer port", "in use".into())),
        wrong("replica-peer-urls", with_path, Wording("attach-replica-url-with-path")),
    ];
    assert_found(&primary, &valid, mistakes).await
}

#[tokio::test]
async fn mistakes_in_the_standby_endpoints_are_found() -> Result<()> {
    let ((primary, standby), used) =
        tokio::try_join!(clusters(single_member(), single_member()), single_member().start())?;
    used.client().await?.put("existing", "", None).await?;
    primary.client().await?.put("k", "", None).await?;
    let directory = tempfile::tempdir()?;
    let valid = valid_options(&primary, &standby, &directory)?;
    let name = "standby-endpoints";
    let unused = local(free_port()?);
    let two_clusters = format!("{},{}", standby.endpoints(), used.endpoints());
    let swapped = vec![
        ("primary-peer-urls", standby.peer_urls().concat()),
        ("primary-endpoints", standby.endpoints()),
        (name, primary.endpoints()),
    ];
    let mistakes = vec![
        wrong(name, primary.endpoints(), Wording("attach-same-cluster")),
        wrong(name, unused, Check("standby", "refused".into())),
        // The hint names etcd's usual client port.
        wrong(name, standby.peer_urls().concat(), Check("standby", " 2379".into())),
        wrong(name, used.endpoints(), Check("standby", "\"existing\"".into())),
        (swapped, Wording("attach-swapped-clusters")),
        wrong(name, two_clusters, Wording("attach-two-standbys")),
    ];
    assert_found(&primary, &valid, mistakes).await
}

#[tokio::test]
async fn limits_that_are_too_low_for_the_primary_are_found() -> Result<()> {
    let limits = ["--max-request-bytes=100000", "--quota-backend-bytes=4194304"];
    let small = single_member().extra_args(limits);
    let ((primary, standby), small) =
        tokio::try_join!(clusters(single_member(), single_member()), small.start())?;
    let mut client = primary.client().await?;
    for number in 0..40 {
        client.put(format!("k{number}"), vec![b'v'; 100_000], None).await?;
    }
    let directory = tempfile::tempdir()?;
    let valid = valid_options(&primary, &standby, &directory)?;
    let name = "standby-endpoints";
    let endpoints = small.endpoints();
    let mistakes = vec![
        wrong("snapshot-bytes-max", "1000", Mentions("--snapshot-bytes-max")),
        wrong(name, &endpoints, Mentions("--max-request-bytes=")),
        wrong(name, endpoints, Mentions("--quota-backend-bytes=")),
    ];
    assert_found(&primary, &valid, mistakes).await?;
    let (checks, has_passed) = checks(&valid).await?;
    ensure!(has_passed, "{checks:#?}");
    Ok(())
}

#[tokio::test]
async fn a_smaller_quota_than_the_primarys_gets_a_warning() -> Result<()> {
    let quota = "--quota-backend-bytes=8589934592";
    let large = || single_member().extra_args([quota]);
    let ((primary, small), large) =
        tokio::try_join!(clusters(large(), single_member()), large().start())?;
    let directory = tempfile::tempdir()?;
    for (standby, expects_warning) in [(&small, true), (&large, false)] {
        let options = valid_options(&primary, standby, &directory)?;
        let (checks, has_passed) = checks(&options).await?;
        let mut remedies = checks.iter().filter_map(|check| check["remedy"].as_str());
        let has_warning = remedies.any(|remedy| remedy.contains(quota));
        ensure!(has_passed && has_warning == expects_warning, "{checks:#?}");
    }
    Ok(())
}

#[tokio::test]
async fn settings_that_the_standby_needs_as_a_primary_get_a_warning() -> Result<()> {
    let flags = [
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=900",
        "--max-txn-ops=5000",
    ];
    let tuned = || single_member().extra_args(flags);
    let ((primary, plain), tuned) =
        tokio::try_join!(clusters(tuned(), single_member()), tuned().start())?;
    let directory = tempfile::tempdir()?;
    for (standby, expects_warning) in [(&plain, true), (&tuned, false)] {
        let (checks, has_passed) = checks(&valid_options(&primary, standby, &directory)?).await?;
        for flag in flags {
            let mut remedies = checks.iter().filter_map(|check| check["remedy"].as_str());
            let has_warning = remedies.any(|remedy| remedy.contains(flag));
            ensure!(has_passed && has_warning == expects_warning, "{flag}: {checks:#?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn mistakes_are_found_before_anything_is_changed() -> Result<()> {
    let (primary, standby) = clusters(single_member(), single_member()).await?;
    let directory = tempfile::tempdir()?;
    let valid = valid_options(&primary, &standby, &directory)?;
    std::fs::write(directory.path().join("file"), "")?;
    let below_a_file = directory.path().join("file/data").display().to_string();
    let mistake = wrong("data-dir", below_a_file, Wording("attach-data-dir-below-a-file"));
    assert_found(&primary, &valid, vec![mistake]).await?;

    // Another learner occupies the only learner slot.
    let stale = primary.add_learner(&local(free_port()?)).await?;
    assert_found(&primary, &valid, vec![(vec![], Mentions("--max-learners"))]).await?;
    let endpoints = Options::from([("primary-endpoints", primary.endpoints())]);
    let kept = run("detach", &endpoints, &["--yes"]).await?;
    ensure!(!kept.is_success(), "no option specified the learner: {kept:?}");
    let member = format!("--member={stale:x}");
    let removed = run("detach", &endpoints, &["--yes", "--json", &member]).await?;
    removed.assert_success()?;
    let report = removed.json()?;
    ensure!(report["learner"]["is_alive"] == false, "{report}");
    ensure!(primary.member_list().await?.len() == 1, "the learner is still a member");
    let voter = format!("--member={:x}", primary.member_id(0)?);
    run("detach", &endpoints, &["--yes", &voter]).await?.assert_code(64)
}

#[tokio::test]
async fn attach_finds_wrong_certificates_and_users() -> Result<()> {
    let (primary, standby) =
        clusters(single_member().secured(Login::Passwords), single_member()).await?;
    let security = primary.security().context("the primary is not secured")?;
    let directory = tempfile::tempdir()?;
    let mut valid = valid_options(&primary, &standby, &directory)?;
    let peer_url = valid["listen-peer-url"].replace("http:", "https:");
    valid.insert("listen-peer-url", peer_url.clone());
    valid.insert("advertise-peer-url", peer_url.clone());
    valid.insert("primary-cacert", security.ca_file());
    let password = security.password_file()?.context("no password")?;
    valid.insert("standby-password-file", password.display().to_string());
    let issue = |name: &'static str, change: fn(&mut CertificateSpec)| {
        let mut spec = CertificateSpec::new(name, &["127.0.0.1"]);
        change(&mut spec);
        let files = security.ca.issue(&spec, directory.path(), name)?;
        let cert = files.cert.display().to_string();
        let key = files.key.display().to_string();
        anyhow::Ok(vec![("peer-cert-file", cert), ("peer-key-file", key)])
    };
    valid.extend(issue("good", |_| {})?);
    valid.insert("peer-trusted-ca-file", security.ca_file());
    let plain = peer_url.replace("https:", "http:");
    let auth = primary.client().await?.auth_client();
    auth.clone().user_add("reader", PASSWORD, None).await?;
    let mistakes = vec![
        (
            issue("elsewhere", |spec| spec.hosts = vec!["10.9.9.9".to_owned()])?,
            Mentions("10.9.9.9"),
        ),
        (
            issue("old", |spec| spec.until = spec.from + Duration::from_secs(9))?,
            Mentions("old.crt"),
        ),
        (issue("server", |spec| spec.for_clients = false)?, Mentions("clientAuth")),
        (
            vec![("listen-peer-url", plain.clone()), ("advertise-peer-url", plain)],
            Check("our URL", "https://".into()),
        ),
        (vec![("primary-user", "nobody".to_owned())], Mentions("--primary-user")),
        (vec![("primary-user", "reader".to_owned())], Mentions("--primary-user")),
    ];
    assert_found(&primary, &valid, mistakes).await?;
    let (checks, has_passed) = checks(&valid).await?;
    ensure!(has_passed, "{checks:#?}");
    Ok(())
}

/// On every etcd version, `attach` makes the members connect to the peer URL before it adds the
/// learner. The primary's leader and term must not change.
#[tokio::test]
async fn a_learner_is_attached_streams_and_is_detached() -> Result<()> {
    for &version in cases(&Version::ALL) {
        let primary = Cluster::builder(version).members(3).with_reconfig_check();
        // A busy machine must not cause an election.
        let primary = primary.extra_args(["--election-timeout=5000"]);
        let (mut primary, standby) = clusters(primary, single_member()).await?;
        let leader = primary.leader().await?;
        let term = primary.status(0).await?.raft_term();
        let builder = Syncer::builder(&primary, &standby)?;
        let directory = tempfile::tempdir()?;
        let mut options = valid_options(&primary, &standby, &directory)?;
        options.insert("listen-peer-url", builder.peer_url());
        options.insert("advertise-peer-url", builder.peer_url());
        let replica = local(free_port()?);
        options.insert("replica-peer-urls", replica.clone());
        let added = eventually("the learner is attached", PATIENCE, async || {
            // etcd adds a member only after the others have been connected for a few seconds.
            let output = run("attach", &options, &["--yes", "--json"]).await?;
            output.assert_success()?;
            output.json()
        });
        let added = added.await?;
        ensure!(added["added"]["unreached_by"] == serde_json::json!([]), "{added}");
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
        output.assert_success()?;
        ensure!(syncer.wait_exit(PATIENCE).await? == Some(17), "{}", syncer.log()?);
        ensure!(primary.member_list().await?.len() == 3, "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_accepts_an_instance_that_waits_at_another_url_of_the_learner() -> Result<()> {
    let (primary, standby) = clusters(single_member(), single_member()).await?;
    let directory = tempfile::tempdir()?;
    let mut options = valid_options(&primary, &standby, &directory)?;
    let other = format!("--replica-peer-urls={}", options["advertise-peer-url"]);
    let mut syncer = Syncer::builder(&primary, &standby)?.args([other]).spawn()?;
    let both = format!("{},{}", syncer.peer_url(), options["advertise-peer-url"]);
    let suggested = eventually("the log suggests both URLs", PATIENCE, async || {
        ensure!(syncer.log()?.contains(&format!("--peer-urls={both}")));
        Ok(())
    });
    suggested.await?;
    options.insert("replica-peer-urls", both);
    let output = run("attach", &options, &["--yes", "--json"]).await?;
    output.assert_success()?;
    let report = output.json()?;
    let mut checks = report["checks"].as_array().context("no checks")?.iter();
    let port = checks.find(|check| check["what"] == "peer port");
    let found = port.and_then(|check| check["found"].as_str());
    ensure!(found.is_some_and(|found| found.contains(&syncer.peer_url())), "{report}");
    wait_phase(&mut syncer, "streaming").await
}

/// The standby is seeded and idle, so its checkpoint does not name the learner yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_instance_needs_only_its_own_url() -> Result<()> {
    for (version, keeps_learner) in [(Version::V3_6, true), (Version::V3_4, false)] {
        let pair = Pair::builder(version, Version::V3_6).source(Source::Raft);
        let pair = if keeps_learner { pair.seeded() } else { pair };
        let mut pair = pair.start().await?;
        let first = pair.wait_in_sync().await?["member_id"].clone();
        let directory = tempfile::tempdir()?;
        let mut options = valid_options(&pair.primary, &pair.standby, &directory)?;
        options.retain(|name, _| !["primary-peer-urls", "listen-peer-url"].contains(name));
        let mut other_stream = options.clone();
        other_stream.insert("stream", "other".to_owned());
        let (checks, _) = checks(&other_stream).await?;
        let learner = checks.iter().find(|check| check["what"] == "learner");
        ensure!(learner.is_some_and(|check| check["outcome"] == "error"), "{checks:?}");

        let output = run("attach", &options, &["--yes", "--json"]).await?;
        output.assert_success()?;
        let report = output.json()?;
        ensure!((report["added"]["member"] == first) == keeps_learner, "{report}");
        let members = pair.primary.member_list().await?;
        let learner = members.iter().find(|member| member.is_learner()).context("no learner")?;
        let mut urls = [pair.syncer.peer_url(), options["advertise-peer-url"].clone()];
        let mut registered = learner.peer_urls().to_vec();
        urls.sort();
        registered.sort();
        ensure!(members.len() == 2 && registered == urls, "{members:?}");
        if !keeps_learner {
            ensure!(pair.syncer.wait_exit(PATIENCE).await? == Some(17));
            pair.syncer.respawn()?;
        }
        pair.primary.client().await?.put("later", "", None).await?;
        pair.wait_same().await?;
    }
    Ok(())
}

/// The instance's signal outlives its learner, and a member that has not started has no name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_learner_of_a_new_etcd_member_is_not_taken_over() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Raft);
    let mut pair = pair.start().await?;
    pair.wait_in_sync().await?;
    let directory = tempfile::tempdir()?;
    let valid = valid_options(&pair.primary, &pair.standby, &directory)?;
    let members = pair.primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    let learner = learner.context("no learner")?.id();
    wait_signal(&pair.standby, LeaseSignal::LeaderContact).await?;
    pair.syncer.kill()?;
    pair.primary.remove_member(learner).await?;
    pair.primary.add_learner(&local(free_port()?)).await?;
    let mistake = (vec![], Mentions("--max-learners"));
    assert_found(&pair.primary, &valid, vec![mistake]).await
}

/// `attach` must detect the standby's request limit even if no flag sets it. The limit that it
/// suggests must fit the largest requests: one with a long value, and one with long keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_max_request_bytes_fits_the_largest_requests() -> Result<()> {
    const LIMIT: usize = 4 << 20;
    let limit = format!("--max-request-bytes={LIMIT}");
    let primary = single_member().members(3).extra_args([limit]);
    let (primary, mut standby) = clusters(primary, single_member()).await?;
    let directory = tempfile::tempdir()?;
    let options = valid_options(&primary, &standby, &directory)?;
    let (found, has_passed) = checks(&options).await?;
    ensure!(!has_passed, "{found:#?}");

    let mut remedies = found.iter().filter_map(|check| check["remedy"].as_str());
    let enough = remedies.find_map(|remedy| remedy.split_once("--max-request-bytes="));
    let (_, enough) = enough.with_context(|| format!("{found:#?}"))?;
    standby.stop(0).await?;
    standby.add_arg(&format!("--max-request-bytes={enough}"));
    standby.restart(0).await?;
    let is_fine = eventually("all checks pass", PATIENCE, async || {
        let (found, has_passed) = checks(&options).await?;
        let limits = found.iter().find(|check| check["what"] == "limits");
        let is_fine = limits.is_some_and(|check| check["outcome"] == "ok");
        ensure!(has_passed && is_fine, "{found:#?}");
        Ok(())
    });
    is_fine.await?;

    let mut syncer = attach(&primary, &standby, &[]).await?;
    let mut client = primary.client().await?;
    client.put("k", vec![b'v'; LIMIT - 200], None).await?;
    let mut random = fastrand::Rng::with_seed(1);
    let names = (0..120).map(|_| {
        let letters = std::iter::repeat_with(|| random.alphanumeric());
        letters.take(LIMIT / 120 - 40).collect::<String>()
    });
    let puts: Vec<TxnOp> = names.map(|name| TxnOp::put(name, "", None)).collect();
    let written = client.txn(Txn::new().and_then(puts)).await?;
    // Another member may not have applied the large request yet.
    let revision = written.header().context("no header")?.revision();
    let replicated = syncer.wait_status("both requests", PATIENCE, |status| {
        status["phase"] == "streaming" && status["revision"]["primary"] == revision
    });
    replicated.await.map(drop)
}

#[tokio::test]
async fn ordered_writes_are_the_default_and_are_tested() -> Result<()> {
    let (primary, mut standby) = clusters(single_member(), single_member().members(3)).await?;
    let directory = tempfile::tempdir()?;
    let urls = standby.peer_urls();
    let before = revision(&standby).await?;
    for (case, outcome, fact) in [
        ("unset", "ok", ""),
        ("all members", "ok", ""),
        ("auto", "ok", ""),
        ("a follower", "warning", "--standby-peer-urls"),
        ("client URLs", "warning", "HTTP"),
    ] {
        // On a busy machine the leader may change, or miss the peer port's timeout of one second.
        let checked = eventually(case, PATIENCE, async || {
            let value = match case {
                "all members" => Some(urls.join(",")),
                "auto" => Some(case.to_owned()),
                "a follower" => Some(urls[(standby.leader().await? + 1) % 3].clone()),
                "client URLs" => Some(standby.endpoints()),
                _ => None,
            };
            let mut options = valid_options(&primary, &standby, &directory)?;
            options.extend(value.map(|urls| ("standby-peer-urls", urls)));
            let (checks, has_passed) = checks(&options).await?;
            let check = checks.iter().find(|check| check["what"] == "ordered writes");
            let check = check.context("no check of ordered writes")?;
            let found = check["found"].to_string();
            let remedy = check["remedy"].to_string();
            ensure!(has_passed && check["outcome"] == outcome && found.contains(fact), "{check}");
            ensure!(outcome == "ok" || urls.iter().all(|url| remedy.contains(url)), "{check}");
            Ok(())
        });
        Box::pin(checked).await?;
    }
    ensure!(revision(&standby).await? == before);
    Ok(())
}

/// As in a container whose member advertises the default `localhost`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_may_advertise_a_peer_url_that_only_it_can_use() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let options = valid_options(&primary, &standby, &directory)?;
    let unused = vec![local(free_port()?)];
    let mut client = primary.client().await?;
    client.member_update(primary.member_id(0)?, unused).await?;
    let (checks, has_passed) = checks(&options).await?;
    ensure!(has_passed, "{checks:?}");
    Ok(())
}
