//! With auth, only the current primary accepts an application's writes and locks.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, ConnectOptions, LockOptions, Permission, PutOptions};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{Cluster, NamedSites, PASSWORD, PATIENCE, Version, eventually};
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use super::with_application;

const ACCEPTED: &str = "accept-unchecked-auth: true";

/// A write or a lock that a site has acknowledged, with the time at which it was requested.
type Acknowledged = Arc<Mutex<Vec<(Site, Instant)>>>;

/// The options of a client without a login.
fn anonymous(cluster: &Cluster) -> Result<ConnectOptions> {
    let tls = cluster.security().context("not secured")?.access(false)?.tls;
    Ok(ConnectOptions::new().with_tls(tls).with_timeout(Duration::from_secs(5)))
}

async fn application(cluster: &Cluster) -> Result<Client> {
    let options = anonymous(cluster)?.with_user("app", PASSWORD);
    Ok(Box::pin(Client::connect(cluster.client_endpoints(), Some(options))).await?)
}

async fn write(cluster: &Cluster) -> Result<()> {
    application(cluster).await?.put("/app/config", "", None).await?;
    Ok(())
}

async fn assert_read_only(cluster: &Cluster) -> Result<()> {
    let error = write(cluster).await.err().context("the application can write")?;
    assert_contains_all(&error.to_string(), &["permission denied"])
}

async fn lock(client: &mut Client) -> Result<()> {
    let lease = client.lease_grant(2, None).await?.id();
    let options = LockOptions::new().with_lease(lease);
    client.lock(format!("/app/lock/{lease}"), Some(options)).await?;
    Ok(())
}

/// An application that keeps writing and locking at one site, whatever the responses are.
fn run_application(sites: &NamedSites, site: Site, log: &Acknowledged) -> AbortOnDropHandle<()> {
    let endpoints = sites[site].client_endpoints();
    let options = anonymous(&sites[site]).unwrap().with_user("app", PASSWORD);
    let log = Arc::clone(log);
    AbortOnDropHandle::new(tokio::spawn(async move {
        for round in 0_u32.. {
            tokio::time::sleep(Duration::from_millis(50)).await;
            let began = Instant::now();
            let Ok(mut client) = Box::pin(Client::connect(&endpoints, Some(options.clone()))).await
            else {
                continue;
            };
            let has_succeeded = match round % 2 {
                0 => client.put(format!("/app/{site}"), "", None).await.is_ok(),
                _ => lock(&mut client).await.is_ok(),
            };
            if has_succeeded {
                log.lock().unwrap().push((site, began));
            }
        }
    }))
}

/// Waits for some more requests, and fails unless `primary` alone has acknowledged any since `from`.
async fn assert_only(log: &Acknowledged, primary: Site, from: Instant) -> Result<()> {
    let now = Instant::now();
    let count = |wanted: Site, from| {
        let log = log.lock().unwrap();
        log.iter().filter(|(site, began)| *site == wanted && *began >= from).count()
    };
    eventually("the application writes and locks", PATIENCE, async || {
        ensure!(count(primary, now) >= 4);
        Ok(())
    })
    .await?;
    let wrong = count(primary.other(), from);
    ensure!(wrong == 0, "{} has acknowledged {wrong} requests", primary.other());
    Ok(())
}

async fn an_application_succeeds_only_at_the_primary(version: Version) -> Result<()> {
    let mut sites = with_application([version; 2], ACCEPTED).await?;
    sites.protect_paris().await?;
    let log = Acknowledged::default();
    let began = Instant::now();
    let _applications = [Paris, Berlin].map(|site| run_application(&sites, site, &log));
    assert_only(&log, Paris, began).await?;

    // The application at paris never moves.
    sites.refusal("switch --to berlin --yes --on-open-timeout=5s", "clients-not-moved").await?;
    let switched = Instant::now();
    sites.report("rejoin paris --force").await?;
    sites.wait_replicating(Berlin).await?;
    assert_only(&log, Berlin, switched).await?;

    sites[Berlin].kill_all()?;
    let lost = Instant::now();
    sites.report("promote --to paris").await?;
    assert_only(&log, Paris, lost).await?;
    sites[Berlin].restart_all().await?;
    sites.wait_role(Berlin, "replaced", "frozen").await?;
    let frozen = Instant::now();
    sites.report("rejoin berlin --force").await?;
    sites.wait_replicating(Paris).await?;
    assert_only(&log, Paris, frozen).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_at_both_sites_succeeds_only_at_the_primary_on_3_4() -> Result<()> {
    Box::pin(an_application_succeeds_only_at_the_primary(Version::V3_4)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_at_both_sites_succeeds_only_at_the_primary_on_3_5() -> Result<()> {
    Box::pin(an_application_succeeds_only_at_the_primary(Version::V3_5)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_at_both_sites_succeeds_only_at_the_primary_on_3_6() -> Result<()> {
    Box::pin(an_application_succeeds_only_at_the_primary(Version::V3_6)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_at_both_sites_succeeds_only_at_the_primary_on_3_7() -> Result<()> {
    Box::pin(an_application_succeeds_only_at_the_primary(Version::V3_7)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_serves_reads_and_check_finds_a_role_that_writes() -> Result<()> {
    let mut sites = with_application([Version::V3_6; 2], "").await?;
    write(&sites[Paris]).await?;
    sites.put(Paris, "first").await?;
    sites.seed(Berlin).await?;
    assert_read_only(&sites[Berlin]).await?;
    sites.run("attach --yes").await?;
    sites.restart_instance(0)?;
    sites.run("status --wait").await?;

    let mut reader = application(&sites[Berlin]).await?;
    ensure!(reader.get("/app/config", None).await?.count() == 1);
    let mut watch = reader.watch("/app/config", None).await?;
    write(&sites[Paris]).await?;
    while watch.message().await?.is_none_or(|message| message.events().is_empty()) {}
    sites.run("check").await?;

    let writable = Permission::read_write("/app/").with_prefix();
    // The instance rereads the roles some seconds after it has changed them, and may be first.
    let output = eventually("check finds the permission", PATIENCE, async || {
        sites[Berlin].client().await?.role_grant_permission("app", writable.clone()).await?;
        let output = sites.try_run("check").await?;
        output.assert_code(1)?;
        Ok(output)
    })
    .await?;
    assert_contains_all(&output.stdout, &["role \"app\" can write to the standby"])?;
    sites.run("check --repair").await?;
    assert_read_only(&sites[Berlin]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aborted_switchover_leaves_the_standby_read_only() -> Result<()> {
    let mut sites = with_application([Version::V3_6; 2], "").await?;
    sites.protect_paris().await?;
    sites.interrupt("switch --to berlin --yes", "primary-frozen").await?;
    sites.run("switch --abort").await?;
    let rejecting = async || assert_read_only(&sites[Berlin]).await;
    eventually("the standby rejects the application", PATIENCE, rejecting).await?;
    write(&sites[Paris]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_standby_is_made_writable_when_it_is_chosen() -> Result<()> {
    let mut sites = with_application([Version::V3_6; 2], "").await?;
    sites.protect_paris().await?;
    let backup = sites.path("berlin.db");
    sites[Berlin].etcdctl(&["snapshot", "save", &backup.display().to_string()]).await?;
    sites.kill_instance(0);
    sites[Berlin].kill_all()?;
    sites[Paris].kill_all()?;
    sites[Paris].restore(&backup).await?;
    assert_read_only(&sites[Paris]).await?;
    sites.report("promote --to paris --as-is").await?;
    write(&sites[Paris]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_that_is_refused_late_leaves_the_standby_read_only() -> Result<()> {
    let mut sites = with_application([Version::V3_6; 2], "").await?;
    sites.protect_paris().await?;
    sites[Paris].kill_all()?;
    // The command continues until it prints its next step, which is the grant.
    let promoting = sites.run_until_step("promote --to berlin --yes", "leases-granted").await?;
    sites[Paris].restart_all().await?;
    promoting.finish().await?.assert_error(1, "primary-unfrozen")?;
    assert_read_only(&sites[Berlin]).await
}

async fn anyone_adds_a_user(cluster: &Cluster) -> Result<bool> {
    let mut anyone =
        Box::pin(Client::connect(cluster.client_endpoints(), Some(anonymous(cluster)?))).await?;
    Ok(anyone.user_add("visitor", "made-up", None).await.is_ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_freeze_that_would_disable_auth_is_the_last_resort() -> Result<()> {
    const REFUSAL: &str = "freeze-disables-auth";
    let mut sites = with_application([Version::V3_4; 2], "").await?;
    sites.protect_paris().await?;
    for command in ["switch --to berlin --yes", "promote --to berlin --force --yes"] {
        assert_contains_all(&sites.refusal(command, REFUSAL).await?, &["3.5.36"])?;
    }
    let mut holder = application(&sites[Paris]).await?;
    let mut leases = Vec::new();
    for key in ["/app/lock/holder", "/app/lock/waiter"] {
        leases.push(holder.lease_grant(600, None).await?.id());
        holder.put(key, "", leases.last().map(|id| PutOptions::new().with_lease(*id))).await?;
    }

    sites[Paris].kill_all()?;
    sites.report("promote --to berlin").await?;
    sites[Paris].restart_all().await?;
    let names_the_patch = |status: &Value| {
        status["promotion"]["detail"].as_str().is_some_and(|it| it.contains("3.5.36"))
    };
    sites.wait_status("the refusal", names_the_patch).await?;
    assert_read_only(&sites[Paris]).await?;
    let mut root = sites[Paris].client().await?;
    for lease in leases {
        ensure!(root.lease_time_to_live(lease, None).await?.ttl() < 0, "a session continues");
    }
    sites.refusal("rejoin paris --yes", REFUSAL).await?;
    ensure!(!anyone_adds_a_user(&sites[Paris]).await?);

    sites.put(Paris, "written by root").await?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    let report = sites.report("rejoin paris").await?;
    ensure!(report["lost"]["users"] == Value::Array(Vec::new()), "{report}");
    Ok(())
}
