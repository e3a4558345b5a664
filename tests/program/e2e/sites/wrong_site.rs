//! A client at the wrong site gets an error, or stops the move.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{GetOptions, LockOptions};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Authority, Capture as _, CertificateSpec, Cluster, ClusterBuilder, Login, NamedSites, PASSWORD,
    PATIENCE, Pair, SMALL_MARGIN, Source, Version, attach, clusters, eventually,
};
use tokio_util::task::AbortOnDropHandle;

use super::{clusters_with_application, configured, with_application};

const LOCKED_OUT: &str = "clients-locked-out";

async fn protected() -> Result<NamedSites> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    Ok(sites)
}

fn with_own_ca(name: &str, login: Login) -> Result<ClusterBuilder> {
    let ca = Arc::new(Authority::new(name)?);
    Ok(Cluster::builder(Version::V3_6).secured(login).signed_by(&ca))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_locks_in_the_standby_loses_its_session() -> Result<()> {
    let mut sites = protected().await?;
    let mut berlin = sites[Berlin].client().await?;
    let lease = berlin.lease_grant(600, None).await?.id();
    berlin.lock("/billing", Some(LockOptions::new().with_lease(lease))).await?;
    eventually("the lease is revoked", PATIENCE, async || {
        ensure!(berlin.lease_time_to_live(lease, None).await?.ttl() < 0);
        Ok(())
    })
    .await?;

    sites.restart_instance(0)?;
    sites.wait_protected(Paris).await?;
    let status = sites.try_run("status").await?;
    status.assert_code(1)?;
    assert_contains_all(&status.stdout, &["stray-writes.jsonl"])?;
    std::fs::remove_file(sites.path("instance-0/stray-writes.jsonl"))?;
    eventually("the status succeeds", PATIENCE, async || sites.run("status").await).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_fails_until_a_watch_has_left_the_old_primary() -> Result<()> {
    let sites = protected().await?;
    let watch = sites[Paris].client().await?.watch("access", None).await?;
    let output = sites.try_run("switch --to berlin --yes --on-open-timeout=5s").await?;
    output.assert_error(1, "clients-not-moved")?;
    assert_contains_all(&output.printed(), &["Clients: NOT ALL MOVED", "open watches: 1"])?;
    sites.put(Berlin, "open").await?;

    drop(watch);
    sites.report("switch --to berlin").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_refuses_for_a_watch_that_began_after_the_loss() -> Result<()> {
    let mut sites = protected().await?;
    let mut berlin = sites[Berlin].client().await?;
    let _reader = berlin.watch("config", None).await?;
    eventually("the instance vouches for the reader", PATIENCE, async || {
        sites.run("promote --to berlin --force --dry-run").await
    })
    .await?;
    sites[Paris].kill_all()?;
    sites.kill_instance(0);
    sites.run("promote --to berlin --dry-run").await?;

    let _early = sites[Berlin].client().await?.watch("leader", None).await?;
    sites.refusal("promote --to berlin --yes", "standby-watched").await?;
    let report = sites.report("promote --to berlin --accept-watches").await?;
    assert_contains_all(&report["client_warnings"].to_string(), &["RESTART THOSE CLIENTS"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_begins_during_a_failover_stops_the_opening() -> Result<()> {
    // With auth, the failover replaces its own login before it counts the watches.
    let mut sites = with_application([Version::V3_6; 2], "").await?;
    sites.protect_paris().await?;
    sites[Paris].kill_all()?;
    let promoting = sites.run_until_step("promote --to berlin --yes", "standby-fenced").await?;
    let watch = sites[Berlin].client().await?.watch("leader", None).await?;
    promoting.finish().await?.assert_error(1, "standby-watched")?;
    drop(watch);
    sites.report("promote --to berlin").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_allows_for_a_burst_of_100000_revisions() -> Result<()> {
    let mut sites = protected().await?;
    sites[Paris].kill_all()?;
    let mut promote = sites.subcommand("promote --to berlin --yes --json");
    let output = promote.env_remove(SMALL_MARGIN[0].0).capture().await?;
    output.assert_success()?;
    let report = output.json()?;
    let revision = |field: &str| report[field].as_i64().context("no revision");
    ensure!(revision("told_up_to")? >= revision("revision")? + 100_000, "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chosen_site_opens_after_its_rival_is_frozen_and_above_its_revisions() -> Result<()> {
    let sites = protected().await?;
    sites.report("switch --to berlin").await?;
    let mut berlin = sites[Berlin].client().await?;
    let rival = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut last = None;
        while let Ok(response) = berlin.put("counter", "", None).await {
            last = Some((Instant::now(), response.header().unwrap().revision()));
        }
        last
    }));
    let mut paris = sites[Paris].client().await?;
    let early = AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            if let Ok(response) = paris.put("counter", "", None).await {
                break (Instant::now(), response.header().unwrap().revision());
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }));
    tokio::time::sleep(Duration::from_secs(1)).await;
    sites.report("promote --to paris --as-is").await?;
    let (closed_at, last) = rival.await?.context("berlin has accepted no write")?;
    let (opened_at, first) = early.await?;
    ensure!(closed_at < opened_at && last < first, "berlin wrote {last}, and paris {first}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_site_gets_its_diverged_keys_again_in_their_order() -> Result<()> {
    let mut sites = protected().await?;
    sites.kill_instance(0);
    let queue = Vec::from_iter((0..200).rev().map(|number| format!("queue/{number:03}")));
    for key in &queue {
        sites.put(Paris, key).await?;
    }
    sites.report("promote --to berlin --force --accept-loss").await?;
    let seen = sites[Berlin].client().await?.put("last", "", None).await?;
    let seen = seen.header().context("no header")?.revision();
    sites.report("promote --to paris --as-is").await?;

    let all = Some(GetOptions::new().with_prefix());
    let mut keys = sites[Paris].client().await?.get("queue/", all).await?.take_kvs();
    keys.sort_by_key(etcd_client::KeyValue::mod_revision);
    ensure!(keys.iter().map(|key| key.key()).eq(queue.iter().map(String::as_bytes)));
    ensure!(keys[0].mod_revision() > seen, "{:?}", keys[0]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_peer_port_a_frozen_site_is_not_chosen_under_its_writers() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "ordered-writes: off")?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    let mut paris = sites[Paris].client().await?;
    let writer = AbortOnDropHandle::new(tokio::spawn(async move {
        while paris.put("counter", "", None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }));
    sites.refusal("promote --to paris --as-is --yes", "chosen-site-in-use").await?;
    sites.put(Berlin, "still writable").await?;
    drop(writer);
    sites.report("promote --to paris --as-is").await?;
    sites.put(Paris, "open").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_a_standby_without_the_json_api() -> Result<()> {
    let without = Cluster::builder(Version::V3_6).extra_args(["--enable-grpc-gateway=false"]);
    let mut sites =
        NamedSites::configure(clusters(Version::V3_6, without).await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    assert_contains_all(&sites.refusal("switch --to berlin --yes", LOCKED_OUT).await?, &["/v3"])?;
    let report = sites.report("switch --to berlin --force").await?;
    assert_contains_all(&report["client_warnings"].to_string(), &["JSON API"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_a_certificate_without_the_applications_name() -> Result<()> {
    let ca = Arc::new(Authority::new("CA of both sites")?);
    let site = || Cluster::builder(Version::V3_6).secured(Login::Certificates).signed_by(&ca);
    let mut sites = NamedSites::configure(clusters(site(), site()).await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    // etcd reads its certificate again for each connection.
    let name = sites[Berlin].member_list().await?[0].name().to_owned();
    let security = sites[Berlin].security().context("not secured")?;
    security.issue_like(&CertificateSpec::new(&name, &["127.0.0.1"]), &name)?;

    let refusal = sites.refusal("switch --to berlin --yes", LOCKED_OUT).await?;
    assert_contains_all(&refusal, &["lack names that the primary's have: localhost"])?;
    sites.run("switch --to berlin --dry-run --clients-reconfigured").await?;
    let route = sites[Paris].endpoints().replace("127.0.0.1", "localhost");
    let switch = format!("switch --to berlin --yes --application-endpoint={route}");
    assert_contains_all(&sites.refusal(&switch, LOCKED_OUT).await?, &["localhost"])?;
    sites.put(Paris, "still writable").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_a_standby_without_a_password() -> Result<()> {
    let mut sites =
        with_application([Version::V3_4, Version::V3_7], "accept-unchecked-auth: true").await?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    sites[Berlin].client().await?.user_change_password("app", "changed").await?;
    sites.report("rejoin paris").await?;
    sites.wait_replicating(Berlin).await?;
    let refusal = sites.refusal("switch --to paris --yes", LOCKED_OUT).await?;
    assert_contains_all(&refusal, &["the password of user \"app\""])?;
    sites.put(Berlin, "still writable").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_a_standby_without_the_applications_role() -> Result<()> {
    let (primary, standby) = clusters_with_application([Version::V3_6; 2]).await?;
    let syncer = attach(&primary, &standby, &["--exclude-prefix=/app/cache/"]).await?;
    let mut pair = Pair { syncer, primary, standby };
    pair.wait_in_sync().await?;
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(&password, PASSWORD)?;
    let login = format!("--primary-password-file={}", password.path().display());
    let refused = pair.try_move("switch", &["--primary-user=root", &login]).await?;
    refused.assert_error(1, LOCKED_OUT)?;
    assert_contains_all(&refused.stderr, &["\"app\""])?;
    pair.primary.client().await?.put("/app/config", "", None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_a_standby_that_admits_clients_in_another_way() -> Result<()> {
    for ([paris, berlin], reason) in [
        ([Login::Passwords, Login::Both], "admits clients without a certificate"),
        ([Login::Both, Login::Passwords], "logs clients in by their certificates"),
    ] {
        let both = clusters(with_own_ca("paris", paris)?, with_own_ca("berlin", berlin)?).await?;
        let mut sites = NamedSites::configure(both, Source::Raft, "")?;
        sites.protect_paris().await?;
        let switch = "switch --to berlin --yes --clients-reconfigured";
        assert_contains_all(&sites.refusal(switch, LOCKED_OUT).await?, &[reason])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_with_another_ca_needs_reconfigured_clients() -> Result<()> {
    let both = clusters(with_own_ca("paris", Login::Both)?, with_own_ca("berlin", Login::Both)?);
    let mut sites = NamedSites::configure(both.await?, Source::Raft, "")?;
    sites.protect_paris().await?;
    let refusal = sites.refusal("switch --to berlin --yes", LOCKED_OUT).await?;
    assert_contains_all(&refusal, &["accepts none of the primary's client certificates"])?;
    sites.put(Paris, "still writable").await?;
    sites.report("switch --to berlin --clients-reconfigured").await?;
    sites.put(Berlin, "open").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_unless_it_can_count_the_clients_of_every_member() -> Result<()> {
    let both = clusters(Cluster::builder(Version::V3_6).members(3), Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.protect_paris().await?;
    let all = sites[Paris].endpoints();
    let (two, _) = all.rsplit_once(',').context("only one endpoint")?;
    let file = std::fs::read_to_string(sites.path("instance-0.yaml"))?;
    std::fs::write(sites.path("two.yaml"), file.replace(&all, two))?;

    let switch = "switch --to berlin --config=two.yaml";
    sites.refusal(&format!("{switch} --yes"), "clients-unknown").await?;
    sites.put(Paris, "still writable").await?;
    sites.run(&format!("{switch} --dry-run --force")).await?;
    // A member that is down has no clients.
    sites[Paris].kill(2)?;
    eventually("the switchover succeeds", PATIENCE, async || sites.report(switch).await).await?;
    sites.put(Berlin, "open").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_site_is_not_chosen_under_its_watches() -> Result<()> {
    let mut sites = protected().await?;
    sites.report("switch --to berlin").await?;
    let _early = sites[Paris].client().await?.watch("leader", None).await?;
    sites.refusal("promote --to paris --as-is --yes", "standby-watched").await?;
    sites.kill_instance(0);
    sites.report("promote --to paris --as-is --accept-watches").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_fails_while_a_survivor_has_a_watch() -> Result<()> {
    let both = clusters(Cluster::builder(Version::V3_6).members(3), Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.protect_paris().await?;
    let mut survivor =
        etcd_client::Client::connect([sites[Paris].client_address(0)?], None).await?;
    let _watch = survivor.watch("access", None).await?;
    sites[Paris].kill(1)?;
    sites[Paris].kill(2)?;
    eventually("the failover finds the watch", PATIENCE, async || {
        sites.refusal("promote --to berlin --yes --on-open-timeout=5s", "clients-not-moved").await
    })
    .await?;
    sites.put(Berlin, "open").await
}
