//! Tests that a standby is never less protected than its primary, and keeps its own users.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, ConnectOptions, GetOptions, Permission, UserAddOptions};
use etcd_syncer_harness::program::{assert_contains_all, run};
use etcd_syncer_harness::{
    Cluster, HOST, Login, PATIENCE, Pair, SYNCER, Source, Syncer, SyncerBuilder, Version, as_strs,
    clusters, command, eventually, primary_args, report, seed, wait_in_sync,
};
use serde_json::Value;

const KEYS: i64 = 50;
const WHILE_OPEN: Duration = Duration::from_millis(5);
const WHILE_DENIED: Duration = Duration::from_millis(40);
const NO_AUTH: &str = "standby-without-auth";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Feed {
    Live(Source),
    Replay,
}

async fn count(client: &mut Client) -> Result<i64, etcd_client::Error> {
    let options = GetOptions::new().with_prefix().with_count_only();
    Ok(client.get("secret/", Some(options)).await?.count())
}

/// Reads without a user until that shows a replicated key.
async fn read_as_stranger(standby: &Cluster) -> Result<Infallible> {
    let tls = standby.security().context("no TLS")?.as_user("a-stranger")?;
    let options = ConnectOptions::new().with_tls(tls);
    let mut stranger = Client::connect(standby.client_endpoints(), Some(options)).await?;
    loop {
        let pause = match count(&mut stranger).await {
            Ok(0) => WHILE_OPEN,
            Ok(keys) => bail!("a stranger has read {keys} keys"),
            Err(error) if error.to_string().contains("permission denied") => WHILE_DENIED,
            Err(error) => return Err(error.into()),
        };
        tokio::time::sleep(pause).await;
    }
}

async fn start(primary: &Cluster, builder: SyncerBuilder, source: Source) -> Result<Syncer> {
    let mut builder = builder.source(source);
    if source == Source::Raft {
        primary.add_learner(&builder.peer_url()).await?;
        builder = builder.args(primary_args(primary)?);
    }
    builder.spawn()
}

async fn replicate_and_promote(primary: &mut Cluster, standby: &Cluster, feed: Feed) -> Result<()> {
    if let Feed::Live(source) = feed {
        let mut syncer = start(primary, Syncer::builder(primary, standby)?, source).await?;
        wait_in_sync(&mut syncer, primary).await?;
        primary.kill(0)?;
        report("promote", standby, &["--yes"]).await?;
    } else {
        // A database that is too new makes the replay start at the log's first entry.
        let last = primary.client().await?.put("later", "", None).await?;
        let until = last.header().context("no header")?.revision() - 1;
        primary.stop(0).await?;
        let files = [
            format!("--data-dir={}", primary.data_dir(0)?.display()),
            format!("--primary-version={}", primary.full_version(0)?),
            format!("--until-revision={until}"),
        ];
        command("replay", standby, &as_strs(&files)).await?.assert_success()?;
        report("promote", standby, &["--yes"]).await?;
    }
    ensure!(count(&mut standby.client().await?).await? == KEYS);
    standby.require_auth().await
}

/// The keys are written while the primary has no auth, so its log has them before the entry that
/// protects them.
async fn stranger_reads_no_key(version: Version, feed: Feed, is_seeded: bool) -> Result<()> {
    let secured = |login| Cluster::builder(version).secured(login);
    let (mut primary, mut standby) =
        clusters(secured(Login::ProductionPrimary), secured(Login::ProductionStandby)).await?;
    let mut root = primary.client().await?;
    root.auth_disable().await?;
    for number in 0..KEYS {
        root.put(format!("secret/{number}"), "value", None).await?;
    }
    root.auth_enable().await?;
    if is_seeded {
        let args = if let Feed::Live(source) = feed { source.seed_args() } else { &[] };
        Box::pin(seed(&primary, &mut standby, args)).await?;
        standby.require_auth().await?;
    }
    tokio::select! {
        done = Box::pin(replicate_and_promote(&mut primary, &standby, feed)) => done,
        Err(leak) = read_as_stranger(&standby) => Err(leak),
    }
}

async fn stranger_reads_no_key_from_any_source(version: Version) -> Result<()> {
    for feed in [Feed::Live(Source::Raft), Feed::Live(Source::Watch), Feed::Replay] {
        for is_seeded in [false, true] {
            let case = Box::pin(stranger_reads_no_key(version, feed, is_seeded));
            case.await.with_context(|| format!("{feed:?}, seeded: {is_seeded}"))?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranger_reads_no_key_on_3_4() -> Result<()> {
    stranger_reads_no_key_from_any_source(Version::V3_4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranger_reads_no_key_on_3_5() -> Result<()> {
    stranger_reads_no_key_from_any_source(Version::V3_5).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranger_reads_no_key_on_3_6() -> Result<()> {
    stranger_reads_no_key_from_any_source(Version::V3_6).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranger_reads_no_key_on_3_7() -> Result<()> {
    stranger_reads_no_key_from_any_source(Version::V3_7).await
}

/// Returns what the halt's message says.
async fn wait_halt(syncer: &mut Syncer, id: &str) -> Result<String> {
    let is_halted = |status: &Value| status["phase"] == "halted";
    syncer.wait_status("the halt", PATIENCE, is_halted).await?;
    syncer.wait_logged(id).await
}

/// The errors of `attach --dry-run` for a watch source, which must refuse.
async fn attach_errors(primary: &Cluster, standby: &Cluster, more: &[&str]) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let mut args = primary_args(primary)?;
    args.push(format!("--data-dir={}", directory.path().display()));
    let args = [&as_strs(&args), &["--source=watch", "--dry-run", "--json"][..], more].concat();
    let output = command("attach", standby, &args).await?;
    output.assert_failure()?;
    let report = output.json()?;
    let checks = report["checks"].as_array().context("no checks")?.iter();
    Ok(checks.filter(|check| check["outcome"] == "error").map(Value::to_string).collect())
}

async fn enable_auth(root: &mut Client) -> Result<()> {
    root.user_add("root", "secret", None).await?;
    root.user_grant_role("root", "root").await?;
    Ok(root.auth_enable().await.map(drop)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_that_cannot_enable_auth_writes_no_key() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let (primary, standby) = clusters(primary, Version::V3_6).await?;
    primary.client().await?.put("secret/key", "value", None).await?;
    for (stream, option, remedy) in [
        ("whole", "--history=auto", "--standby-password-file"),
        ("scoped", "--include-prefix=secret/", "--users=all"),
        ("shared", "--shared", "etcdctl auth enable"),
    ] {
        assert_contains_all(&attach_errors(&primary, &standby, &[option]).await?, &[remedy])?;
        let builder = Syncer::builder(&primary, &standby)?.stream(stream).args([option]);
        let mut syncer = start(&primary, builder, Source::Watch).await?;
        assert_contains_all(&wait_halt(&mut syncer, NO_AUTH).await?, &[remedy])?;
        syncer.kill()?;
        let mut anyone = standby.client().await?;
        ensure!(count(&mut anyone).await? == 0, "{stream}");
        let records = etcd_client::DeleteOptions::new().with_prefix();
        anyone.delete("-etcd-syncer-meta-/", Some(records)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_with_only_client_certificates_gets_no_open_standby() -> Result<()> {
    let without_auth = || Cluster::builder(Version::V3_6).secured(Login::ProductionStandby);
    let (primary, open) = clusters(without_auth(), Version::V3_6).await?;
    primary.client().await?.put("secret/key", "value", None).await?;
    assert_contains_all(&attach_errors(&primary, &open, &[]).await?, &["--client-cert-auth"])?;
    let mut syncer = start(&primary, Syncer::builder(&primary, &open)?, Source::Watch).await?;
    syncer.wait_failure(22, "standby-without-client-certificates").await?;
    ensure!(count(&mut open.client().await?).await? == 0);

    let closed = without_auth().start().await?;
    let mut syncer = start(&primary, Syncer::builder(&primary, &closed)?, Source::Watch).await?;
    wait_in_sync(&mut syncer, &primary).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_without_the_primarys_endpoints_writes_no_key_either() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft);
    primary.add_learner(&builder.peer_url()).await?;
    let mut root = primary.client().await?;
    root.put("secret/key", "value", None).await?;
    enable_auth(&mut root).await?;
    wait_halt(&mut builder.spawn()?, NO_AUTH).await?;
    ensure!(count(&mut standby.client().await?).await? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_halts_when_the_primary_enables_auth_and_hides_its_users() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Watch);
    let pair = pair.env("ETCD_SYNCER_PRIMARY_PASSWORD", "secret");
    let mut pair = Box::pin(pair.env("ETCD_SYNCER_STANDBY_PASSWORD", "secret").start()).await?;
    let mut root = pair.primary.client().await?;
    // The instance must not see the users before it loses the permission to.
    pair.syncer.pause()?;
    root.role_add("reader").await?;
    root.role_grant_permission("reader", Permission::read("\0").with_range_end("\0")).await?;
    root.user_add(SYNCER, "secret", None).await?;
    root.user_grant_role(SYNCER, "reader").await?;
    enable_auth(&mut root).await?;
    pair.syncer.resume()?;
    assert_contains_all(&wait_halt(&mut pair.syncer, NO_AUTH).await?, &["grant role root"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_watch_copies_no_write_that_follows_the_primarys_auth() -> Result<()> {
    for has_certificates in [false, true] {
        let cluster = || match has_certificates {
            true => Cluster::builder(Version::V3_6).secured(Login::ProductionStandby),
            false => Cluster::builder(Version::V3_6),
        };
        let pair = Pair::builder(cluster(), cluster()).source(Source::Watch);
        let mut pair = Box::pin(pair.args(["--watch-poll-every=1h"]).start()).await?;
        pair.wait_in_sync().await?;
        let mut root = pair.primary.client().await?;
        // etcd-syncer's certificate keeps its access, so none of its requests fails.
        root.user_add(HOST, "secret", None).await?;
        root.user_grant_role(HOST, "root").await?;
        enable_auth(&mut root).await?;
        pair.primary.etcdctl(&["--user=root:secret", "put", "secret/key", "value"]).await?;
        let noticed = async {
            if !has_certificates {
                let is_denied = |status: &Value| status["phase"] != "streaming";
                return pair.syncer.wait_status("the denial", PATIENCE, is_denied).await.map(drop);
            }
            eventually("the standby has auth", PATIENCE, async || pair.standby.require_auth().await)
                .await
        };
        if has_certificates {
            tokio::select! {
                done = Box::pin(noticed) => done?,
                Err(leak) = read_as_stranger(&pair.standby) => return Err(leak),
            }
        } else {
            Box::pin(noticed).await?;
            ensure!(count(&mut pair.standby.client().await?).await? == 0);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_has_run_continues_without_a_way_to_freeze_but_its_status_fails() -> Result<()>
{
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Raft).key("a", "");
    let mut pair = Box::pin(pair.start()).await?;
    pair.wait_in_sync().await?;
    let address = format!("--listen-status={}", pair.syncer.status_address());
    let status = async |wait| run(Path::new("/"), &["status", &address, wait], &[]).await;
    status("--wait").await?.assert_success()?;
    pair.syncer.respawn_with(["--fence-primary=true"])?;
    pair.primary.client().await?.put("b", "", None).await?;
    pair.wait_in_sync().await?;
    let failed = status("--wait=1s").await?;
    failed.assert_code(1)?;
    assert_contains_all(&failed.stdout, &["WARNING", "--primary-endpoints is missing"])?;
    let mistyped = run(Path::new("/"), &["status", "--wait", "1s"], &[]).await?;
    mistyped.assert_code(64)?;
    assert_contains_all(&mistyped.stderr, &["--wait=1s"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_of_an_application_never_gets_role_root() -> Result<()> {
    let secured = |login| Cluster::builder(Version::V3_6).secured(login);
    let (primary, standby) =
        clusters(secured(Login::ProductionPrimary), secured(Login::Certificates)).await?;
    let mut root = primary.client().await?;
    root.put("secret/key", "value", None).await?;
    // The user of etcd-syncer's certificate for the standby is an application's in the primary.
    root.role_add("shop").await?;
    root.user_add(SYNCER, "", Some(UserAddOptions::new().with_no_pwd())).await?;
    root.user_grant_role(SYNCER, "shop").await?;
    let errors = attach_errors(&primary, &standby, &[]).await?;
    assert_contains_all(&errors, &["a certificate that only etcd-syncer uses"])?;
    let mut syncer = start(&primary, Syncer::builder(&primary, &standby)?, Source::Watch).await?;
    syncer.wait_failure(1, "login-of-an-application").await?;
    ensure!(count(&mut standby.client().await?).await? == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_keeps_its_own_users_until_the_operator_deletes_them() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.client().await?.user_add("app", "secret", None).await?;
    let mut admin = standby.client().await?;
    admin.user_add("resident", "secret", None).await?;
    assert_contains_all(&attach_errors(&primary, &standby, &[]).await?, &["resident"])?;
    let mut syncer = start(&primary, Syncer::builder(&primary, &standby)?, Source::Raft).await?;
    for _ in 0..2 {
        primary.client().await?.put("key", "value", None).await?;
        wait_halt(&mut syncer, "standby-has-own-users").await?;
        ensure!(admin.user_list().await?.users() == ["resident"]);
        syncer.respawn()?;
    }
    standby.etcdctl(&["user", "delete", "resident"]).await?;
    syncer.respawn()?;
    wait_in_sync(&mut syncer, &primary).await?;
    ensure!(admin.user_list().await?.users() == ["app"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_tenant_gets_permissions_only_for_its_own_keys() -> Result<()> {
    let secured = || Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let (primary, standby) = clusters(secured(), secured()).await?;
    let mut root = primary.client().await?;
    root.put("/key", "blue's", None).await?;
    root.role_add("blue").await?;
    root.role_grant_permission("blue", Permission::read_write("/").with_prefix()).await?;
    root.user_add("blue", "", Some(UserAddOptions::new().with_no_pwd())).await?;
    root.user_grant_role("blue", "blue").await?;
    standby.client().await?.put("/red/key", "red's", None).await?;
    let options = ["--include-prefix=/", "--rewrite-prefix=/=/blue/"];
    let builder = Syncer::builder(&primary, &standby)?.args(options);
    let mut syncer = start(&primary, builder, Source::Watch).await?;
    let tls = standby.security().context("no TLS")?.as_user("blue")?;
    let options = ConnectOptions::new().with_tls(tls);
    let mut blue = Client::connect(standby.client_endpoints(), Some(options)).await?;
    // The second start is that of an existing stream.
    for _ in 0..2 {
        wait_in_sync(&mut syncer, &primary).await?;
        ensure!(blue.get("/blue/key", None).await?.count() == 1);
        ensure!(blue.get("/red/key", None).await.is_err());
        syncer.respawn()?;
    }
    Ok(())
}
