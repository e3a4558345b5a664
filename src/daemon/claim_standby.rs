//! Claims the standby for the active instance: reads the checkpoint, lets the source validate it,
//! makes the safety checks, and fences earlier writers. IO.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, Halt, fatal};
use etcd_syncer_command::safety::{CopyPath, Finding, Subject, Target};
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::OnNewHistory;
use etcd_syncer_model::ledger::checkpoint::Holder;
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::standby::shared::Copies;
use etcd_syncer_replica::{
    Claimable, ClaimedPrimary, Inheritance, LeaseSignal, Replica, RevisionMode, resync,
};
use etcd_syncer_roles::{Contents, End, Roles};
use etcd_syncer_source::{Event, Primary, Session, Stop};

use super::instance::ActiveInstance;
use super::known_members;

/// How long the client URLs may take to report their cluster id when a stream first starts.
const FIRST_TIMEOUT: Duration = Duration::from_secs(2);
/// The same when a stream resumes: a host that is down must not delay a takeover.
const RESUME_TIMEOUT: Duration = Duration::from_millis(500);

const READ_ROLES_EVERY: Duration = Duration::from_secs(1);
const CHECK_AGAIN_AFTER: Duration = Duration::from_secs(2);

impl ActiveInstance {
    /// Claims the standby. A shared stream also takes over the keys that have become its own.
    pub(super) async fn claim(&self, session: &dyn Session) -> Result<Replica<EtcdStandby>, Stop> {
        let replica = loop {
            let mut replica = self.claim_from_any_writer(session).await?;
            let inheriting = Box::pin(replica.inherit_keys());
            let inherited = self.context.unless_stopped(inheriting).await;
            let inherited = inherited
                .ok_or(Stop::Cancelled)?
                .map_err(|error| Stop::Halt(Halt::new(error.cause(), &error)))?;
            if inherited == Inheritance::Nothing {
                break replica;
            }
        };
        if self.context.config.replica.scope.is_shared() {
            self.observe_other_writers();
        }
        Ok(replica)
    }

    /// If a process without the lock writes during the claim, as a replay does, fences it and
    /// tries once more.
    async fn claim_from_any_writer(
        &self,
        session: &dyn Session,
    ) -> Result<Replica<EtcdStandby>, Stop> {
        match self.try_claim(session).await {
            Err(Stop::Fatal(fatal)) if fatal.cause == Cause::Overwritten => {
                tracing::warn!(
                    reason = %fatal,
                    "taking over the stream from an instance that does not hold the lock"
                );
                let mut standby = self.standby.open_without_retries();
                let stream = &self.context.config.replica.stream;
                // If that fails too, the first error is the more informative one.
                resync::fence_writer(&mut standby, stream, Some(&self.holder))
                    .await
                    .map_err(|_| fatal)?;
                self.try_claim(session).await
            }
            claimed => claimed,
        }
    }

    async fn try_claim(&self, session: &dyn Session) -> Result<Replica<EtcdStandby>, Stop> {
        let primary = session.primary();
        let mut claimable = loop {
            self.wait_for_roles().await?;
            let mut claimable = self.read_stream(&primary).await?;
            // The site was emptied just now.
            if self.standby.topology().is_pair() && !claimable.is_claimed().await {
                continue;
            }
            let Some(new) = session.validate(claimable.checkpoint()).await? else {
                break claimable;
            };
            match self.context.config.process.on_new_history {
                OnNewHistory::Halt => {
                    // The roles of named sites depend on this record.
                    if self.standby.topology().is_pair() {
                        self.mark_diverged().await;
                    }
                    return Err(Fatal::new(new.halt.cause, new.halt.reason).into());
                }
                OnNewHistory::Copy => self.request_resync(&new.evidence).await?,
            }
        };
        if let Some(member) = primary.member {
            claimable = claimable.of_member(member);
        }
        let control = &self.context.control.replica;
        control.other_instances.send_replace(primary.other_instances.clone());
        let claimable = claimable
            .controlled_by(control.clone())
            .held_by(Holder { others: primary.other_instances.clone(), ..self.holder.clone() });
        self.become_writer(claimable, &primary).await
    }

    /// False if the standby cannot be read, which the next reading of the roles reports.
    async fn has_running_move(&self) -> bool {
        let mut standby = self.standby.open_without_retries();
        let stream = &self.context.config.replica.stream;
        LeaseSignal::Promoting.is_raised(&mut standby, stream).await == Ok(true)
    }

    /// A named site is written only while the records of both sites say that it is the standby.
    async fn wait_for_roles(&self) -> Result<(), Stop> {
        let config = &self.context.config;
        if !self.standby.topology().is_pair() {
            return Ok(());
        }
        // The configured members may all have been replaced.
        let surveyor = Surveyor::new(
            known_members::primary(&self.context).as_ref(),
            &self.standby,
            &config.replica.stream,
        );
        let until_standby = async {
            loop {
                let survey = surveyor.read().await;
                // The claim itself reports a promotion, after which the instance guards.
                let is_promoted = matches!(
                    survey.contents(End::Target),
                    Some(Contents::Promoting | Contents::Promoted)
                );
                // A standby beside a frozen primary may be a new primary that was restored from a
                // backup, so only the operator's command lets the instance continue.
                let is_standby = survey.roles() == Roles::Protected(End::Source)
                    || survey.roles() == Roles::Moving(End::Source)
                        && self.has_running_move().await;
                if is_promoted || is_standby {
                    return;
                }
                self.context.control.report(Event::WaitsForPrimary(survey.advice()));
                tokio::time::sleep(READ_ROLES_EVERY).await;
            }
        };
        self.context.unless_stopped(until_standby).await.ok_or(Stop::Cancelled)
    }

    /// Reads the checkpoint and the ledger.
    async fn read_stream(&self, primary: &Primary) -> Result<Claimable<EtcdStandby>, Stop> {
        let context = &self.context;
        let mut options = self.context.config.replica.clone();
        if !primary.sees_all_revisions {
            options.revisions = RevisionMode::Any;
        }
        let publish = |step| context.contacting(step);
        let expected = ClaimedPrimary { cluster: primary.cluster, rules: primary.rules };
        let standby = self.standby.open_without_retries();
        Claimable::inspect(standby, options, expected, &context.stop, publish)
            .await?
            .ok_or(Stop::Cancelled)
    }

    /// Writes a checkpoint in the name of this instance, and starts the tasks that serve a writer.
    async fn become_writer(
        &self,
        claimable: Claimable<EtcdStandby>,
        primary: &Primary,
    ) -> Result<Replica<EtcdStandby>, Stop> {
        let config = &self.context.config;
        let facts = self.context.facts();
        let standby = claimable.cluster();
        facts.standby.send_replace(Some(standby));
        let timeout = if claimable.is_first() { FIRST_TIMEOUT } else { RESUME_TIMEOUT };
        self.check_primary_endpoints(primary, timeout).await?;
        let path = if claimable.is_unstarted() { CopyPath::FirstRun } else { CopyPath::LaterRun };
        self.context.unless_stopped(self.check_safety(path)).await.ok_or(Stop::Cancelled)??;
        let mut status = facts.replica.clone();
        status.metrics = Some(self.metrics.clone());
        status.addresses = config.status_addresses();
        self.measure_outages(claimable.checkpoint());
        if let Some(port) = self.standby.peer_port.clone() {
            let client = self.standby.cluster(Role::STANDBY, Duration::ZERO);
            tokio::spawn(async move { port.probe(&client, standby).await });
        }
        let replica = claimable.take(status, &self.context.stop).await?;
        replica.ok_or(Stop::Cancelled)
    }

    /// A new stream waits until every check can be made. A stream that has run before does not,
    /// because the primary's client URLs may be down while its log still arrives.
    async fn check_safety(&self, path: CopyPath) -> Result<(), Fatal> {
        loop {
            let primary = self.context.primary_config();
            let subject = Subject {
                primary: primary.as_ref(),
                target: Target::Standby(&self.standby),
                ..Subject::of(path, &self.context.config)
            };
            match subject.worst_finding().await {
                None => return Ok(()),
                Some(Finding::Unsafe(fatal)) => return Err(fatal),
                Some(Finding::Unknown(why)) if path == CopyPath::LaterRun => {
                    tracing::warn!("continuing, although {why}");
                    return Ok(());
                }
                Some(Finding::Unknown(why)) => self.context.cannot_join(&why),
            }
            tokio::time::sleep(CHECK_AGAIN_AFTER).await;
        }
    }

    /// Counts other writers' keys in a shared scope, for as long as this instance holds the lock.
    fn observe_other_writers(&self) {
        let standby = self.standby.open_without_retries();
        let options = self.context.config.replica.clone();
        let other_writers = self.context.facts().replica.other_writers.clone();
        tokio::spawn(self.context.stop.clone().run_until_cancelled_owned(async move {
            let copies = Copies::of(&options.stream);
            let scope = options.scope.standby_ranges();
            other_writers.observe(standby.cluster(), &copies, scope).await
        }));
    }

    /// Checks that every endpoint that responds belongs to the cluster that the source follows.
    async fn check_primary_endpoints(
        &self,
        primary: &Primary,
        timeout: Duration,
    ) -> Result<(), Fatal> {
        let Some(members) = self.context.primary_members() else {
            return Ok(());
        };
        let others = match primary.member {
            Some(_) => "--primary-peer-urls",
            None => "another endpoint",
        };
        let clusters = members.clusters(timeout).await;
        let primary = primary.cluster;
        if clusters.is_empty() {
            tracing::warn!(
                "--primary-endpoints are unreachable, continuing without the primary's client API"
            );
        }
        for (endpoint, cluster) in clusters {
            if cluster != primary {
                return Err(fatal![
                    Cause::ClusterMismatch,
                    "--primary-endpoints belong to cluster {cluster} ({endpoint}), but {others} to \
                     {primary}",
                    hint = "specify URLs of one cluster only"
                ]
                .with_id("primary-endpoints-of-another-cluster"));
            }
        }
        Ok(())
    }
}
