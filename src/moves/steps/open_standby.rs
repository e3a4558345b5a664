//! Opens a fenced standby for writes: raises the revision, grants the leases and attaches their
//! keys. `promote` and `switch` both end with these steps. Each step is
//! idempotent, so a repeated command resumes an interrupted one.

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::shared::KeySample;
use etcd_syncer_replica::standby::{Auth, Leases, Standby};
use etcd_syncer_replica::{Attached, Promoting, SeenRevisions, WatermarkReading};

use super::{refuse_inexact_keys, refuse_stray_writes};
use crate::report::client_impact::ClientImpact;
use crate::report::step_timings::StepLog;

/// How many keys a warning about locks names.
pub(crate) const NAMED_KEYS: usize = 10;

#[derive(Debug)]
pub struct Opened {
    pub leases: Attached,
    pub clients: ClientImpact,
    /// False if keys may be missing that only the command that opened the standby could report.
    pub are_keys_checked: bool,
}

/// The primary that clients are leaving.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingPrimary {
    pub seen: SeenRevisions,
    /// True if the primary is frozen with all its data, so that clients can return to it. In that
    /// case no key may be missing in the standby.
    pub can_resume: bool,
    /// True if the move must fail unless the correction of the keys is complete.
    pub needs_exact_keys: bool,
}

/// An opened standby that is yet to be inspected.
#[derive(Debug)]
pub struct Opening {
    /// False if an earlier command opened the standby.
    is_own: bool,
    /// Stray writes up to this point happened before the opening.
    until: Option<WatermarkReading>,
}

/// Raises the revision above those that clients have seen, corrects the keys' revisions, orders the
/// locks, grants the leases and attaches their keys.
pub async fn attach<S: Standby + Leases>(
    promoting: &mut Promoting<S>,
    primary: OutgoingPrimary,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let seen = primary.seen;
    // The slow steps come before the grants, because a lease's TTL runs from its grant.
    let padding = format!("raising the revision to {}", seen.highest());
    let reached = log_if_slow(&padding, promoting.pad_to(seen)).await?;
    if reached < seen.highest() {
        steps.detail("revision-not-raised", below(seen, reached));
    }
    if reached >= seen.known {
        rewrite_keys(promoting, reached, primary.needs_exact_keys, steps).await?;
    }
    let count = log_if_slow("ordering locks", promoting.restore_lock_order()).await?;
    if count > 0 {
        let keys = pluralize(count, "key");
        let what = format!("created {keys} of locks and elections again, in the primary's order");
        steps.progress("lock-order-restored", what);
    }
    if !has_same_revisions(promoting.record(), seen) {
        cancel_watches(promoting, seen, reached, steps).await?;
    }
    let count = log_if_slow("granting leases", promoting.grant_leases()).await?;
    let count = pluralize(count, "lease");
    steps.detail("leases-granted", format!("granted {count}"));
    log_if_slow("attaching keys to their leases", promoting.attach_keys()).await?;
    let Attached { keys, missing, .. } = promoting.attached();
    let keys = pluralize(keys, "key");
    let what = format!("attached {keys} to leases, {missing} missing");
    steps.detail("keys-attached", what);
    // Compact only now: etcd compacts in the background, which would slow down attaching.
    if let Some(revision) = log_if_slow("compacting", promoting.compact_merged()).await? {
        let what = format!("compacted at revision {revision}, past the merged revisions");
        steps.detail("merged-revisions-compacted", what);
    }
    Ok(())
}

pub(crate) async fn grant_writes<S: Standby + Auth>(
    promoting: &mut Promoting<S>,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    if promoting.grant_writes().await? {
        steps.detail("writes-granted", "granted the roles their write permissions");
    }
    Ok(())
}

/// Renews the leases. Fails, with `choices` as the hints, if keys have expired that the primary
/// still has: a frozen primary deletes no keys.
pub async fn check_leases<S: Standby + Leases>(
    promoting: &mut Promoting<S>,
    primary: OutgoingPrimary,
    choices: &Message,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    promoting.renew_leases().await?;
    steps.detail("leases-renewed", "renewed the leases");
    let expired = promoting.expired_keys();
    if expired.is_empty() || !primary.can_resume {
        return Ok(());
    }
    let message = format!(
        "the leases of {} expired in the standby, but the frozen primary still has those keys",
        KeySample::naming(NAMED_KEYS, expired.iter())
    );
    let error = Fatal::new(Cause::Failed, message).with_id("leases-expired");
    Err(error.followed_by(choices.clone()))
}

/// Opens the standby for clients, unless it is already open.
pub async fn open<S: Standby>(
    promoting: &mut Promoting<S>,
    steps: &mut StepLog<'_>,
) -> Result<Opening, Fatal> {
    let is_own = !promoting.record().is_open();
    let mut until = None;
    if is_own {
        until = promoting.stray_reading().await?;
        promoting.open().await?;
    }
    steps.progress("standby-opened", "opened the standby for writes");
    Ok(Opening { is_own, until })
}

impl Opening {
    /// Reports what happened to the keys while the opening was on its way.
    pub async fn inspect<S: Standby + Leases>(
        self,
        promoting: &mut Promoting<S>,
        primary: OutgoingPrimary,
        steps: &mut StepLog<'_>,
    ) -> Result<Opened, Fatal> {
        let mut leases = Attached::default();
        if self.is_own {
            promoting.renew_leases().await?;
            leases = promoting.attached();
        }
        if leases.missing > 0 {
            let keys = KeySample::naming(NAMED_KEYS, promoting.expired_keys().iter());
            let what = format!("LOCKS CAN HAVE TWO HOLDERS: the leases of {keys} have expired");
            steps.warning("leases-expired", what);
        }
        if let Some(until) = self.until
            && let Some(late) = refuse_stray_writes::late_step(promoting, &until).await
        {
            steps.record(late);
        }
        let record = promoting.record();
        let may_lose_keys =
            promoting.state().leases().len() > 0 || record.checkpoint.scope.mode.is_shared();
        Ok(Opened {
            leases,
            clients: client_impact(record, primary.seen)
                .unless_compacted(promoting.keeps_history()),
            are_keys_checked: self.is_own || !may_lose_keys,
        })
    }
}

/// Describes a cluster that was raised only to `reached`.
pub(crate) fn below(seen: SeenRevisions, reached: i64) -> String {
    format!("the revision stays at {reached}, but clients may have seen {}", seen.highest())
}

async fn cancel_watches<S: Standby>(
    promoting: &mut Promoting<S>,
    seen: SeenRevisions,
    reached: i64,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let revision = log_if_slow("compacting", promoting.cancel_watches(seen, reached)).await?;
    let compacted = if promoting.keeps_history() { "" } else { " and compacted there" };
    steps.detail("revision-raised", format!("raised the revision to {revision}{compacted}"));
    Ok(())
}

async fn rewrite_keys<S: Standby>(
    promoting: &mut Promoting<S>,
    seen: i64,
    needs_exact_keys: bool,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let doing = "correcting the keys' revisions";
    let correction = log_if_slow(doing, promoting.plan_correction(seen)).await?;
    if needs_exact_keys {
        refuse_inexact_keys::require_none(promoting.key_differences())?;
    }
    let count = log_if_slow(doing, promoting.rewrite_keys(correction)).await?;
    let what = format!(
        "padded the revision, and corrected keys with {}; leased keys with a different create \
         revision: {}",
        pluralize(count, "put"),
        promoting.record().strayed_keys
    );
    steps.detail("revision-padded", what);
    Ok(())
}

/// True if the standby is aligned, and has every revision that clients have seen.
fn has_same_revisions(record: &Promotion, seen: SeenRevisions) -> bool {
    record.checkpoint.is_aligned() && record.checkpoint.revision.0 == seen.highest()
}

fn client_impact(record: &Promotion, seen: SeenRevisions) -> ClientImpact {
    let is_merged = record.checkpoint.has_uncompacted_merges();
    match (record.raised_to, record.strayed_keys) {
        (0, strayed) if has_same_revisions(record, seen) => {
            ClientImpact::for_lossless(is_merged, record.rewritten_keys, strayed)
        }
        (0, _) => ClientImpact::Below,
        (_, 0) if record.checkpoint.is_aligned() => ClientImpact::Beyond,
        _ => ClientImpact::Ahead,
    }
}
