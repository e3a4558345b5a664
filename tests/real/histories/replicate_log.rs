//! Injects a log into a single member and replicates it to a standby with etcd-syncer. The run is
//! deterministic, so a failing log can be minimized.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_syncer::etcd::pb::etcdpb::InternalRaftRequest as Request;
use etcd_syncer::pipeline::entry::Committed;
use prost::Message as _;

use crate::harness::{Cluster, Syncer, Version};
use crate::real::histories::cluster_pair::{wait_cluster_version, wait_replicated};
use crate::real::histories::fixture::Fixture;
use crate::real::histories::inject::{FLAGS, Injector, LEASE_TTL_MIN};
use crate::real::histories::judge::{LogResolver, View};
use crate::real::histories::member_contents::MemberContents;
use crate::real::histories::random::failure_path;
use crate::real::histories::secret_leaks::SYNCER_PASSWORD;
use crate::real::histories::shrink::shrink;
use crate::real::histories::standby_check::{self, AuthReport};
use crate::real::histories::wal::Log;

/// The time limit for minimizing a log.
const CUT_WITHIN: Duration = Duration::from_secs(300);
const STOPPED_WITHIN: Duration = Duration::from_secs(30);

/// The requests of a log, except for those that members propose when they start.
pub(crate) fn requests(log: &[Committed]) -> Vec<Request> {
    let requests = log.iter().filter(|entry| entry.kind == 0);
    let requests = requests.filter_map(|entry| Request::decode(entry.data.clone()).ok());
    requests
        .filter(|request| request.header.is_some() && request.cluster_member_attr_set.is_none())
        .collect()
}

/// Replicates the requests, restarting etcd-syncer once. Returns the differences on the standby,
/// the complete log, and the primary's contents.
pub(crate) async fn differences(
    from: Version,
    to: Version,
    requests: &[Request],
) -> Result<(Vec<String>, Vec<Committed>, MemberContents)> {
    let standby = Cluster::builder(to).log_level("error");
    let mut standby = standby.extra_args(FLAGS).start().await?;
    let builder = Syncer::builder(&standby, &standby)?;
    let url = builder.peer_url();
    let bench = Injector::start_with(from, Some(&url));
    let (bench, ready) = tokio::join!(bench, wait_cluster_version(&standby, to));
    let (mut bench, ()) = (bench?, ready?);
    let last = match bench.serve(requests).await? {
        Ok(last) => last,
        Err(_crash) => return Ok((Vec::new(), Vec::new(), MemberContents::default())),
    };
    let mut syncer = builder
        .primary_peer_urls(bench.cluster().peer_urls())
        .env("ETCD_SYNCER_STANDBY_PASSWORD", SYNCER_PASSWORD)
        .spawn()?;
    wait_replicated(&mut syncer, last, false).await?;
    syncer.respawn()?;
    wait_replicated(&mut syncer, last, false).await?;
    // Users, if there are any, are reconciled after that point.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let status = wait_replicated(&mut syncer, last, false).await?;
    syncer.terminate()?;
    syncer.wait_exit(STOPPED_WITHIN).await?;
    tokio::time::sleep(Duration::from_millis(250)).await;
    standby.stop(0).await?;
    let (release, dir) = (bench.release()?.to_owned(), bench.stop().await?);
    let (log, picture) = (Log::read(&dir)?.entries, MemberContents::of_database(&dir)?);
    let theirs = MemberContents::of_database(standby.data_dir(0)?)?;
    let mut judge = LogResolver::new(&release, View::Voters(1), LEASE_TTL_MIN)?;
    let (_, mut found) = standby_check::check_each_revision(&mut judge, &log, &theirs)?;
    let is_clear = judge.tally.halts.is_empty() && judge.tally.disagreements.is_empty();
    if is_clear && status["phase"] == "streaming" && status["standby_users"].is_object() {
        let told = AuthReport::of(&status)?;
        let own_hashes = from == Version::V3_4;
        let ours = judge.picture()?;
        found.extend(standby_check::differences(
            &ours, &theirs, &told, own_hashes,
        ));
        for (name, user) in judge.state().auth().users() {
            if user.password.is_empty_plaintext() && !told.not_carried.contains_key(name) {
                found.push(format!("user {name} gets in without a password: not named"));
            }
        }
    }
    Ok((found, log, picture))
}

/// If the log reproduces its failure here, minimizes it within the time limit and saves it. Returns
/// a report.
pub(crate) async fn minimize(
    from: Version,
    to: Version,
    seed: u64,
    log: &[Committed],
) -> Result<Vec<String>> {
    let whole = requests(log);
    if differences(from, to, &whole).await?.0.is_empty() {
        return Ok(vec!["a member alone does not show it".to_owned()]);
    }
    let started = Instant::now();
    let short = shrink(&whole, async |some| {
        Ok(started.elapsed() < CUT_WITHIN && !differences(from, to, some).await?.0.is_empty())
    })
    .await?;
    let (mut found, log, picture) = differences(from, to, &short).await?;
    ensure!(!log.is_empty(), "the member crashed");
    let path = failure_path(from.minor(), &format!("{seed}-pair-cut"));
    let about = format!("Log of etcd {from} to {to}, cut from seed {seed}.");
    Fixture::new(1, LEASE_TTL_MIN, &log, &picture).write(&path, &about)?;
    let kept = format!("cut to {} entries, kept in {}", short.len(), path.display());
    found.insert(0, kept);
    Ok(found)
}
