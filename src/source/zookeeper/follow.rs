//! The main loop of the ZooKeeper source: connects, performs the mirror's reads, writes the changes
//! to the standby, serves operator requests, and reconnects after errors. IO.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_config::ZooKeeperSettings;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::Change;
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_net::client::Failure;
use etcd_syncer_net::zookeeper::{Disconnect, ZooKeeperSession};
use etcd_syncer_replica::keys::key_diff;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::standby::shared::{Adoption, Copies, KeySample};
use etcd_syncer_replica::{CommitError, Replica};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::ZooKeeperView;
use super::mirror::Mirror;
use super::operator_requests::{PendingRequest, Request};
use super::tree_identity::TreeMismatch;
use super::write::{SkippedKey, recover, stored_mark, write};

/// The longest wait for an event: holds expire, and deleted keys are restored, without any event.
const IDLE: Duration = Duration::from_millis(100);
const SYNC_EVERY: Duration = Duration::from_secs(1);
const RETRY_EVERY: Duration = Duration::from_secs(5);
/// After this long without a session, a server that is behind the last seen zxid is accepted.
const REQUIRE_ZXID_FOR: Duration = Duration::from_secs(5);
/// A session that shows a different tree is dropped after this time, in case the server name
/// resolves to the original ensemble again.
const OTHER_TREE_SESSION_MAX: Duration = Duration::from_secs(15);
/// The revision of an empty cluster.
const BEFORE_ALL_KEYS: i64 = 1;

#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error(transparent)]
    ZooKeeper(#[from] Disconnect),
    #[error(transparent)]
    Standby(#[from] CommitError),
}

/// Replicates until a write to the standby fails. The future may be dropped at any time, together
/// with the replica: each write is guarded by the checkpoint, and the next instance compares the
/// whole tree.
pub(super) async fn follow(
    settings: &ZooKeeperSettings,
    replica: &mut Replica<EtcdStandby>,
    show: &(dyn Fn(&ZooKeeperView) + Sync),
) -> Result<Infallible, CommitError> {
    recover(replica).await?;
    let scope = Arc::clone(&replica.options().scope);
    let mut mark = stored_mark(replica);
    if mark.began_at == 0 {
        // After a move, an equal value is no evidence that a key belongs to the stream.
        mark.began_at = if replica.is_after_move().await? {
            BEFORE_ALL_KEYS
        } else {
            replica.standby_revision()
        };
    }
    let outside = replica.state().keys().filter(|(key, _)| !scope.contains(key)).count();
    let mut mirror = Mirror::new(scope, settings.hold_deletions, &mark, replica.state());
    let other_tree = replica.read_other_tree().await?;
    if other_tree == Some(reserved::OTHER_TREE_BEFORE_MOVE) {
        mirror.identity.inherited = Some(TreeMismatch::BeforeMove);
    }
    let mut follower = Follower {
        mirror,
        has_recorded_mismatch: other_tree.is_some(),
        started: Instant::now(),
        started_since_epoch: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
        fence_checked_at: Instant::now(),
        backoff: Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
        view: ZooKeeperView { outside, ..ZooKeeperView::default() },
        settings,
        replica,
        show,
    };
    follower.view.error =
        Some(Message::plain("connecting to ZooKeeper").with_id("zookeeper-connecting"));
    follower.publish();
    loop {
        let mut session = follower.connect().await?;
        match follower.run(&mut session).await {
            Ok(()) => {}
            Err(Interruption::Standby(error)) => return Err(error),
            Err(Interruption::ZooKeeper(reason)) => {
                follower.failed(
                    "zookeeper-disconnected",
                    message!["lost the connection to ZooKeeper at ", session.server, ": ", reason],
                );
            }
        }
    }
}

struct Follower<'a> {
    settings: &'a ZooKeeperSettings,
    replica: &'a mut Replica<EtcdStandby>,
    mirror: Mirror,
    has_recorded_mismatch: bool,
    started: Instant,
    /// The system clock is read only once, because a jump of it must not end a hold.
    started_since_epoch: Duration,
    fence_checked_at: Instant,
    backoff: Backoff,
    view: ZooKeeperView,
    show: &'a (dyn Fn(&ZooKeeperView) + Sync),
}

/// Returns true once per period; never if the period is zero.
fn is_due(last: &mut Instant, period: Duration) -> bool {
    let is_due = !period.is_zero() && last.elapsed() >= period;
    if is_due {
        *last = Instant::now();
    }
    is_due
}

impl Follower<'_> {
    fn now(&self) -> Duration {
        self.started_since_epoch + self.started.elapsed()
    }

    async fn connect(&mut self) -> Result<ZooKeeperSession, CommitError> {
        let ensemble = &self.settings.ensemble;
        let roots = &self.mirror.roots().to_vec();
        let began = Instant::now();
        let zxid = self.mirror.identity.zxid;
        let has_mismatch = self.mirror.identity.mismatch().is_some();
        loop {
            let pause = self.backoff.next_wait();
            let accepts_older_zxid =
                zxid > 0 && (has_mismatch || began.elapsed() > REQUIRE_ZXID_FOR);
            let mut attempt = Box::pin(async move {
                sleep(pause).await;
                match ensemble.connect(roots, zxid).await {
                    Err(_) if accepts_older_zxid => ensemble.connect(roots, 0).await,
                    connected => connected,
                }
            });
            let connected = loop {
                match timeout(IDLE, &mut attempt).await {
                    Ok(connected) => break connected,
                    Err(_pending) => self.maintain_standby().await?,
                }
            };
            match connected {
                Ok(session) => return Ok(session),
                Err(reason) => self.failed("zookeeper-unreachable", reason),
            }
        }
    }

    fn failed(&mut self, id: &'static str, reason: Message) {
        let reason = reason.with_id(id);
        if self.view.error.as_ref() != Some(&reason) {
            tracing::warn!("{reason}");
        }
        self.view.error = Some(reason);
        self.view.failures += 1;
        self.publish();
    }

    async fn run(&mut self, session: &mut ZooKeeperSession) -> Result<(), Interruption> {
        tracing::info!(
            server = %session.server,
            watches = ?session.watches,
            "connected to ZooKeeper"
        );
        self.mirror.connected(session.watches, session.zxid, self.replica.state());
        self.view.server = session.server.clone();
        self.view.watches = session.watches;
        self.view.error = None;
        self.view.is_compared = false;
        let now = Instant::now();
        let mut synced_at = now;
        let mut retried_at = now;
        let mut compared_at = now;
        let mut round_started_at = now;
        let mut trusted_at = now;
        loop {
            if self.mirror.is_round_over() {
                if is_due(&mut synced_at, SYNC_EVERY) {
                    session.sync().await?;
                    self.backoff.reset();
                }
                round_started_at = Instant::now();
                self.mirror.begin_round(session.take_events());
            }
            self.step(session).await?;
            self.view.synced = Some(synced_at);
            if self.mirror.is_compared() && self.mirror.is_round_over() {
                self.view.handled = Some(round_started_at);
            }
            self.publish();
            self.maintain_standby().await?;
            if self.mirror.identity.mismatch().is_none() || !self.mirror.is_compared() {
                trusted_at = Instant::now();
            } else if trusted_at.elapsed() > OTHER_TREE_SESSION_MAX {
                return Ok(());
            }
            if self.mirror.reads_left() > 0 {
                continue;
            }
            if is_due(&mut compared_at, self.settings.compare_every) {
                self.mirror.compare(self.replica.state());
            } else if is_due(&mut retried_at, RETRY_EVERY) {
                self.mirror.retry(self.replica.state());
            } else if let Ok(changed) = timeout(IDLE, session.changed()).await {
                changed?;
            }
        }
    }

    /// Reads one batch, and writes the result.
    async fn step(&mut self, session: &mut ZooKeeperSession) -> Result<(), Interruption> {
        let reads = self.mirror.next_batch();
        let outcomes = session.read(&reads).await?;
        self.view.reads += reads.len() as u64;
        self.view.zxid = session.zxid;
        let is_first_copy = !stored_mark(self.replica).is_copied;
        let change = Change {
            puts: self.mirror.apply_outcomes(outcomes, self.replica.state()),
            ..Change::deleting(
                self.mirror.deletions(session.zxid, self.now()).iter().map(KeyRange::single),
            )
        };
        if self.settings.logs_events {
            log_events(&change);
        }
        self.record_mismatch().await?;
        self.replica.standby().adopt(if is_first_copy {
            Adoption::SameValue { before: self.mirror.mark().began_at }
        } else {
            Adoption::Never
        });
        let mut skipped = Vec::new();
        for SkippedKey { key, failure } in write(self.replica, change, self.mirror.mark()).await? {
            self.view.refusal = failure.to_message();
            skipped.push(key);
        }
        self.mirror.record_oversized(skipped, self.replica.state());
        self.view.is_copied = stored_mark(self.replica).is_copied;
        if is_first_copy && self.view.is_copied {
            self.replica.request_survey();
        }
        Ok(())
    }

    /// Lets a hold for another tree continue after a move.
    async fn record_mismatch(&mut self) -> Result<(), CommitError> {
        let has_mismatch = self.mirror.identity.mismatch().is_some();
        if has_mismatch == self.has_recorded_mismatch || !self.mirror.is_settled() {
            return Ok(());
        }
        let key = reserved::other_tree_key(&self.replica.options().stream);
        let write = if has_mismatch {
            Write::put(key, Bytes::new())
        } else {
            Write::Delete(KeyRange::single(&key))
        };
        self.replica.repair(vec![write]).await?;
        self.has_recorded_mismatch = has_mismatch;
        Ok(())
    }

    /// Periodic work on the standby that no event triggers: auditing keys, checking the fence, and
    /// serving operator requests.
    async fn maintain_standby(&mut self) -> Result<(), CommitError> {
        self.replica.audit_step(None, &CancellationToken::new()).await?;
        self.mirror.rewrite(self.replica.take_damaged());
        if !is_due(&mut self.fence_checked_at, SYNC_EVERY) {
            return Ok(());
        }
        self.replica.check_fence().await?;
        if let Err(failure) = self.serve_request().await? {
            tracing::warn!(error = %failure, "cannot process operator requests, retrying");
        }
        Ok(())
    }

    /// Serves one operator request. On an inner error the request stays pending.
    async fn serve_request(&mut self) -> Result<Result<(), Failure>, CommitError> {
        let options = self.replica.options().clone();
        let stream = &options.stream;
        let cluster = self.replica.standby().cluster();
        let PendingRequest { request, revision } = match Request::next(cluster, stream).await {
            Ok(Some(open)) => open,
            none => return Ok(none.map(drop)),
        };
        let is_current = self.view.error.is_none() && self.mirror.is_compared();
        let response = match request {
            Request::Describe => self.view.summary(),
            _ if !is_current => return Ok(Ok(())),
            Request::AllowDeletions => {
                self.mirror.allow_deletions(self.replica.state());
                format!("allowed the deletion of {}", pluralize(self.mirror.missing(), "key"))
            }
            Request::Compare => {
                self.mirror.compare(self.replica.state());
                self.replica.request_audit();
                "comparing".to_owned()
            }
            Request::Take => {
                let landmarks = key_diff::landmarks(&options.scope, self.replica.state());
                let cluster = self.replica.standby().cluster();
                let survey = match Copies::of(stream)
                    .survey(cluster, options.scope.standby_ranges(), &landmarks)
                    .await
                {
                    Ok(survey) => survey,
                    Err(failure) => return Ok(Err(failure)),
                };
                self.replica.standby().adopt(Adoption::Orphans);
                self.replica.restore_shared_keys(survey.shadowed).await?;
                self.replica.standby().adopt(Adoption::Never);
                self.replica.request_survey();
                "adopted the unclaimed keys".to_owned()
            }
        };
        tracing::info!("operator request: {response}");
        let cluster = self.replica.standby().cluster();
        Ok(request.respond(cluster, stream, revision, &response).await)
    }

    fn publish(&mut self) {
        let mirror = &self.mirror;
        let ledger = self.replica.state();
        let applications = KeyRange::prefix(&Bytes::from_static(b"/services/"));
        let view = ZooKeeperView {
            backlog: mirror.backlog(),
            is_compared: mirror.is_compared(),
            nodes: mirror.live,
            missing: mirror.missing(),
            held: mirror.held_deletions(self.now()),
            absent_prefixes: KeySample::of(mirror.absent_roots(ledger).iter()),
            unreadable: KeySample::of(mirror.unreadable.iter()),
            too_large: KeySample::of(mirror.too_large.iter()),
            has_applications: ledger.keys_in(&applications).next().is_some(),
            fixed: mirror.fixed,
            ..self.view.clone()
        };
        log_status_changes(&self.view, &view);
        (self.show)(&view);
        self.view = view;
    }
}

fn log_status_changes(previous: &ZooKeeperView, view: &ZooKeeperView) {
    if view.is_compared && !previous.is_compared {
        let nodes = view.nodes.nodes;
        let missing = view.missing;
        tracing::info!(
            event = "zookeeper-compared",
            nodes,
            missing,
            zxid = %format_args!("{:#x}",
            view.zxid),
            "compared the ZooKeeper tree with the standby"
        );
        if view.absent_prefixes.count > 0 {
            tracing::warn!(
                prefixes = %view.absent_prefixes,
                "a ZooKeeper prefix does not exist or is not readable"
            );
        }
    }
    match (&previous.held, &view.held) {
        (None, Some(held)) => tracing::error!(
            event = "deletions-held",
            reason = held.reason,
            "holding back deletions"
        ),
        (Some(_), None) => tracing::info!("deletions are no longer held back"),
        (None, None) | (Some(_), Some(_)) => {}
    }
    if view.unreadable.count > 0 && previous.unreadable.count == 0 {
        tracing::warn!(keys = %view.unreadable, "no permission to read some ZooKeeper nodes");
    }
    if view.too_large.count > previous.too_large.count {
        tracing::error!(
            keys = %view.too_large,
            reason = &*view.refusal,
            "some ZooKeeper nodes are too large to replicate"
        );
    }
}

fn log_events(change: &Change) {
    for (key, _) in change.puts.iter().filter(|(_, row)| row.value.is_some()) {
        tracing::info!(key = %String::from_utf8_lossy(key), "put");
    }
    for range in change.deletes.iter() {
        tracing::info!(key = %String::from_utf8_lossy(range.start()), "delete");
    }
}
