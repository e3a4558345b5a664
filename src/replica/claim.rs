//! Turns a standby into a `Replica`: checks that the stream may write to it, loads the ledger, and
//! fences earlier writers. Live sources and replays from files both start here.
//!
//! ```text
//! Claimable::inspect: check the standby, and load its state         read-only
//! Claimable::take:    write a checkpoint with a new writer id       writes
//! ```

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::ledger;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Holder, Numbering};
use etcd_syncer_model::pipeline::plan::auth::{KnownPasswords, ROOT};
use etcd_syncer_model::pipeline::plan::{Nested, Write};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{PrimaryState, Rules};
use tokio_util::sync::CancellationToken;

use super::align::aligner::Aligner;
use super::align::keys_behind::KeysBehind;
use super::audit::Auditor;
use super::follow::compactor::Compactor;
use super::inspect::load_ledger::StreamState;
use super::inspect::{Claim, Contact, StandbyRetry, first_contact, load_ledger};
use super::query_primary::ttl_checks::TtlChecks;
use super::start_records::{Start, read_tenancy};
use super::stray::{self, StrayRepair};
use super::writer::bulk_delete::BulkDelete;
use super::writer::exactly_once_writer::StreamWriter;
use super::{
    AuthReconciler, LedgerCache, Replica, ReplicaControl, ReplicaOptions, ReplicaStatus,
    RevisionMode, Tenancy, pipeline,
};
use crate::standby::{Guard, Leases, Standby};

/// The primary for which a standby is claimed.
#[derive(Clone, Copy, Debug)]
pub struct ClaimedPrimary {
    pub cluster: ClusterId,
    /// The apply rules to start with, unless the checkpoint records the primary's version.
    pub rules: Rules,
}

/// A standby that this stream may write, with its loaded state. Nothing has been written yet.
#[derive(Debug)]
pub struct Claimable<S> {
    standby: S,
    options: ReplicaOptions,
    contact: Contact,
    checkpoint: Checkpoint,
    stored: ledger::Loaded,
    control: ReplicaControl,
    /// True if only the first batch needs to fence other writers.
    may_defer_fence: bool,
}

impl<S: Standby> Claimable<S> {
    /// Checks that the stream may write to the standby, and loads its state. Retries while the
    /// standby is unavailable, and passes the reason to `show`. `None` if cancelled.
    pub async fn inspect(
        standby: S,
        options: ReplicaOptions,
        primary: ClaimedPrimary,
        stop: &CancellationToken,
        show: impl FnMut(Message),
    ) -> Result<Option<Self>, Fatal> {
        let empty = LedgerCache::default();
        Self::inspect_cached(standby, options, primary, &empty, stop, show).await
    }

    /// Like [`Self::inspect`], but takes the ledger from `cache`, and reads only newer records.
    pub async fn inspect_cached(
        mut standby: S,
        options: ReplicaOptions,
        primary: ClaimedPrimary,
        cache: &LedgerCache,
        stop: &CancellationToken,
        mut show: impl FnMut(Message),
    ) -> Result<Option<Self>, Fatal> {
        let rules = primary.rules;
        let claim =
            Claim { stream: &options.stream, primary: primary.cluster, scope: &options.scope };
        let earlier = cache.take().await;
        let contact = contact(&mut standby, &claim, stop, &mut show);
        let Some(mut contact) = contact.await? else {
            return Ok(None);
        };
        if let (Some(checkpoint), Guard::WrittenAt(standby_revision)) =
            (&mut contact.checkpoint, contact.guard)
        {
            checkpoint.note_committed_at(standby_revision);
        }
        show("loading the ledger from the standby".into());
        let stored = contact.checkpoint.as_ref();
        let resyncing = stored.filter(|stored| stored.resync && options.obeys_resync);
        let loaded = match resyncing {
            Some(stored) => Some(load_ledger::without_ledger(&options.stream, stored, rules)),
            None => load_ledger::load(&mut standby, &claim, &contact, rules, earlier, stop).await?,
        };
        let keeps_revisions = options.revisions == RevisionMode::Same && !options.scope.is_shared();
        Ok(loaded.map(|StreamState { checkpoint, stored }| Self {
            standby,
            options,
            contact,
            checkpoint: Checkpoint {
                holder: None,
                numbering: if keeps_revisions { checkpoint.numbering } else { Numbering::Own },
                ..checkpoint
            },
            stored,
            control: ReplicaControl::default(),
            may_defer_fence: false,
        }))
    }

    pub fn cluster(&self) -> ClusterId {
        self.contact.cluster
    }

    /// The checkpoint to resume from; at index 0 for a new stream.
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// The primary state at the checkpoint; empty if the ledger is not valid.
    pub fn state(&self) -> &PrimaryState {
        &self.stored.state
    }

    /// True if the standby has no checkpoint of this stream yet.
    pub fn is_first(&self) -> bool {
        self.contact.guard == Guard::EmptyScope
    }

    /// Records the learner's member id in the primary.
    #[must_use]
    pub fn of_member(mut self, member: MemberId) -> Self {
        let before = self.checkpoint.member.stored_id();
        // A seeded database has no member id yet.
        if before != member && before != MemberId(0) && !self.is_first() {
            tracing::info!(
                %before,
                now = %member,
                "the learner was added to the primary again, with a new member id"
            );
        }
        self.checkpoint.member = member.into();
        self
    }

    #[must_use]
    pub fn controlled_by(self, control: ReplicaControl) -> Self {
        Self { control, ..self }
    }

    /// Records this instance as the holder of the lock.
    #[must_use]
    pub fn held_by(mut self, holder: Holder) -> Self {
        self.checkpoint.holder = Some(holder);
        self.deferring_fence()
    }

    /// Saves an aligned standby the revision of a separate fence.
    #[must_use]
    pub fn deferring_fence(self) -> Self {
        Self { may_defer_fence: true, ..self }
    }
}

fn stream_writer<S: Standby>(
    standby: S,
    options: &ReplicaOptions,
    guard: Guard,
    status: &ReplicaStatus,
) -> StreamWriter<S> {
    let key = reserved::checkpoint_key(&options.stream);
    StreamWriter::new(standby, key, guard, status.write_error.clone())
}

impl<S: Standby + Leases> Claimable<S> {
    /// Writes a checkpoint with a new writer id, which fences all other writers of the stream. Then
    /// completes an interrupted bulk delete, if any, and advances the checkpoint past it. `None` if
    /// cancelled.
    pub fn take(
        self,
        status: ReplicaStatus,
        stop: &CancellationToken,
    ) -> impl Future<Output = Result<Option<Replica<S>>, Fatal>> {
        // The future contains a whole replica, which would enlarge the future of every caller.
        Box::pin(self.fence_other_writers(status, stop))
    }

    async fn fence_other_writers(
        self,
        status: ReplicaStatus,
        stop: &CancellationToken,
    ) -> Result<Option<Replica<S>>, Fatal> {
        let Self {
            mut standby,
            mut options,
            contact,
            mut checkpoint,
            stored,
            control,
            may_defer_fence,
        } = self;
        let is_first = contact.guard == Guard::EmptyScope;
        let start = Start::of(&options, is_first, &checkpoint, &stored.state);
        let read = Box::pin(async {
            let setup = read_tenancy(&mut standby, &mut options, start, &status).await?;
            let verified = stray::initial_watermark(&mut standby, &options).await?;
            Ok::<_, Fatal>((setup, verified))
        });
        let Some((setup, verified)) = stop.run_until_cancelled(read).await.transpose()? else {
            return Ok(None);
        };
        let records = setup.records;
        checkpoint.writer = fastrand::u64(1..);
        checkpoint.batch = 0;
        let mut writer = stream_writer(standby, &options, contact.guard, &status);
        // If this write succeeds, the loaded state is still current, because the ledger only
        // changes together with the checkpoint. An aligned standby skips the write, which would
        // cost a revision, and relies on the lock until the first batch. Another process may have
        // written its last batch after `contact.revision` was read.
        let seen = contact.revision.max(writer.written_at().unwrap_or(0));
        let record = first_record(&contact, &checkpoint);
        let fence = Box::pin(async {
            if may_defer_fence && !is_first && records.is_empty() && checkpoint.is_aligned() {
                return writer.remember_record().await.map(|()| seen);
            }
            let writes = first_writes(&options, &status, verified, records);
            Ok(writer.write(writes, record.encode()).await?.revision)
        });
        let Some(standby_revision) = stop.run_until_cancelled(fence).await.transpose()? else {
            return Ok(None);
        };
        let claimed = Claimed { standby_revision, state: StreamState { checkpoint, stored } };
        let txn_ops_max = contact.txn_ops_max;
        let Some(claimed) =
            finish_bulk_delete(&mut writer, &options, txn_ops_max, record, claimed, stop).await?
        else {
            return Ok(None);
        };
        let standby_revision = claimed.standby_revision;
        let StreamState { checkpoint, stored } = claimed.state;
        let client = writer.standby().client();
        let strays = status.strays.clone();
        let auth = auth_reconciler(&options, &stored, &status, setup.tenancy)
            .sparing_own_names(setup.has_own_users);
        let mut replica = Replica {
            stray_repair: Box::new(StrayRepair::new(client, &options, verified, strays)),
            writer,
            aligner: Aligner::new(standby_revision, options.exact_replay_max),
            keys_behind: KeysBehind::default(),
            backlog: None,
            compactor: Compactor::new(options.compaction, &checkpoint, standby_revision),
            checkpoint,
            is_halted: false,
            ledger: stored.ledger,
            auditor: Auditor::new(&options),
            ttl_checks: TtlChecks::default(),
            has_warned_of_former_record: false,
            pipeline: pipeline(&options, txn_ops_max, stored.state),
            auth,
            options,
            txn_ops_max,
            control,
            status,
        };
        Ok(prepare(&mut replica, stop).await?.map(|()| replica))
    }
}

/// The writes that accompany a writer's first checkpoint.
fn first_writes(
    options: &ReplicaOptions,
    status: &ReplicaStatus,
    verified: Option<super::Watermark>,
    records: Vec<Write>,
) -> Vec<Nested<Write>> {
    let stream = &options.stream;
    // A move reads from this key whether a shared stream follows it.
    let forget_site = || {
        let key = KeyRange::single(&reserved::site_key(stream));
        options.scope.is_shared().then_some(Write::Delete(key))
    };
    let writes = [
        verified.map(|watermark| watermark.to_write(stream)),
        super::site_write(stream, options.site.as_deref()).or_else(forget_site),
        status.addresses_write(stream),
    ];
    let writes = writes.into_iter().flatten().chain(records);
    writes.map(Nested::Op).collect()
}

/// Counts the keys, and detaches those that an older version has left on leases. `None` if
/// cancelled.
async fn prepare<S: Standby + Leases>(
    replica: &mut Replica<S>,
    stop: &CancellationToken,
) -> Result<Option<()>, Fatal> {
    replica.count_keys_in_scope();
    let detached = stop.run_until_cancelled(replica.detach_keys()).await.transpose();
    detached.map_err(|error| Fatal::new(error.cause(), error))
}

fn auth_reconciler(
    options: &ReplicaOptions,
    stored: &ledger::Loaded,
    status: &ReplicaStatus,
    tenancy: Option<Box<Tenancy>>,
) -> AuthReconciler {
    let auth = stored.state.auth();
    let mut tenancy = tenancy.map(|boxed| *boxed);
    if let Some(tenancy) = &mut tenancy {
        tenancy.inherit(auth);
    }
    let passwords = KnownPasswords::restored(auth, stored.ledger.unreplicated_passwords());
    let view = status.auth.clone();
    let write_error = status.write_error.clone();
    AuthReconciler::new(&options.user, options.access, passwords, view, write_error)
        .within(tenancy)
        .expecting_own_user(options.site.is_some() && options.user != ROOT)
}

/// The first checkpoint to write. If a resync is only requested, the stored checkpoint continues to
/// describe the standby's contents until the snapshot arrives.
fn first_record(contact: &Contact, checkpoint: &Checkpoint) -> Checkpoint {
    match &contact.checkpoint {
        Some(stored) if stored.resync && checkpoint.is_by_content() => Checkpoint {
            member: checkpoint.member,
            writer: checkpoint.writer,
            batch: checkpoint.batch,
            holder: checkpoint.holder.clone(),
            ..stored.clone()
        },
        Some(_) | None => checkpoint.clone(),
    }
}

/// The standby after this writer has claimed it.
struct Claimed {
    standby_revision: i64,
    state: StreamState,
}

/// Completes the bulk delete in the stored checkpoint, if any, and returns the standby's revision
/// and state afterwards. `None` if cancelled.
async fn finish_bulk_delete<S: Standby + Leases>(
    writer: &mut StreamWriter<S>,
    options: &ReplicaOptions,
    txn_ops_max: usize,
    record: Checkpoint,
    claimed: Claimed,
    stop: &CancellationToken,
) -> Result<Option<Claimed>, Fatal> {
    if record.deletion.is_none() {
        return Ok(Some(claimed));
    }
    let StreamState { checkpoint, stored } = claimed.state;
    // A resync is only requested. Until the snapshot arrives, the standby can still be promoted.
    let waits_for_snapshot = checkpoint.is_by_content() && !record.is_by_content();
    let mut bulk_delete = BulkDelete { writer, options, txn_ops_max, checkpoint: record };
    let Some(finished) = stop.run_until_cancelled(bulk_delete.finish()).await else {
        return Ok(None);
    };
    let standby_revision = finished?.revision;
    let standby = bulk_delete.writer.standby();
    let stream = &bulk_delete.options.stream;
    if waits_for_snapshot {
        let rules = stored.state.settings().rules;
        let state = load_ledger::without_ledger(stream, &bulk_delete.checkpoint, rules);
        return Ok(Some(Claimed { standby_revision, state }));
    }
    let read =
        load_ledger::load_again(standby, stream, stored, bulk_delete.checkpoint, stop).await?;
    Ok(read.map(|state| Claimed { standby_revision, state }))
}

/// Retries the first contact until the standby responds. `None` if cancelled.
async fn contact<S: Standby>(
    standby: &mut S,
    claim: &Claim<'_>,
    stop: &CancellationToken,
    show: &mut impl FnMut(Message),
) -> Result<Option<Contact>, Fatal> {
    let mut retry = StandbyRetry::default();
    show("contacting the standby".into());
    loop {
        let request = first_contact(standby, claim);
        let Some(response) = stop.run_until_cancelled(request).await else {
            return Ok(None);
        };
        let wait = match response {
            Ok(contact) => return Ok(Some(contact)),
            Err(error) => retry.after(error, standby, &mut *show)?,
        };
        let wait = tokio::time::sleep(wait);
        if stop.run_until_cancelled(wait).await.is_none() {
            return Ok(None);
        }
    }
}
