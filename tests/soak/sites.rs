//! The life of two named sites in the production guide's set-up, with two instances and HAProxy:
//! two round trips, and then the loss and the return of each site. The client is the Go program in
//! `clients/resident/`.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{
    Authority, Cluster, Haproxy, Login, NamedSites, Source, Version, clusters,
};
use serde_json::json;

use etcd_syncer_harness::go_client::GoClient;

const SWITCHOVERS: [Site; 4] = [Berlin, Paris, Berlin, Paris];
const FAILOVERS: [Site; 2] = [Berlin, Paris];

/// The clusters share a CA, because clients reach both through one address.
async fn install() -> Result<(NamedSites, Haproxy)> {
    let ca = Arc::new(Authority::new("CA of both sites")?);
    let site = |login| {
        let real = Cluster::builder(Version::V3_6).members(3).with_fsync();
        let real = real.with_reconfig_check().with_real_bcrypt_cost();
        real.secured(login).signed_by(&ca)
    };
    let both = clusters(site(Login::ProductionPrimary), site(Login::ProductionStandby)).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.configure_instance(Source::Raft, "")?;
    let haproxy = sites.protect_paris_behind_haproxy().await?;
    Ok((sites, haproxy))
}

async fn rejoin(sites: &NamedSites, site: Site) -> Result<()> {
    sites.wait_role(site, "replaced", "frozen").await?;
    let report = sites.report(&format!("rejoin {site}")).await?;
    ensure!(report["is_replicating"] == true && report["is_aligned"] == true, "{report}");
    sites.wait_replicating(site.other()).await?;
    ensure!(sites.learners(site.other()).await? == [2] && sites.learners(site).await?.is_empty());
    sites[site].require_auth().await
}

async fn make_round_trips(sites: &NamedSites, haproxy: &Haproxy) -> Result<()> {
    let security = sites[Paris].security().context("not secured")?;
    let root = security.issue("root")?;
    let [cert, key] = [root.cert, root.key].map(|file| file.display().to_string());
    let args = [haproxy.url(), security.ca_file(), cert, key];
    let mut client = GoClient::start("clients/resident", &args).await?;
    for to in SWITCHOVERS {
        let report = sites.report(&format!("switch --to {to}")).await?;
        haproxy.wait_for(&sites[to]).await?;
        let seen = client.send_command("check").await?;
        println!(
            "switchover to {to}: a pause of {} s, clients {}, and the client saw {seen}",
            report["seconds_without_writes"], report["clients"]
        );
        ensure!(seen["problems"] == json!([]), "{seen}");
        // A promotion rewrites the keys of merged revisions, and must announce that.
        ensure!(seen["rewritten"] == 0 || report["clients"] == "merged", "{report}");
        rejoin(sites, to.other()).await?;
        let seen = client.send_command("check").await?;
        ensure!(
            seen["problems"] == json!([]) && seen["rewritten"] == 0,
            "after the rejoin: {seen}"
        );
    }
    client.send_command("leave").await?;
    sites.wait_protected(Paris).await
}

/// Each site has one of the instances, which is lost with it.
async fn lose_and_return(sites: &mut NamedSites, haproxy: &Haproxy, lost: Site) -> Result<()> {
    let survivor = lost.other();
    let instance = lost as usize;
    sites.kill_instance(instance);
    sites[lost].kill_all()?;
    let started = std::time::Instant::now();
    sites.report(&format!("promote --to {survivor}")).await?;
    haproxy.wait_for(&sites[survivor]).await?;
    let key = format!("without-{lost}");
    haproxy.client().await?.put(&*key, "", None).await?;
    println!("failover to {survivor}: a pause of {:.1?}", started.elapsed());
    sites.wait_role(lost, "replaced", "unreachable").await?;

    sites.restart_instance(instance)?;
    sites[lost].restart_all().await?;
    rejoin(sites, lost).await?;
    sites.wait_protected(survivor).await?;
    ensure!(sites.has(lost, &key).await?);
    ensure!(haproxy.reached().await? == sites[survivor].cluster_id().await?);
    sites.run("check").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_round_trips_and_the_loss_of_each_site_need_no_edit_or_restart() -> Result<()> {
    let (mut sites, haproxy) = Box::pin(install()).await?;
    Box::pin(make_round_trips(&sites, &haproxy)).await?;
    for to in FAILOVERS {
        Box::pin(lose_and_return(&mut sites, &haproxy, to.other())).await?;
    }
    sites.assert_hooks(&[&SWITCHOVERS[..], &FAILOVERS].concat())
}
