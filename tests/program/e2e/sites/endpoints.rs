//! An endpoint may be a proxy or a load balancer, so evidence counts only for the member that has
//! given it.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use etcd_client::Permission;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    CertificateSpec, Cluster, Login, NamedSites, SYNCER, Source, Version, Way, clusters, connect,
    on, standby,
};
use etcd_syncer_net::client::auth_session::AuthSession;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_lease_is_renewed_through_grpc_proxy() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let cluster = Cluster::builder(version).reached(Way::GrpcProxy).start().await?;
        let endpoints = vec![cluster.public_endpoints()];
        let mut other = connect(&endpoints).await?;
        let standby = standby(endpoints, AuthSession::new(None));
        let client = standby.cluster();
        let leases = [1, 2, 3, 4].map(LeaseId);
        for lease in &leases[..3] {
            client.grant(&[(*lease, 600)]).await.remove(0)?;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        let before = client.remaining_ttls(&leases[..3]).await?;
        // The proxy would respond to a second stream for this lease only after 200 s.
        let _stream = other.lease_keep_alive(2).await?;
        let began = tokio::time::Instant::now();
        let ttls = client.renew(&leases).await?;
        ensure!(ttls == [Some(600), Some(600), Some(600), None], "{ttls:?}");
        let after = client.remaining_ttls(&leases[..3]).await?;
        let elapsed = began.elapsed().as_secs().cast_signed();
        for (before, after) in before.into_iter().zip(after) {
            ensure!(after.context("gone")?.seconds + elapsed > before.context("gone")?.seconds);
        }
        ensure!(client.renew(&leases[1..2]).await? == [Some(600)]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_refuses_a_proxy_whose_renewals_are_rejected() -> Result<()> {
    let secured = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let both = clusters(secured.clone(), secured.reached(Way::GrpcProxy)).await?;
    let sites = NamedSites::configure(both, Source::Watch, "")?;
    sites.put(Paris, "first").await?;
    let output = sites.try_run("attach --to berlin --dry-run --json").await?;
    output.assert_failure()?;
    assert_contains_all(&output.stdout, &["renews no leases"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_member_behind_a_balancer_is_checked() -> Result<()> {
    let paris = Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let berlin = paris.clone().members(3).reached(Way::Balancer);
    let mut sites = NamedSites::configure(clusters(paris, berlin).await?, Source::Watch, "")?;
    let mut expiring = CertificateSpec::new("m1", &["127.0.0.1", "localhost", "m1.example.com"]);
    expiring.until = SystemTime::now() + Duration::from_secs(3_600);
    sites[Berlin].security().context("no TLS")?.issue_like(&expiring, "m1")?;
    sites.protect_paris().await?;
    let warns = |status: &Value| status["certificates"].to_string().contains("presents expires at");
    let status = sites.wait_status("the member's expiry", warns).await?;
    ensure!(status["failover_risks"] == serde_json::json!([]), "{status}");

    sites[Berlin].stop(2).await?;
    let is_degraded = |status: &Value| {
        let risk = &status["failover_risks"][0];
        risk["check"] == "standby_degraded" && risk["text"].to_string().contains("from m2.")
    };
    sites.wait_status("the stopped member", is_degraded).await?;
    let forecast = sites.report("switch --to berlin --dry-run").await?;
    assert_contains_all(&forecast["caveats"].to_string(), &["from m2."])?;

    // A stopped member has no clients, so berlin can rejoin without its metrics.
    let checks = sites.run("attach --dry-run --json").await?;
    ensure!(!checks.contains("would go unnoticed"), "{checks}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_names_a_member_without_an_endpoint_and_needs_role_root() -> Result<()> {
    let paris = Cluster::builder(Version::V3_5).members(3).secured(Login::Certificates);
    let sites = NamedSites::configure(clusters(paris, Version::V3_5).await?, Source::Watch, "")?;
    sites.put(Paris, "first").await?;
    let file = sites.path("instance-0.yaml");
    let third = format!(",{}", sites[Paris].client_endpoints()[2]);
    std::fs::write(&file, std::fs::read_to_string(&file)?.replace(&third, ""))?;
    let mut root = sites[Paris].client().await?;
    root.role_add("reader").await?;
    let everything = Permission::read("").with_all_keys();
    root.role_grant_permission("reader", everything).await?;
    root.user_grant_role(SYNCER, "reader").await?;
    root.user_revoke_role(SYNCER, "root").await?;

    let output = sites.try_run("attach --to berlin --dry-run --json").await?;
    output.assert_failure()?;
    let expected = ["the /metrics of m2 cannot be read", "could neither be frozen"];
    assert_contains_all(&output.stdout, &expected)
}
