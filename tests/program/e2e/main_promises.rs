//! The real-etcd tests of `make test`: a scenario for each main promise, with one version of etcd
//! on both sides. They must pass on every supported version, with an unoptimised binary, and
//! without root or any further tool. Each scenario's own module runs it on other versions.

use anyhow::Result;
use etcd_syncer_harness::{Archive, Login, Version, on};

use super::archive::{restore, undo};
use super::faults::resume;
use super::moves::switch;
use super::replay::saved;
use super::replication::{aligned, differential, leases, snapshot_install, users};
use super::setup::secured;
use super::sites::lost_sites;
use super::watch;

/// `make test` selects the version that it has found instead.
const VERSION: &[Version] = &[Version::V3_5];
const SEED: u64 = 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_replicates_random_work_across_elections() -> Result<()> {
    on(VERSION, async |version| Box::pin(differential::differential(version, version, SEED)).await)
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_replaces_a_compacted_log() -> Result<()> {
    on(VERSION, async |version| {
        Box::pin(snapshot_install::attached_late(version, version, SEED)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_neither_lose_nor_repeat_a_change() -> Result<()> {
    on(VERSION, async |version| Box::pin(resume::killed(version, version, SEED)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_are_replicated() -> Result<()> {
    on(VERSION, async |version| Box::pin(leases::lease_life_cycle(version, version)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_roles_and_passwords_are_replicated() -> Result<()> {
    on(VERSION, async |version| Box::pin(users::everything(version, version)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_with_tls_and_auth_are_replicated() -> Result<()> {
    on(VERSION, async |version| Box::pin(secured::replicate(version, &[Login::Both])).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_loses_no_write() -> Result<()> {
    on(VERSION, async |version| Box::pin(switch::switch_under_writes(version, version)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_keeps_watches_and_locks() -> Result<()> {
    on(VERSION, async |version| Box::pin(aligned::switch_with_clients(version, version)).await)
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_site_rejoins_after_a_failover() -> Result<()> {
    on(VERSION, async |version| Box::pin(lost_sites::lose_each_site(version)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_source_resumes() -> Result<()> {
    on(VERSION, async |version| Box::pin(watch::resume_after_outages(version, version)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_and_a_log_are_replayed() -> Result<()> {
    on(VERSION, async |version| Box::pin(saved::saved(version, [version, version])).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_archive_restores_any_revision() -> Result<()> {
    on(VERSION, async |version| {
        let archive = Archive::in_directory()?.encrypted()?;
        Box::pin(restore::random_history_in(archive, version, SEED)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_is_undone() -> Result<()> {
    on(VERSION, async |version| Box::pin(undo::bring_a_deleted_prefix_back(version)).await).await
}
