//! Implements `etcd-syncer attach` and `detach`, which add the learner to a primary and remove it.
//! The submodules contain one group of preflight checks each, and the two membership changes.
//!
//! ```text
//! preflight  members, versions, clocks    of the primary, at its peer and client URLs
//!            reachability                 the members are made to connect to the peer port
//!            disk, standby, limits        the results form a table of checks
//! add        member add --learner         the first step that changes the primary
//!            member update                for another instance
//!            member remove and add        if that is unsafe, or for a standby that is added later
//! detach     member remove                only for a learner
//! ```
//!
//! The preflight checks change no data in the primary. They leave one idle URL in the members'
//! memory and, if auth is enabled, a login or a read request in the raft log.

mod add_learner;
mod archive;
mod chain;
mod check_rules;
mod checklist;
pub mod cli;
mod data_dir;
mod detach;
mod extend_learner;
mod learner_checks;
mod learner_use;
mod platform;
mod platform_markers;
mod primary;
mod reachability;
mod safety;
mod sites;
mod standby;
mod watch_source;

use add_learner::Added;
use etcd_syncer_base::topology::Topology;

use checklist::{Check, CheckOutcome, Checklist};
pub use detach::{DetachOptions, FoundLearner};
use extend_learner::{Extension, Replacement};
use primary::{PrimaryConnection, PrimaryMembers};
use reachability::TestListener;
pub use sites::{check_logins, check_roles, mark_standby};
pub use standby::limits::request_limits_at_endpoints;
pub use standby::needed_flags::{NeededFlags, PrimarySettings};

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_config::{ClusterConfig, Config, RaftSettings};

#[derive(Clone, Debug)]
struct AttachOptions {
    /// The configuration of `run`.
    config: Config,
    peers: RaftSettings,
    /// A rejoin has made the safety checks already, and must give the primary a standby even while
    /// the archive is down.
    is_rejoin: bool,
}

struct Preflight {
    checks: Vec<Check>,
    /// Set if the stream has a learner that cannot be used as it is.
    extension: Option<Extension>,
    primary: Option<PrimaryMembers>,
    connection: Option<PrimaryConnection>,
    listener: Option<TestListener>,
}

impl AttachOptions {
    /// Runs all preflight checks. `show` is called with each result.
    async fn preflight(&self, show: &mut dyn FnMut(&Check)) -> Preflight {
        let config = &self.config;
        let mut report = Checklist::new(self.config.connections(), show);
        self.check_other_urls(&mut report);
        let members = PrimaryMembers::query(config, &self.peers, &mut report).await;
        let primary = report.passed(members);
        let mut connection = None;
        let mut listener = None;
        let mut extension = None;
        if let Some(primary) = &primary {
            let urls = &self.peers.learner_urls;
            let learner = extend_learner::find(config, primary, urls).await;
            if let Some(learner) = learner {
                extension = Extension::plan(config, primary, learner, urls).await;
            }
            // A rejoin first checks the primary alone.
            let topology =
                config.primary.as_ref().map_or(Topology::OneWay, ClusterConfig::topology);
            learner_checks::check(primary, learner, extension.as_ref(), topology, &mut report);
            let connected = PrimaryConnection::connect(config, primary, &mut report).await;
            connection = report.passed(connected);
            if let Some(connection) = &connection {
                platform::check(&connection.cluster, &primary.members, &mut report).await;
                chain::check(config, &connection.cluster, &mut report).await;
            }
            // Reachability is tested only if the learner has not been added yet.
            if primary.learner_id.is_none() {
                let checked =
                    reachability::check(&self.peers, topology.is_pair(), primary, &mut report)
                        .await;
                listener = report.passed(checked).flatten();
            }
        }
        let safety = if connection.is_some() && !self.is_rejoin {
            safety::check(config, &mut report).await
        } else {
            safety::Remainder::default()
        };
        let used_bytes = connection.as_ref().map(|connection| connection.used_bytes);
        data_dir::check(config, used_bytes, &mut report);
        let cluster = connection.as_ref().map(|connection| &connection.cluster);
        if !self.is_rejoin {
            archive::check(config, cluster, &mut report).await;
            let urls = match &extension {
                Some(extension) => extension.urls.len(),
                None => self.peers.learner_urls.len(),
            };
            archive::check_is_shared(config, urls, &mut report);
        }
        if let Some(primary) = &primary {
            if let Some(standby) = config.standby.as_ref().filter(|_| !safety.has_two_standbys) {
                let replacement = extension.as_ref().and_then(|change| change.replacement);
                let is_replaced =
                    replacement.is_some_and(|why| why != Replacement::UpdateMakesVoter);
                let learner = primary.learner_id.filter(|_| !is_replaced);
                standby::check(config, standby, primary, learner, used_bytes, &mut report).await;
            }
            // Measuring the write rate takes seconds, so skip it after an error.
            if let Some(connection) = connection.as_ref().filter(|_| !report.has_errors()) {
                connection.check_log(primary, &mut report).await;
            }
        }
        safety.report_unknown(&mut report);
        Preflight { checks: report.into_checks(), extension, primary, connection, listener }
    }

    fn check_other_urls(&self, report: &mut Checklist<'_>) {
        for url in self.peers.learner_urls.iter().skip(1) {
            if let Some(why) = check_rules::malformed(url) {
                let found = format!("--replica-peer-urls {url}: {why}");
                report.error("our URL", found, None);
            }
        }
    }
}

impl Preflight {
    /// The id of the learner that has this instance's advertised URL, and needs no change.
    fn usable_learner(&self) -> Option<MemberId> {
        self.primary.as_ref()?.learner_id.filter(|_| self.extension.is_none())
    }
}
