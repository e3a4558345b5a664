//! Injects a log into a single member and replicates it to a standby with etcd-syncer. The run is
//! deterministic, so a failing log can be minimized.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest as Request;
use etcd_syncer_harness::{PATIENCE, Syncer, Version};
use etcd_syncer_model::pipeline::entry::Committed;
use prost::Message as _;

use crate::histories::cluster_pair::wait_replicated;
use crate::histories::fixture::Fixture;
use crate::histories::inject::{Injector, LEASE_TTL_MIN, cluster_builder};
use crate::histories::log_resolver::{LogResolver, View};
use crate::histories::member_contents::MemberContents;
use crate::histories::member_metrics::wait_cluster_version;
use crate::histories::random::failure_path;
use crate::histories::secret_leaks::SYNCER_PASSWORD;
use crate::histories::shrink::shrink;
use crate::histories::standby_check::{self, AuthReport};
use crate::histories::wal::Log;

/// The time limit for minimizing a log.
const MINIMIZE_TIME_MAX: Duration = Duration::from_secs(300);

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
    let mut standby = cluster_builder(to).start().await?;
    let builder = Syncer::builder(&standby, &standby)?;
    let url = builder.peer_url();
    let injector = Injector::start_with(from, Some(&url));
    let (injector, ready) = tokio::join!(injector, wait_cluster_version(&standby, to));
    let (mut injector, ()) = (injector?, ready?);
    let last = match injector.serve(requests).await? {
        Ok(last) => last,
        Err(_crash) => return Ok((Vec::new(), Vec::new(), MemberContents::default())),
    };
    let mut syncer = builder
        .primary_peer_urls(injector.cluster().peer_urls())
        .env("ETCD_SYNCER_STANDBY_PASSWORD", SYNCER_PASSWORD)
        .spawn()?;
    wait_replicated(&mut syncer, last, false).await?;
    syncer.respawn()?;
    // The status shows users only once the new process has reconciled them.
    let has_users = requests.iter().any(|request| request.auth_user_add.is_some());
    let status = wait_replicated(&mut syncer, last, has_users).await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    standby.stop(0).await?;
    let full_version = injector.full_version()?.to_owned();
    let dir = injector.stop().await?;
    let log = Log::read(&dir)?.entries;
    let contents = MemberContents::of_database(&dir)?;
    let theirs = MemberContents::of_database(standby.data_dir(0)?)?;
    let mut resolver = LogResolver::new(&full_version, View::Voters(1), LEASE_TTL_MIN)?;
    let (_, mut found) = standby_check::check_each_revision(&mut resolver, &log, &theirs)?;
    let is_clear = resolver.tally.halts.is_empty() && resolver.tally.disagreements.is_empty();
    if is_clear && status["phase"] == "streaming" && status["standby_users"].is_object() {
        let reported = AuthReport::of(&status)?;
        let own_hashes = from == Version::V3_4;
        let ours = resolver.expected_standby(&log)?;
        found.extend(standby_check::differences(&ours, &theirs, &reported, own_hashes));
        for (name, user) in resolver.state().auth().users() {
            if user.password.is_empty_plaintext() && !reported.not_carried.contains_key(name) {
                found.push(format!("user {name} has an empty password, which is not reported"));
            }
        }
    }
    Ok((found, log, contents))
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
        return Ok(vec!["a single member does not reproduce the failure".to_owned()]);
    }
    let started = Instant::now();
    let short = shrink(&whole, async |some| {
        Ok(started.elapsed() < MINIMIZE_TIME_MAX
            && !differences(from, to, some).await?.0.is_empty())
    })
    .await?;
    let (mut found, log, contents) = differences(from, to, &short).await?;
    ensure!(!log.is_empty(), "the member crashed");
    let path = failure_path(from.minor(), &format!("{seed}-pair-cut"));
    let about = format!("Log of etcd {from} to {to}, cut from seed {seed}.");
    Fixture::new(1, LEASE_TTL_MIN, &log, &contents).write(&path, &about)?;
    let kept = format!("cut to {} entries, kept in {}", short.len(), path.display());
    found.insert(0, kept);
    Ok(found)
}
