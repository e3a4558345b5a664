//! Tests unusual input that etcd accepts, such as huge leases and keys with control characters,
//! and the diagnostics for several rare situations.

use anyhow::{Context, Result, ensure};
use etcd_client::{PutOptions, Txn, TxnOp};
use etcd_syncer_harness::{
    Capture as _, CertificateSpec, Cluster, Login, PATIENCE, Pair, Syncer, Version, clusters,
    command, error_id, eventually, primary_args, run_quoted_commands, tools, wait_in_sync,
};

/// etcd lists all keys of a lease in one response, which here exceeds gRPC's default limit of 4
/// MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_reads_a_lease_with_many_long_keys() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let mut client = pair.primary.client().await?;
    let lease = client.lease_grant(600, None).await?.id();
    for batch in 0..45 {
        let puts = (0..100).map(|number| {
            let key = format!("{batch}/{number:0>1000}");
            TxnOp::put(key, "", Some(PutOptions::new().with_lease(lease)))
        });
        let puts: Vec<TxnOp> = puts.collect();
        client.txn(Txn::new().and_then(puts)).await?;
    }
    pair.wait_in_sync().await?;
    let checked =
        command("check", &pair.standby, &[&primary_args(&pair.primary)?.concat()]).await?;
    checked.assert_success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_in_a_message_is_escaped_and_cannot_become_a_command() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let key = "a/`etcdctl del --prefix /`\n\u{1b}[31m";
    standby.client().await?.put(key, "", None).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    syncer.wait_failure(14, "standby-not-empty").await?;
    let log = syncer.log()?;
    let shown = r#""a/\x60etcdctl del --prefix /\x60\n\x1b[31m""#;
    ensure!(log.contains(shown), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_promote_command_that_the_status_offers_can_be_pasted() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6);
    let mut pair = pair.with_primary_endpoints().start().await?;
    pair.primary.kill(0)?;
    let offered = eventually("a command", PATIENCE, async || {
        let printed = pair.syncer.get("/insync").await?.body;
        let mut commands = printed.split('`');
        let offered = commands.find(|command| command.starts_with("etcd-syncer promote"));
        Ok(offered.context(printed.clone())?.to_owned())
    });
    run_quoted_commands(&format!("`{} --dry-run`", offered.await?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_certificate_of_another_address_is_refused_unless_behind_nat() -> Result<()> {
    tools::require(&["curl"])?;
    let primary = Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let Pair { mut syncer, primary, standby: _standby } =
        Pair::start(primary.clone(), primary).await?;
    let security = primary.security().context("the primary is not secured")?;
    let url = format!("{}/raft/probing", syncer.peer_url());
    let is_accepted = async |host: &str| {
        let files = security.issue_like(&CertificateSpec::new("peer", &[host]), host)?;
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["-sf", "--http1.1", "--cacert", &security.ca_file(), &url]);
        curl.arg("--cert").arg(files.cert).arg("--key").arg(files.key);
        anyhow::Ok(curl.capture().await?.is_success())
    };
    ensure!(is_accepted("127.0.0.1").await? && is_accepted("localhost").await?);
    ensure!(!is_accepted("127.0.0.77").await?);
    syncer.respawn_with(["--peer-verify-client-san=false"])?;
    wait_in_sync(&mut syncer, &primary).await?;
    ensure!(is_accepted("127.0.0.77").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_stream_and_unreachable_standby_are_distinguished() -> Result<()> {
    let mut standby = Cluster::builder(Version::V3_6).start().await?;
    let drilled = command("drill", &standby, &[]).await?;
    let printed = drilled.stderr;
    let id = standby.cluster_id().await?;
    ensure!(
        error_id(&printed) == Some("no-such-stream") && printed.contains(&format!("{id:x}")),
        "{printed}"
    );
    standby.kill(0)?;
    command("promote", &standby, &["--dry-run"]).await?.assert_code(2)
}
