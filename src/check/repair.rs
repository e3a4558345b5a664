//! Implements `check --repair`: asks the running instance to repair the standby, or takes the
//! stream's lock and does the repair itself if no instance is running.
//!
//! Only the stream's writer may repair. The correct value of a key changes with each batch, and
//! only the writer knows the standby's state at the moment its own transaction is applied.

use std::time::Duration;

use etcd_client::{Txn, TxnOp};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_command::stream::wait_for_stream;
use etcd_syncer_model::ledger::checkpoint::Holder;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::lock::{self, EarlyTakeover, Lock};
use etcd_syncer_replica::standby::shared::Copies;
use etcd_syncer_replica::standby::{EtcdStandby, Leases, Standby, lock_lease_id};
use etcd_syncer_replica::{
    Claimable, ClaimedPrimary, LedgerParts, ReplicaStatus, read_recorded_state,
    temporary_stray_file,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::CheckOptions;
use super::leases_and_users::open_standby;

/// How long a running instance may take, in addition to the time for reading all keys.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES_PER_SECOND: u64 = 5 << 20;
const POLL_EVERY: Duration = Duration::from_millis(100);
const LOCK_TTL: Duration = Duration::from_secs(10);

impl CheckOptions {
    /// Repairs the standby, and returns a description of who did the repair. `bytes` is the size of
    /// the compared data, which extends the timeout.
    pub(super) async fn run_repair(&self, bytes: u64) -> Result<&'static str, Fatal> {
        let mut standby = open_standby(&self.standby).await?;
        let is_running = standby.is_granted(lock_lease_id(&self.stream)).await;
        if is_running? {
            self.request_repair(&mut standby, bytes).await?;
            return Ok("the running instance");
        }
        self.repair_with_lock().await?;
        Ok("this command, because no instance was running")
    }

    /// Requests a repair by writing the repair key, and waits until the running instance deletes
    /// it.
    async fn request_repair(&self, standby: &mut EtcdStandby, bytes: u64) -> Result<(), Fatal> {
        let key = reserved::repair_key(&self.stream);
        let cluster = self.standby.connect(Role::STANDBY).await?;
        let request = Txn::new().and_then([TxnOp::put(key.as_ref(), "", None)]);
        cluster.txn(&request).await?;
        let within = REPAIR_TIMEOUT + Duration::from_secs(bytes / READ_BYTES_PER_SECOND);
        let began = Instant::now();
        while began.elapsed() < within {
            tokio::time::sleep(POLL_EVERY).await;
            if standby.read(&key).await?.is_none() {
                return Ok(());
            }
        }
        let cancellation = Txn::new().and_then([TxnOp::delete(key.as_ref(), None)]);
        cluster.txn(&cancellation).await?;
        Err(fatal![
            Cause::Failed,
            "the running instance did not repair the standby within {within:?}",
            hint = "see `etcd-syncer status`",
            hint = "an instance with --check-every=0s never repairs, so stop it and run this \
                    command again"
        ])
    }

    /// Takes the stream's lock like an instance of `run`, and holds it during the repair.
    async fn repair_with_lock(&self) -> Result<(), Fatal> {
        let stop = CancellationToken::new();
        let wanted = lock::LockRequest {
            stream: self.stream.clone(),
            replica: fastrand::u64(1..),
            url: "etcd-syncer check --repair".to_owned(),
            is_first: false,
            shortcut: EarlyTakeover::PeerPorts,
            ttl: LOCK_TTL,
        };
        let taking = Lock::acquire(open_standby(&self.standby).await?, &wanted, &stop, |_| {});
        let taken = tokio::time::timeout(2 * LOCK_TTL, taking).await.map_err(|_| {
            fatal![
                Cause::Failed,
                "an instance has started in the meantime",
                hint = "run this command again"
            ]
        })?;
        let Some(mut lock) = taken? else {
            return Err(fatal![Cause::Failed, "stopped"]);
        };
        let holder = lock.holder().clone();
        let repaired = tokio::select! {
            repaired = self.repair_as(holder, &stop) => repaired,
            lost = lock.keep_alive() => {
                Err(fatal![Cause::Failed, "lost the stream's lock: {lost}"])
            }
        };
        lock.release().await;
        repaired
    }

    async fn repair_as(&self, holder: Holder, stop: &CancellationToken) -> Result<(), Fatal> {
        let mut standby = open_standby(&self.standby).await?;
        let checkpoint = wait_for_stream::checkpoint(&mut standby, &self.stream).await?;
        let mut options = wait_for_stream::options(&self.standby, &self.stream, &checkpoint)?;
        let file = temporary_stray_file();
        options.stray_file = Some(file.clone());
        let status = ReplicaStatus::default();
        if options.scope.is_shared() {
            let known = read_recorded_state(&mut standby, &self.stream, LedgerParts::Leases);
            let landmarks = known.await?.landmarks.renamed(|key| options.scope.to_standby(key));
            let survey = Copies::of(&self.stream)
                .survey(standby.cluster(), options.scope.standby_ranges(), &landmarks)
                .await?;
            status.other_writers.deleted.send_modify(|keys| keys.extend(survey.vacated));
        }
        let strays = status.strays.subscribe();
        let primary = ClaimedPrimary { cluster: checkpoint.primary, rules: Rules::newest() };
        let stopped = || fatal![Cause::Failed, "stopped"];
        let found = Claimable::inspect(standby, options, primary, stop, |_| {})
            .await?
            .ok_or_else(stopped)?;
        if !found.checkpoint().is_consistent() {
            return Err(fatal![
                Cause::CannotResume,
                "the replication metadata (ledger) is corrupt, so the expected contents of the \
                 standby are unknown",
                hint =
                    "start etcd-syncer, which compares a snapshot of the primary with the standby"
            ]);
        }
        let mut replica = found.held_by(holder).take(status, stop).await?.ok_or_else(stopped)?;
        let primary = self.primary.members();
        replica
            .audit_and_repair(&primary)
            .await
            .map_err(|error| Fatal::new(error.cause(), error))?;
        let strays = strays.borrow().clone();
        if let Some(error) = strays.save_error {
            return Err(fatal![
                Cause::Failed,
                "stray writes cannot be saved, so they are not repaired: {error}",
                hint = "check TMPDIR"
            ]);
        }
        if strays.total > 0 {
            tracing::warn!(file = %file.display(), "saved the stray writes before repairing them");
        }
        Ok(())
    }
}
