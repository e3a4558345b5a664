//! Turns a standby into a `Replica`: checks that the stream may write to it, loads the ledger, and
//! fences earlier writers. Live sources and replays from files both start here.
//!
//! ```text
//! Claimable::search: check the standby, and load its state          read-only
//! Claimable::take:   write a checkpoint with a new writer id        writes
//! ```
//!
//! The directory contains the first-contact checks and their errors, the check for overlapping
//! streams, and the loading of the ledger.

mod contact;
mod error;
mod load;
mod overlap;
pub(super) mod read_checkpoint;
pub(super) mod read_ledger;

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::align::backlog::Backlog;
use super::align::padding::Padding;
use super::audit::Auditor;
use super::bulk_delete::BulkDelete;
use super::lookup::lease_ttl::TtlChecks;
use super::stray::{self, StrayRepair};
use super::writer::StreamWriter;
use super::{AuthReconciler, Replica, ReplicaOptions, ReplicaStatus, RevisionMode, pipeline};
use crate::etcd::backoff::Backoff;
use crate::etcd::ids::{ClusterId, MemberId, Revision};
use crate::exit::Fatal;
use crate::ledger;
use crate::ledger::checkpoint::{Checkpoint, Holder, Numbering};
use crate::pipeline::plan::auth::KnownPasswords;
use crate::pipeline::plan::{Nested, RevisionMap};
use crate::pipeline::reserved;
use crate::pipeline::resolve::Rules;
use crate::standby::{Guard, Leases, Standby};

pub use load::LedgerParts;
pub(super) use load::load_ledger;

pub(super) use contact::read_active_checkpoint;
pub use contact::{Contact, check_no_overlap, check_not_promoted, first_contact};
pub(super) use error::contact_error;
pub use error::{Claim, ContactError, unreadable_checkpoint_hint};

const FIRST_WAIT: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// A standby that this stream may write, with its loaded state. Nothing has been written yet.
#[derive(Debug)]
pub struct Claimable<S> {
    standby: S,
    options: ReplicaOptions,
    contact: Contact,
    checkpoint: Checkpoint,
    held: ledger::Loaded,
}

impl<S: Standby> Claimable<S> {
    /// Checks that the stream may write to the standby, and loads its state. Retries while the
    /// standby is unavailable, and passes the reason to `show`. `None` if cancelled.
    pub async fn inspect(
        mut standby: S,
        options: ReplicaOptions,
        (primary, rules): (ClusterId, Rules),
        stop: &CancellationToken,
        mut show: impl FnMut(&str),
    ) -> Result<Option<Self>, Fatal> {
        let claim = Claim {
            stream: &options.stream,
            primary,
            scope: &options.scope,
        };
        let contact = contact(&mut standby, &claim, stop, &mut show);
        let Some(mut contact) = Box::pin(contact).await? else {
            return Ok(None);
        };
        if let (Some(checkpoint), Guard::WrittenAt(at)) = (&mut contact.checkpoint, contact.guard) {
            checkpoint.note_committed_at(at);
        }
        show("loading the ledger from the standby");
        let held = contact.checkpoint.as_ref();
        let anew = held.filter(|held| held.resync && options.obeys_resync);
        let loaded = match anew {
            Some(held) => Some(load::without_ledger(&options.stream, held, rules)),
            None => Box::pin(load::load(&mut standby, &claim, &contact, rules, stop)).await?,
        };
        let keeps_revisions = options.revisions == RevisionMode::Same && !options.scope.is_shared();
        Ok(loaded.map(|(checkpoint, held)| Self {
            standby,
            options,
            contact,
            checkpoint: Checkpoint {
                holder: None,
                numbering: if keeps_revisions {
                    checkpoint.numbering
                } else {
                    Numbering::Own
                },
                ..checkpoint
            },
            held,
        }))
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.contact.cluster
    }

    /// The checkpoint to resume from; at index 0 for a new stream.
    #[must_use]
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// True if the standby has no checkpoint of this stream yet.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.contact.guard == Guard::EmptyScope
    }

    /// Records the learner's member id in the primary.
    #[must_use]
    pub fn of_member(mut self, member: MemberId) -> Self {
        let before = self.checkpoint.member.stored_id();
        // A seeded database has no member id yet.
        if before != member && before != MemberId(0) && !self.is_first() {
            tracing::info!(%before, now = %member, "we were added to the primary again");
        }
        self.checkpoint.member = member.into();
        self
    }

    /// Records this instance as the holder of the lock.
    #[must_use]
    pub fn held_by(mut self, holder: Holder) -> Self {
        self.checkpoint.holder = Some(holder);
        self
    }
}

impl<S: Standby + Leases> Claimable<S> {
    /// Writes a checkpoint with a new writer id, which fences all other writers of the stream. Then
    /// completes an interrupted bulk delete, if any, and advances the checkpoint past it. `None` if
    /// cancelled.
    pub async fn take(
        self,
        shown: ReplicaStatus,
        stop: &CancellationToken,
    ) -> Result<Option<Replica<S>>, Fatal> {
        let Self {
            mut standby,
            options,
            contact,
            mut checkpoint,
            held,
        } = self;
        let reading = Box::pin(stray::initial_watermark(&mut standby, &options));
        let Some(verified) = stop.run_until_cancelled(reading).await.transpose()? else {
            return Ok(None);
        };
        (checkpoint.writer, checkpoint.batch) = (fastrand::u64(1..), 0);
        let key = reserved::checkpoint_key(&options.stream);
        let mut writer = StreamWriter::new(standby, key, contact.guard, shown.write_error.clone());
        // If this write succeeds, the loaded state is still current, because the ledger only
        // changes together with the checkpoint. An aligned standby skips the write, which would
        // cost a revision, and relies on the lock until the first batch. Another process may have
        // written its last batch after `contact.revision` was read.
        let mut at = contact.revision.max(writer.written_at().unwrap_or(0));
        let is_first = contact.guard == Guard::EmptyScope;
        let record = first_record(&contact, &checkpoint);
        if is_first || !checkpoint.is_aligned() || checkpoint.holder.is_none() {
            let watermark = verified.map(|it| Nested::Op(it.to_write(&options.stream)));
            let writing = writer.write(watermark.into_iter().collect(), record.encode());
            let Some(written) = stop.run_until_cancelled(writing).await else {
                return Ok(None);
            };
            at = written?.revision;
        }
        let (ops_max, found) = (contact.txn_ops_max, (at, checkpoint, held));
        let finishing = finish(&mut writer, &options, ops_max, (record, found), stop);
        let Some((at, checkpoint, held)) = Box::pin(finishing).await? else {
            return Ok(None);
        };
        let ledger::Loaded { state, ledger } = held;
        let given = KnownPasswords::restored(state.auth(), ledger.unreplicated_passwords());
        let (view, trouble) = (shown.auth.clone(), shown.write_error.clone());
        let auth = AuthReconciler::new(&options.user, options.access, given, view, trouble);
        let tending = StrayRepair::new(writer.standby().client(), &options, verified, &shown);
        let mut replica = Replica {
            stray_repair: Box::new(tending),
            writer,
            revision_map: RevisionMap::new(checkpoint.revision, at),
            compacted: Revision(checkpoint.compact_revision.0),
            checkpoint,
            standby_revision: at,
            foreign_revisions: 0,
            misaligned_leased_keys: 0,
            backlog: Backlog::default(),
            padding: Padding::default(),
            ledger,
            auditor: Auditor::new(&options),
            ttl_checks: TtlChecks::default(),
            legacy_leases: Vec::new(),
            pipeline: pipeline(&options, contact.txn_ops_max, state),
            auth,
            options,
            txn_ops_max: contact.txn_ops_max,
            status: shown,
        };
        let detaching = Box::pin(replica.detach_keys());
        let detached = stop.run_until_cancelled(detaching).await.transpose();
        let detached = detached.map_err(|error| Fatal::new(error.exit(), error))?;
        Ok(detached.map(|()| replica))
    }
}

/// The first checkpoint to write. If a resync is only requested, the stored checkpoint continues to
/// describe the standby's contents until the snapshot arrives.
fn first_record(contact: &Contact, checkpoint: &Checkpoint) -> Checkpoint {
    match &contact.checkpoint {
        Some(held) if held.resync && checkpoint.is_by_content() => Checkpoint {
            member: checkpoint.member,
            writer: checkpoint.writer,
            batch: checkpoint.batch,
            holder: checkpoint.holder.clone(),
            ..held.clone()
        },
        Some(_) | None => checkpoint.clone(),
    }
}

/// Completes the bulk delete in the stored checkpoint, if any, and returns the standby's revision
/// and state afterwards. `None` if cancelled.
async fn finish<S: Standby + Leases>(
    writer: &mut StreamWriter<S>,
    options: &ReplicaOptions,
    txn_ops_max: usize,
    (record, (at, checkpoint, held)): (Checkpoint, (i64, Checkpoint, ledger::Loaded)),
    stop: &CancellationToken,
) -> Result<Option<(i64, Checkpoint, ledger::Loaded)>, Fatal> {
    if record.deletion.is_none() {
        return Ok(Some((at, checkpoint, held)));
    }
    // A resync is only requested. Until the snapshot arrives, the standby can still be promoted.
    let waits_for_snapshot = checkpoint.is_by_content() && !record.is_by_content();
    let mut deleting = BulkDelete {
        writer,
        options,
        txn_ops_max,
        checkpoint: record,
    };
    let finishing = Box::pin(deleting.finish());
    let Some(finished) = stop.run_until_cancelled(finishing).await else {
        return Ok(None);
    };
    let at = finished?.revision;
    let (standby, stream) = (deleting.writer.standby(), &deleting.options.stream);
    if waits_for_snapshot {
        let rules = held.state.settings().rules;
        let (checkpoint, held) = load::without_ledger(stream, &deleting.checkpoint, rules);
        return Ok(Some((at, checkpoint, held)));
    }
    let read = load::load_again(standby, stream, held, deleting.checkpoint, stop).await?;
    Ok(read.map(|(checkpoint, held)| (at, checkpoint, held)))
}

/// Retries the first contact until the standby responds. `None` if cancelled.
async fn contact<S: Standby>(
    standby: &mut S,
    claim: &Claim<'_>,
    stop: &CancellationToken,
    show: &mut impl FnMut(&str),
) -> Result<Option<Contact>, Fatal> {
    let mut patience = StandbyRetry::default();
    show("asking the standby");
    loop {
        let asked = first_contact(standby, claim);
        let Some(answer) = stop.run_until_cancelled(asked).await else {
            return Ok(None);
        };
        let wait = match answer {
            Ok(contact) => return Ok(Some(contact)),
            Err(error) => patience.after(error, standby, &mut *show)?,
        };
        let wait = tokio::time::sleep(wait);
        if stop.run_until_cancelled(wait).await.is_none() {
            return Ok(None);
        }
    }
}

/// Backoff for an unavailable standby, which logs each new error only once.
#[derive(Debug)]
pub(super) struct StandbyRetry {
    backoff: Backoff,
    said: String,
}

impl Default for StandbyRetry {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
            said: String::new(),
        }
    }
}

impl StandbyRetry {
    /// The delay before the next attempt, or an error if retrying cannot help.
    pub(super) fn after<S: Standby>(
        &mut self,
        error: ContactError,
        standby: &mut S,
        mut show: impl FnMut(&str),
    ) -> Result<Duration, Fatal> {
        if let Some(exit) = error.exit() {
            return Err(Fatal::new(exit, error));
        }
        let what = format!("{error}; is it up at --standby-endpoints?");
        if self.is_new_message(&what) {
            tracing::warn!("{what}");
        }
        show(&what);
        standby.try_another_endpoint();
        Ok(self.backoff.next_wait())
    }

    /// True if `what` differs from the previous message.
    pub(super) fn is_new_message(&mut self, what: &str) -> bool {
        let is_news = self.said != what;
        what.clone_into(&mut self.said);
        is_news
    }
}
