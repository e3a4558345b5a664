//! A session of the raft source: joins the primary, and starts the tasks of replication. IO.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::ApplyRules;
use etcd_syncer_net::peer::Inbound;
use etcd_syncer_net::peer::member_lookup::Enrollment;
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_status::Reach;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::member_versions::{PrimaryVersion, VersionQuery};
use super::revision_check;
use super::shared_state::{ActiveLearner, ReplicationState};
use crate::{NewHistory, Primary, Session, Stop};

/// Seven heartbeats, at etcd's default interval.
const SILENCE_MAX: Duration = Duration::from_millis(700);

pub(super) struct RaftSession<'a> {
    learner: ActiveLearner<'a>,
    joined: Enrollment,
    version: PrimaryVersion,
    inbox: Option<mpsc::Receiver<Inbound>>,
    /// Tasks that continue during a halt.
    tasks: JoinSet<()>,
}

impl<'a> RaftSession<'a> {
    pub(super) async fn join(
        learner: ActiveLearner<'a>,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<Self, Stop> {
        let joined = learner.join().await?;
        let transport = &learner.transport;
        transport.set_identity(joined.identity, joined.members.clone(), joined.versions);
        // From now on, the contact with the leader shows whether the peer URLs respond.
        let checks = &learner.context.facts().checks;
        checks.send_modify(|checks| checks.primary_peers = Reach::Unchecked);
        learner.stay_if_voter(&joined).await?;
        let identity = joined.identity;
        tracing::info!(cluster = %identity.cluster, member = %identity.us, "joined the primary");
        learner.publish_joined(&joined);
        let has_standby = learner.context.config.standby.is_some();
        let version = match PrimaryVersion::of(&joined, has_standby) {
            Ok(version) => version,
            // The process must keep running, because the archive's watch needs no rules.
            Err(unknown) if learner.context.config.archive.is_some() => {
                return Err(Stop::Halt(Halt::new(Cause::Halted, &unknown)));
            }
            Err(unknown) => return Err(unknown.into()),
        };
        learner.check_standby_is_not_primary(&joined)?;
        Ok(Self { learner, joined, version, inbox: Some(inbox), tasks: JoinSet::new() })
    }

    /// Connects the transport to the members, and starts checking their revisions and versions.
    fn start_tasks(&mut self) -> ReplicationState {
        let joined = &self.joined;
        let context = self.learner.context;
        let transport = &self.learner.transport;
        if let Some(client) = context.config.primary.clone() {
            let transport = transport.clone();
            let control = Arc::clone(&context.control);
            let primary = joined.identity.cluster;
            self.tasks.spawn(revision_check::watch(client, primary, transport, control));
        }
        let (rules_sender, apply_rules) =
            watch::channel(Ok(ApplyRules::ByMemberVersions(self.version.initial_versions())));
        transport.join(joined.identity, joined.members.clone(), joined.versions);
        let unknown = context.facts().replica.unknown_versions.subscribe();
        let version_query = VersionQuery {
            transport: transport.clone(),
            learner: context.facts().learner.subscribe(),
        };
        self.tasks.spawn(self.version.follow(version_query, unknown, rules_sender));
        ReplicationState { member: joined.identity.us, apply_rules, capture: None }
    }

    async fn run(&mut self, replica: &mut Replica<EtcdStandby>) -> Result<Infallible, Stop> {
        let inbox = self.inbox.take().ok_or(Stop::Yield)?;
        if replica.checkpoint().source.is_watch() {
            let conversion = self.learner.convert_from_watch(replica, self.version.rules);
            let converted = self.learner.context.unless_stopped(conversion).await;
            converted.ok_or(Stop::Cancelled)??;
        }
        if replica.checkpoint().is_by_content() {
            let learner = self.joined.identity.us;
            let resync = Box::pin(self.learner.resync(replica, learner, self.version.rules));
            let resynced = self.learner.context.unless_stopped(resync).await;
            resynced.ok_or(Stop::Cancelled)??;
        }
        // The member may have been promoted while the standby was being claimed.
        self.learner.stay_if_voter(&self.joined).await?;
        let mut state = self.start_tasks();
        let end = self.learner.replicate(&mut state, replica, inbox).await;
        if let Some(capture) = state.capture {
            capture.finish().await;
        }
        end
    }
}

#[async_trait]
impl Session for RaftSession<'_> {
    fn primary(&self) -> Primary {
        let identity = self.joined.identity;
        Primary {
            cluster: identity.cluster,
            member: Some(identity.us),
            rules: self.version.rules,
            sees_all_revisions: true,
            other_instances: self.learner.other_instances(&self.joined.members, identity.us),
            silence_max: Some(SILENCE_MAX),
        }
    }

    async fn validate(&self, stored: &Checkpoint) -> Result<Option<NewHistory>, Stop> {
        self.learner.find_new_history(&self.joined, stored).await
    }

    async fn archive(&mut self) -> Stop {
        let Some(inbox) = self.inbox.take() else {
            return Stop::Yield;
        };
        let Enrollment { identity, members, versions, .. } = &self.joined;
        self.learner.transport.join(*identity, members.clone(), *versions);
        let Err(stop) = self.learner.archive(identity.cluster, identity.us, inbox).await;
        stop
    }

    async fn replicate(&mut self, replica: &mut Replica<EtcdStandby>) -> Stop {
        let Err(stop) = self.run(replica).await;
        stop
    }
}
