//! Follows the primary's watch, and compares with a full copy where a watch cannot catch up. IO.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_config::Fencing;
use etcd_syncer_model::ledger::checkpoint::{self, RecordedSource};
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_model::pipeline::{self, ApplyRules};
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{FollowEnd, Input, Replica};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::mirror::index_lead;
use super::session::WatchSession;
use super::{CopyAttempt, Follower, IdleScope, Interruption, Mirror, Reader, UserPoller, target};
use crate::primary_auth::protect_standby;
use crate::{Event, NewHistory, Stop, snapshot_file};

const FIRST_WAIT: Duration = Duration::from_millis(100);
/// The longest pause between comparisons that follow each other closely.
const COMPARE_WAIT_MAX: Duration = Duration::from_secs(30);
/// After this many failed snapshots, the copy is read in pages.
const SNAPSHOT_ATTEMPTS: u32 = 3;

/// Converts a checkpoint of the raft source into one of the watch source.
pub fn adopt_checkpoint(replica: &mut Replica<EtcdStandby>) {
    replica.clear_member();
    if replica.checkpoint().source == RecordedSource::Raft {
        replica.leave_raft_log(RecordedSource::Watch(index_lead(replica.checkpoint())));
    }
}

impl WatchSession<'_> {
    /// The endpoints expose only a namespace, which the next session follows like a prefix.
    fn reconnect_as_namespace(&self, evidence: &Interruption) -> Stop {
        let config = &self.context.config;
        if config.fencing == Fencing::IfAllClients && config.fences_primary() {
            let why = message![
                evidence,
                "; a failover would freeze the clients of the other keys too",
                hint = "set --fence-primary=false, also for `promote`, and restart etcd-syncer"
            ];
            return Stop::Halt(Halt::new(Cause::Halted, &why.with_id("namespace-would-be-frozen")));
        }
        tracing::warn!(
            event = "namespace-detected",
            "{evidence}; replicating only those keys, without snapshots"
        );
        self.is_namespace.store(true, Ordering::Relaxed);
        Stop::Reconnect
    }

    pub(super) fn has_new_url(&self, discovered: &[String]) -> bool {
        let endpoints = self.primary.cluster.endpoints();
        discovered.iter().any(|url| !endpoints.contains(url))
    }

    /// Returns when members were found at other URLs than those of this session.
    async fn until_members_replaced(&self) {
        let mut discovered = self.context.control.discovered_endpoints.subscribe();
        // `self.context` keeps the sender.
        drop(discovered.wait_for(|urls| self.has_new_url(urls)).await);
    }

    pub(super) async fn resume(
        &self,
        replica: &mut Replica<EtcdStandby>,
    ) -> Result<Infallible, Stop> {
        let checkpoint = replica.checkpoint();
        if checkpoint.is_marked_diverged() && !checkpoint.is_by_content() {
            let evidence =
                message!["an earlier run detected this"].with_id("history-detected-earlier");
            return Err(new_history(&Interruption::NewHistory(evidence)));
        }
        adopt_checkpoint(replica);
        self.primary.expect_history_of(replica.checkpoint());
        // Each watch and each copy checks again, and reports a failure.
        if let Some(Err(error)) = self.context.unless_stopped(self.primary.check_history()).await {
            tracing::debug!(%error, "the primary's history is not confirmed yet");
        }
        self.context.control.replica.current_from.send_replace(RaftIndex(0));
        self.protect(replica).await?;
        let mut users = UserPoller::new(self.context.config.data_dir.clone());
        let mut reader = None;
        let mut backoff = Backoff::new(FIRST_WAIT, COMPARE_WAIT_MAX);
        loop {
            let began = Instant::now();
            replica.record_source(RecordedSource::Watch(self.primary.progress.borrow().index_lead));
            let why = if replica.checkpoint().phase == checkpoint::Phase::Streaming {
                self.follow(replica, reader, &mut users).await?
            } else {
                "a comparison was requested, or an earlier one did not finish".into()
            };
            if began.elapsed() > COMPARE_WAIT_MAX {
                backoff.reset();
            }
            tracing::warn!(reason = &*why, "comparing the standby with a copy of the primary");
            self.primary.progress.send_modify(|progress| {
                progress.comparisons += 1;
                progress.users_changed = RaftIndex(0);
                progress.released = Revision(0);
                progress.verified = None;
            });
            let comparison = self.compare(replica, why, backoff.next_wait());
            reader = Some(self.context.unless_stopped(comparison).await.ok_or(Stop::Cancelled)??);
        }
    }

    async fn protect(&self, replica: &mut Replica<EtcdStandby>) -> Result<(), Stop> {
        if replica.state().auth().is_enabled() {
            return Ok(());
        }
        protect_standby(self.context, replica, || self.primary.auth()).await
    }

    /// Follows the watch. Returns the reason why a comparison is needed.
    async fn follow(
        &self,
        replica: &mut Replica<EtcdStandby>,
        reader: Option<Reader>,
        users: &mut UserPoller,
    ) -> Result<Message, Stop> {
        // No event ends a freeze, and a switchover records its own.
        replica.clear_freeze();
        let mirror = Mirror::new(replica.state(), replica.checkpoint().fingerprint);
        let (updates, entries) = mpsc::unbounded_channel();
        let scope = Arc::clone(&self.context.config.replica.scope);
        let idle = IdleScope::new(scope, mirror.revision(), self.settings.catch_up_max);
        let auth_from = self.context.control.replica.current_from.clone();
        let follower =
            Follower::new(&self.primary, self.settings, mirror, idle, updates, auth_from);
        let (_rules_sender, apply_rules) = watch::channel(Ok(ApplyRules::Fixed(Rules::newest())));
        let input = Input {
            entries,
            durable: watch::Sender::default(),
            primary: self.context.primary_members(),
            apply_rules,
            hurry: Some(Arc::clone(&self.flush)),
            interrupted: CancellationToken::new(),
        };
        self.context.control.report(Event::Streams);
        let mut writer = Box::pin(replica.follow(input, &self.context.stop));
        let (end, interruption) = tokio::select! {
            end = &mut writer => (end, None),
            why = follower.run(reader, users) => {
                let error = Some(why.to_message());
                self.primary.progress.send_modify(|progress| progress.error = error);
                (writer.await, Some(why))
            }
            () = self.until_members_replaced() => {
                let end = writer.await;
                if matches!(end, FollowEnd::Closed) {
                    return Err(Stop::Reconnect);
                }
                (end, None)
            }
        };
        match (end, interruption) {
            (FollowEnd::Closed, Some(why @ Interruption::NewHistory(_))) => Err(new_history(&why)),
            (FollowEnd::Closed, Some(why @ Interruption::Namespace(_))) => {
                Err(self.reconnect_as_namespace(&why))
            }
            (FollowEnd::Closed, Some(why @ Interruption::OtherCluster { .. })) => {
                Err(Stop::Halt(Halt::new(Cause::ClusterMismatch, &why)))
            }
            (FollowEnd::Closed, Some(Interruption::AuthEnabled)) => Err(Stop::Reconnect),
            (FollowEnd::Closed, Some(why)) => Ok(why.to_message()),
            (FollowEnd::Pipeline(gap @ pipeline::PipelineError::Gap { .. }), _) => {
                Ok(gap.to_message())
            }
            (end, _) => Err(end.halt().into()),
        }
    }

    /// Installs a copy of the primary. Returns a watch on the revisions after that copy.
    async fn compare(
        &self,
        replica: &mut Replica<EtcdStandby>,
        mut why: Message,
        mut wait: Duration,
    ) -> Result<Reader, Stop> {
        let control = &self.context.control;
        let data_dir = &self.context.config.data_dir;
        let index = replica.checkpoint().index;
        let mut backoff = Backoff::new(FIRST_WAIT, COMPARE_WAIT_MAX);
        let replicated = replica.checkpoint().revision;
        let mut failed_snapshots = 0;
        let (_file, copied, target) = loop {
            control.report(Event::WaitsForSnapshot(
                message!["copying the primary: ", why].without_id(),
            ));
            sleep(wait).await;
            let copy = async {
                let file = snapshot_file::create(data_dir)?;
                let attempt = CopyAttempt {
                    temp_dir: data_dir,
                    standby_revision: replicated,
                    is_last: failed_snapshots + 1 >= SNAPSHOT_ATTEMPTS,
                    on_received: &|| control.report(Event::InstallsSnapshot),
                };
                let copied = self.primary.copy(file.as_file(), attempt).await?;
                if let Some(reason) = &copied.no_snapshot {
                    tracing::warn!(
                        event = "copied-with-range-reads",
                        reason = &**reason,
                        "no snapshot is available: the keys were copied with range reads, \
                         without history"
                    );
                }
                let target = target(file.path(), index)?;
                Ok::<_, Interruption>((file, copied, target))
            };
            match copy.await {
                Ok(copied) => break copied,
                Err(error @ Interruption::NewHistory(_)) => return Err(new_history(&error)),
                Err(error @ Interruption::Namespace(_)) => {
                    return Err(self.reconnect_as_namespace(&error));
                }
                Err(error) => {
                    failed_snapshots += u32::from(matches!(error, Interruption::Snapshot(_)));
                    why = error.to_message();
                }
            }
            if self.has_new_url(&self.context.control.discovered_endpoints.borrow()) {
                return Err(Stop::Reconnect);
            }
            tracing::warn!(
                event = "copy-failed",
                reason = &*why,
                "cannot copy the primary, retrying"
            );
            self.primary.cluster.switch_endpoint();
            wait = backoff.next_wait();
        };
        // Unlike a snapshot, pages do not show whether auth was enabled while they were read.
        if copied.no_snapshot.is_some() {
            self.protect(replica).await?;
        }
        match replica.install(target, Rules::newest()).await {
            Ok(()) => Ok(copied.reader),
            Err(error) if error.is_new_history() => Err(new_history(&error)),
            Err(error) => Err(Stop::Halt(error.halt())),
        }
    }
}

fn new_history(evidence: &impl ToMessage) -> Stop {
    Stop::NewHistory(NewHistory {
        evidence: evidence.to_message().to_string(),
        halt: Halt::new(Cause::Halted, evidence),
        needs_restart: false,
    })
}
