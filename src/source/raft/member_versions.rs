//! Tracks the etcd versions of the primary's members through upgrades and downgrades, and publishes
//! them to the pipeline, which applies each entry under the rules of those versions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::resolve::{Rules, UnknownVersion, Version};
use etcd_syncer_model::pipeline::{
    ApplyRules, MemberVersions, PendingVersion, VersionRange, VersionResponse,
};
use etcd_syncer_net::peer::Transport;
use etcd_syncer_net::peer::member_lookup::Enrollment;
use etcd_syncer_status::LearnerStatus;
use futures_util::stream::{FuturesUnordered, StreamExt};
use itertools::Itertools as _;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// The primary's etcd version when the learner joined.
#[derive(Clone, Copy, Debug)]
pub(super) struct PrimaryVersion {
    version: Version,
    pub(super) rules: Rules,
}

#[derive(Clone, Debug)]
pub(super) struct VersionQuery {
    pub(super) transport: Transport,
    pub(super) learner: watch::Receiver<LearnerStatus>,
}

/// How often the members' versions are checked for changes.
const PERIOD: Duration = Duration::from_secs(2);
/// Retry interval for a member that did not respond.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A changed version is accepted only if the member reports it again after this time. By then the
/// log contains the start of the member that reported it first, and the leader has sent the commit
/// index of that moment.
const CONFIRMED_AFTER: Duration = Duration::from_secs(1);
/// A member that does not respond for this long may be gone permanently.
const GONE_AFTER: Duration = Duration::from_secs(5);
/// How many responses are kept: more than the pending entries can be waiting for.
const RESPONSES_MAX: usize = 1_000;

impl PrimaryVersion {
    /// Without a standby, no entry is evaluated, so any version will do.
    pub(super) fn of(found: &Enrollment, has_standby: bool) -> Result<Self, Fatal> {
        let Some(versions) = found.versions else {
            return Err(fatal![Cause::Failed, "no member of the primary reports its etcd version"]);
        };
        let version = versions.server;
        let rules = match Rules::of(version) {
            Ok(rules) => rules,
            Err(unknown) if has_standby => return Err(Fatal::new(Cause::Failed, unknown)),
            Err(_) => Rules::newest(),
        };
        tracing::info!(%version, "detected the primary's version");
        warn_if_newer(version);
        Ok(Self { version, rules })
    }

    /// The initial versions, before any member is queried again.
    pub(super) fn initial_versions(self) -> MemberVersions {
        MemberVersions { running: VersionRange::exactly(self.version), responses: Vec::new() }
    }

    /// Queries a member's version whenever it becomes unknown, until the replica drops the receiver
    /// of `apply_rules`.
    pub(super) async fn follow(
        self,
        version_query: VersionQuery,
        mut unknown: watch::Receiver<BTreeMap<MemberId, PendingVersion>>,
        apply_rules: watch::Sender<Result<ApplyRules, UnknownVersion>>,
    ) {
        let mut seen = self.initial_versions();
        let mut known = BTreeSet::from([self.version]);
        let mut queried_starts = BTreeMap::new();
        let mut queries = FuturesUnordered::new();
        let mut ticks = interval(PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = apply_rules.closed() => return,
                Ok(()) = unknown.changed() => {
                    for (member, started) in unknown.borrow_and_update().iter() {
                        if queried_starts.insert(*member, started.at) != Some(started.at) {
                            queries.push(version_query.clone().query(*member, *started));
                        }
                    }
                    continue;
                }
                Some(response) = queries.next() => {
                    seen.responses.push(response);
                    if seen.responses.len() > RESPONSES_MAX {
                        seen.responses.remove(0);
                    }
                }
                _ = ticks.tick() => {
                    let current = version_query.transport.voter_versions();
                    let ends = current.first().zip(current.last());
                    let Some((lowest, highest)) = ends.filter(|_| current != known) else {
                        continue;
                    };
                    log_version_change(&known, &current);
                    warn_if_newer(*highest);
                    seen.running = VersionRange { lowest: *lowest, highest: *highest };
                    known = current;
                }
            }
            let rules =
                check_rules_known(&seen).map(|()| ApplyRules::ByMemberVersions(seen.clone()));
            let _before = apply_rules.send_replace(rules);
        }
    }
}

/// Fails if a currently running version has no known rules.
fn check_rules_known(seen: &MemberVersions) -> Result<(), UnknownVersion> {
    let reported = seen.responses.last().and_then(|response| response.runs);
    let running = [seen.running.lowest, seen.running.highest];
    let mut all = running.into_iter().chain(reported);
    all.try_for_each(|version| Rules::of(version).map(drop))
}

impl VersionQuery {
    /// True if the primary has kept running under another leader while the member was unresponsive.
    /// The other members then define the result of each entry. A member that comes back logs a new
    /// start.
    fn has_other_leader(&self, member: MemberId, queried_at: Instant) -> bool {
        let learner = self.learner.borrow();
        learner.leader.is_some_and(|leader| leader != member)
            && learner.last_heard.is_some_and(|heard| heard > queried_at + GONE_AFTER / 2)
    }

    /// Queries a member's version until it is confirmed, or the member counts as gone.
    async fn query(mut self, member: MemberId, started: PendingVersion) -> VersionResponse {
        // Only a leader can report the commit index from before the query.
        let heard = self.learner.wait_for(|view| view.leader.is_some()).await;
        let _stopped = heard.map(drop);
        let before = started.before.filter(|span| span.lowest == span.highest);
        let mut last = before.map(|span| span.lowest);
        let began = Instant::now();
        let mut has_warned = false;
        loop {
            let commit_index = self.learner.borrow().leader_commit.max(started.at);
            let runs = self.transport.version_of(member).await;
            let is_gone = runs.is_none() && began.elapsed() > GONE_AFTER;
            let is_outvoted = !started.is_logged || self.has_other_leader(member, began);
            if runs.is_some() && runs == last || is_gone && is_outvoted {
                return VersionResponse { member, runs, queried_at: commit_index };
            }
            if is_gone && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    %member,
                    "a member has started but does not report its etcd version; entries whose \
                     effect depends on the version will wait until it does"
                );
            }
            last = runs.or(last);
            sleep(if runs.is_some() { CONFIRMED_AFTER } else { RETRY_INTERVAL }).await;
        }
    }
}

fn log_version_change(before: &BTreeSet<Version>, current: &BTreeSet<Version>) {
    let from = before.iter().join(", ");
    let to = current.iter().join(", ");
    if current.len() > 1 {
        tracing::warn!(
            event = "mixed-versions",
            from,
            to,
            "the primary's members run different etcd versions; an entry whose effect depends on \
             the version is looked up at --primary-endpoints, or halts replication"
        );
    } else {
        tracing::info!(
            event = "mixed-versions-ended",
            from,
            to,
            "the primary's members run the same etcd version again"
        );
    }
}

fn warn_if_newer(version: Version) {
    if version.is_beyond_known() {
        tracing::warn!(
            %version,
            "this etcd patch version is newer than etcd-syncer knows; an entry whose effect may \
             differ in it is looked up at --primary-endpoints, or halts replication"
        );
    }
}
