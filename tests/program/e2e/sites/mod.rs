//! Tests that the clusters' records decide the roles: between two named sites, and in `flat_files`
//! against a file that fixes the direction.

mod advice;
mod application_endpoint;
mod capture;
mod client_outcomes;
mod endpoints;
mod flat_files;
mod forgotten_clients;
mod four_questions;
mod logins;
pub(super) mod lost_sites;
mod move_preflight;
mod old_clusters;
mod read_only_standby;
mod replaced_members;
mod round_trips;
mod second_accidents;
mod setup_mistakes;
pub(super) mod v2_keys;
mod wrong_site;

use anyhow::{Context, Result};
use etcd_client::Permission;
use etcd_syncer_harness::{Cluster, Login, NamedSites, PASSWORD, Source, Version, clusters};
use serde_json::Value;

/// Two empty clusters without TLS, and their file.
async fn configured(version: Version, source: Source) -> Result<NamedSites> {
    NamedSites::configure(clusters(version, version).await?, source, "")
}

/// Two clusters with password logins. In the first, user `app` may read and write `/app/`.
async fn clusters_with_application([paris, berlin]: [Version; 2]) -> Result<(Cluster, Cluster)> {
    let secured = |version| Cluster::builder(version).secured(Login::Passwords);
    let both = clusters(secured(paris), secured(berlin)).await?;
    let mut root = both.0.client().await?;
    root.role_add("app").await?;
    root.role_grant_permission("app", Permission::read_write("/app/").with_prefix()).await?;
    root.user_add("app", PASSWORD, None).await?;
    root.user_grant_role("app", "app").await?;
    Ok(both)
}

async fn with_application(versions: [Version; 2], options: &str) -> Result<NamedSites> {
    NamedSites::configure(clusters_with_application(versions).await?, Source::Raft, options)
}

/// Waits for a verdict for which `status` must fail, and returns what that command prints.
async fn failing_status(sites: &NamedSites, verdict: &str) -> Result<String> {
    let has_verdict = |status: &Value| status["verdict"]["state"] == verdict;
    sites.wait_status(verdict, has_verdict).await?;
    let output = sites.try_run("status").await?;
    output.assert_failure()?;
    Ok(output.stdout)
}

/// The words of a drill with this cluster's version of etcd.
fn drill(cluster: &Cluster) -> Result<String> {
    let directory = cluster.binaries()?.etcd.parent().context("no directory")?;
    Ok(format!("drill --etcd-dir={}", directory.display()))
}
