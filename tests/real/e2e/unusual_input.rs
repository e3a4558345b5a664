//! Tests unusual input that etcd accepts, such as deeply nested transactions, huge leases and keys
//! with control characters, and the diagnostics for several rare situations.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{PutOptions, Txn, TxnOp};
use serde_json::Value;

use crate::harness::{
    CertificateSpec, Cluster, Login, Syncer, Version, attach, command, eventually, primary_args,
    run_quoted_commands, wait_in_sync, wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(30);

async fn pair(primary_flags: &[&str]) -> Result<(Cluster, Cluster)> {
    let cluster = || Cluster::builder(Version::V3_6);
    let primary = cluster().extra_args(primary_flags.iter().copied());
    tokio::try_join!(primary.start(), cluster().start())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_deeply_nested_transaction_halts_with_a_working_remedy() -> Result<()> {
    let (primary, standby) = pair(&["--max-txn-ops=1024"]).await?;
    let mut syncer = attach(&primary, &standby, &[&primary_args(&primary)?.concat()]).await?;
    let mut txn = r#"{"success":[{"request_put":{"key":"ZGVlcA==","value":"dg=="}}]}"#.to_owned();
    for _ in 0..160 {
        txn = format!(r#"{{"success":[{{"request_txn":{txn}}}]}}"#);
    }
    let url = format!("{}/v3/kv/txn", primary.client_endpoints()[0]);
    let mut curl = tokio::process::Command::new("curl");
    let sent = curl.args(["-sf", &url, "-d", &txn]).output().await?;
    ensure!(sent.status.success(), "{sent:?}");
    let is_halted = |status: &Value| status["phase"] == "halted";
    let status = syncer.wait_status("a halt", SOON, is_halted).await?;
    let reason = status["halted"]["reason"].as_str().context("no reason")?;
    ensure!(reason.contains("nested more than 150 levels"), "{reason}");
    syncer.kill()?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("primary.db").display().to_string();
    primary.etcdctl(&["snapshot", "save", &file]).await?;
    let id = format!("{:x}", primary.cluster_id().await?);
    let args = ["--snapshot", &file, "--primary-cluster-id", &id];
    let replayed = command("replay", &standby, &args).await?;
    ensure!(replayed.status.success(), "{replayed:?}");
    syncer.respawn()?;
    primary.client().await?.put("after", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await
}

/// etcd lists all keys of a lease in one response, which here exceeds gRPC's default limit of 4
/// MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_reads_a_lease_with_many_long_keys() -> Result<()> {
    let (primary, standby) = pair(&[]).await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let mut client = primary.client().await?;
    let lease = client.lease_grant(600, None).await?.id();
    for batch in 0..45 {
        let puts = (0..100).map(|number| {
            let key = format!("{batch}/{number:0>1000}");
            TxnOp::put(key, "", Some(PutOptions::new().with_lease(lease)))
        });
        let puts: Vec<TxnOp> = puts.collect();
        client.txn(Txn::new().and_then(puts)).await?;
    }
    wait_in_sync(&mut syncer, &primary).await?;
    let checked = command("check", &standby, &[&primary_args(&primary)?.concat()]).await?;
    ensure!(checked.status.success(), "{checked:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_in_a_message_is_escaped_and_cannot_become_a_command() -> Result<()> {
    let (primary, standby) = pair(&[]).await?;
    let key = "a/`etcdctl del --prefix /`\n\u{1b}[31m";
    standby.client().await?.put(key, "", None).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    ensure!(syncer.wait_exit(SOON).await? == Some(14));
    let log = syncer.log()?;
    let shown = r#""a/\x60etcdctl del --prefix /\x60\n\x1b[31m""#;
    ensure!(log.contains(shown), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_promote_command_that_the_status_offers_can_be_pasted() -> Result<()> {
    let (mut primary, standby) = pair(&[]).await?;
    let syncer = attach(&primary, &standby, &[&primary_args(&primary)?.concat()]).await?;
    primary.kill(0)?;
    let offered = eventually("a command", SOON, async || {
        let printed = syncer.get("/insync").await?.body;
        let mut commands = printed.split('`');
        let offered = commands.find(|it| it.starts_with("etcd-syncer promote"));
        Ok(offered.context(printed.clone())?.to_owned())
    });
    run_quoted_commands(&format!("`{} --dry-run`", offered.await?)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_certificate_of_another_address_is_logged_or_refused() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6);
    let primary = cluster().secured(Login::Certificates);
    let (primary, standby) = tokio::try_join!(primary.start(), cluster().start())?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let security = primary.security().context("not secured")?;
    let url = format!("{}/raft/probing", syncer.peer_url());
    let is_accepted = async |host: &str| {
        let files = security.issue_like(&CertificateSpec::new("peer", &[host]), host)?;
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["-sf", "--http1.1", "--cacert", &security.ca_file(), &url]);
        curl.arg("--cert")
            .arg(files.cert)
            .arg("--key")
            .arg(files.key);
        anyhow::Ok(curl.output().await?.status.success())
    };
    ensure!(is_accepted("127.0.0.77").await?);
    eventually("a warning", SOON, async || {
        ensure!(syncer.log()?.contains("is for 127.0.0.77: accepted"));
        Ok(())
    })
    .await?;
    syncer.respawn_with(["--peer-verify-client-san"])?;
    wait_in_sync(&mut syncer, &primary).await?;
    ensure!(is_accepted("127.0.0.1").await? && is_accepted("localhost").await?);
    ensure!(!is_accepted("127.0.0.77").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_stream_and_unreachable_standby_are_distinguished() -> Result<()> {
    let mut standby = Cluster::builder(Version::V3_6).start().await?;
    let drilled = command("drill", &standby, &[]).await?;
    let printed = String::from_utf8(drilled.stderr)?;
    let id = standby.cluster_id().await?;
    ensure!(
        printed.contains(&format!("{id:x} has no stream")),
        "{printed}"
    );
    standby.kill(0)?;
    let promoted = command("promote", &standby, &["--dry-run"]).await?;
    ensure!(promoted.status.code() == Some(2), "{promoted:?}");
    Ok(())
}
