//! Turns a standby into a `Replica`: checks that the stream may write to it, loads the ledger, and
//! fences earlier writers. Live sources and replays from files both start here.
//!
//! ```text
//! Claimable::inspect: check the standby, and load its state         read-only
//! Claimable::take:    write a checkpoint with a new writer id       writes
//! ```
//!
//! An unused cluster is claimed with a lease instead, and gets its first checkpoint with the
//! primary's first revision.

use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, MemberId};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::ledger;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Holder, Numbering};
use etcd_syncer_model::pipeline::plan::auth::KnownPasswords;
use etcd_syncer_model::pipeline::plan::{Nested, Write};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{PrimaryState, Rules};
use tokio_util::sync::CancellationToken;

use super::align::aligner::Aligner;
use super::align::merge_policy::MergePolicy;
use super::align::padding::Padding;
use super::audit::Auditor;
use super::follow::compactor::Compactor;
use super::inspect::load_ledger::StreamState;
use super::inspect::{Claim, Contact, StandbyRetry, first_contact, load_ledger};
use super::query_primary::ttl_checks::TtlChecks;
use super::start_records::{Start, read_tenancy};
use super::stray::{self, StrayRepair};
use super::writer::bulk_delete::BulkDelete;
use super::writer::exactly_once_writer::{LeaseCall, StreamWriter};
use super::{
    AuthReconciler, LedgerCache, Replica, ReplicaControl, ReplicaOptions, ReplicaStatus,
    RevisionMode, Tenancy, pipeline,
};
use crate::standby::{Guard, Leases, Standby, claim_lease_id};

/// Ten years, in seconds: a claim lasts until the first checkpoint replaces it.
const CLAIM_TTL: i64 = 10 * 365 * 86_400;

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
        let inspection = Box::pin(async move {
            let rules = primary.rules;
            let stream = &options.stream;
            let claim = Claim { stream, primary: primary.cluster, scope: &options.scope };
            let earlier = cache.take().await;
            let mut contact = contact(&mut standby, &claim, &mut show).await?;
            if let (Some(checkpoint), Guard::WrittenAt(standby_revision)) =
                (&mut contact.checkpoint, contact.guard)
            {
                checkpoint.note_committed_at(standby_revision);
            }
            show("loading the ledger from the standby".into());
            let StreamState { mut checkpoint, stored } = match &contact.checkpoint {
                None => load_ledger::new_stream(&claim, &contact, rules),
                Some(stored) if stored.resync && options.obeys_resync => {
                    load_ledger::without_ledger(stream, stored, rules)
                }
                Some(stored) => {
                    load_ledger::load(&mut standby, stream, stored, rules, earlier).await?
                }
            };
            checkpoint.holder = None;
            if options.revisions != RevisionMode::Same || options.scope.is_shared() {
                checkpoint.numbering = Numbering::Own;
            }
            Ok(Self {
                standby,
                options,
                contact,
                checkpoint,
                stored,
                control: ReplicaControl::default(),
                may_defer_fence: false,
            })
        });
        stop.run_until_cancelled(inspection).await.transpose()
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

    /// True if no instance has written the stream yet. A seed, `attach` or `rejoin` may have.
    pub fn is_unstarted(&self) -> bool {
        self.contact
            .checkpoint
            .as_ref()
            .is_none_or(|stored| stored.holder.is_none() && stored.batch == 0 && !stored.resync)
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

impl<S: Standby + Leases> Claimable<S> {
    /// True if the standby is known to have this stream's checkpoint, or the lease of its claim.
    pub async fn is_claimed(&mut self) -> bool {
        let lease = claim_lease_id(&self.options.stream, self.checkpoint.primary);
        !self.is_first() || self.standby.is_granted(lease).await == Ok(true)
    }

    /// Writes a checkpoint with a new writer id, which fences all other writers of the stream. Then
    /// completes an interrupted bulk delete, if any, and advances the checkpoint past it. `None` if
    /// cancelled.
    pub fn take(
        self,
        status: ReplicaStatus,
        stop: &CancellationToken,
    ) -> impl Future<Output = Result<Option<Replica<S>>, Fatal>> {
        // The future contains a whole replica, which would enlarge the future of every caller.
        let taking = Box::pin(self.fence_other_writers(status));
        async move { stop.run_until_cancelled(taking).await.transpose() }
    }

    async fn fence_other_writers(self, status: ReplicaStatus) -> Result<Replica<S>, Fatal> {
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
        let setup = Box::pin(read_tenancy(&mut standby, &mut options, start, &status)).await?;
        let verified = stray::initial_watermark(&mut standby, &options).await?;
        let records = setup.records;
        checkpoint.writer = fastrand::u64(1..);
        checkpoint.batch = 0;
        let key = reserved::checkpoint_key(&options.stream);
        let claim_lease =
            claim_lease(&contact, &checkpoint, &options).filter(|_| records.is_empty());
        let guard = if claim_lease.is_some() { Guard::NoKey } else { contact.guard };
        let mut writer = StreamWriter::new(standby, key, guard, status.write_error.clone());
        // If this write succeeds, the loaded state is still current, because the ledger only
        // changes together with the checkpoint. An aligned standby skips the write, which would
        // cost a revision, and relies on the lock until the first batch. Another process may have
        // written its last batch after `contact.revision` was read.
        let seen = contact.revision.max(writer.written_at().unwrap_or(0));
        let record = first_record(&contact, &checkpoint);
        let defers_fence =
            may_defer_fence && !is_first && records.is_empty() && checkpoint.is_aligned();
        let mut standby_revision = if let Some(lease) = claim_lease {
            writer.call_lease(lease, LeaseCall::Grant(CLAIM_TTL)).await?;
            seen
        } else if defers_fence {
            writer.remember_record().await?;
            seen
        } else {
            let writes = first_writes(&options, &status, verified, records);
            writer.write(writes, record.encode()).await?.revision
        };
        let txn_ops_max = contact.txn_ops_max;
        let mut state = StreamState { checkpoint, stored };
        if record.deletion.is_some() {
            state = finish_bulk_delete(&mut writer, &options, txn_ops_max, record, state).await?;
            standby_revision = writer.written_at().unwrap_or_default();
        }
        let StreamState { checkpoint, stored } = state;
        let client = writer.standby().client();
        let strays = status.strays.clone();
        let auth = auth_reconciler(&options, &stored, &status, setup.tenancy, setup.has_own_users);
        let mut replica = Replica {
            stray_repair: Box::new(StrayRepair::new(client, &options, verified, strays)),
            writer,
            aligner: Aligner::new(standby_revision),
            merge_policy: MergePolicy::default(),
            padding: Padding::default(),
            backlog: None,
            compactor: Compactor::new(options.compaction, &checkpoint, standby_revision),
            checkpoint,
            claim_lease,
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
        replica.count_keys_in_scope();
        replica.detach_keys().await.map_err(|error| Fatal::new(error.cause(), error))?;
        Ok(replica)
    }
}

/// The lease that claims an unused cluster whose revision 2 is worth keeping free. Other streams
/// must see the scope of a partial one in its checkpoint.
fn claim_lease(
    contact: &Contact,
    checkpoint: &Checkpoint,
    options: &ReplicaOptions,
) -> Option<LeaseId> {
    let is_unused = contact.guard == Guard::EmptyScope && contact.revision == 1;
    (is_unused && checkpoint.is_aligned() && options.scope.is_whole())
        .then(|| claim_lease_id(&options.stream, checkpoint.primary))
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

fn auth_reconciler(
    options: &ReplicaOptions,
    stored: &ledger::Loaded,
    status: &ReplicaStatus,
    mut tenancy: Option<Box<Tenancy>>,
    has_own_users: bool,
) -> AuthReconciler {
    let auth = stored.state.auth();
    if let Some(tenancy) = &mut tenancy {
        tenancy.inherit(auth);
    }
    let passwords = KnownPasswords::restored(auth, stored.ledger.unreplicated_passwords());
    let view = status.auth.clone();
    let write_error = status.write_error.clone();
    AuthReconciler::new(&options.user, options.access, passwords, view, write_error).for_stream(
        options,
        tenancy,
        has_own_users,
    )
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

/// Completes the bulk delete in the stored checkpoint `record`, and returns the state afterwards.
async fn finish_bulk_delete<S: Standby + Leases>(
    writer: &mut StreamWriter<S>,
    options: &ReplicaOptions,
    txn_ops_max: usize,
    record: Checkpoint,
    StreamState { checkpoint, stored }: StreamState,
) -> Result<StreamState, Fatal> {
    // A resync is only requested. Until the snapshot arrives, the standby can still be promoted.
    let waits_for_snapshot = checkpoint.is_by_content() && !record.is_by_content();
    let mut bulk_delete = BulkDelete { writer, options, txn_ops_max, checkpoint: record };
    bulk_delete.finish().await?;
    let finished = bulk_delete.checkpoint;
    if waits_for_snapshot {
        let rules = stored.state.settings().rules;
        return Ok(load_ledger::without_ledger(&options.stream, &finished, rules));
    }
    load_ledger::load_again(writer.standby(), &options.stream, stored, finished).await
}

/// Retries the first contact until the standby responds.
async fn contact<S: Standby>(
    standby: &mut S,
    claim: &Claim<'_>,
    show: &mut impl FnMut(Message),
) -> Result<Contact, Fatal> {
    let mut retry = StandbyRetry::default();
    show("contacting the standby".into());
    loop {
        let wait = match first_contact(standby, claim).await {
            Ok(contact) => return Ok(contact),
            Err(error) => retry.after(error, standby, &mut *show)?,
        };
        tokio::time::sleep(wait).await;
    }
}
