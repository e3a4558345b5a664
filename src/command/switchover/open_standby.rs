//! Opens a fenced standby for writes: replaces etcd-syncer's user, raises the revision, grants the
//! leases and attaches their keys. `promote` and `switch` both end with these steps. Each step is
//! idempotent, so a repeated command resumes an interrupted one.

use super::client_impact::ClientImpact;
use super::refuse_stray_writes;
use super::step_timings::Steps;
use crate::client::log_if_slow;
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::{Promotion, PromotionStep};
use crate::replica::{Attached, Promoting};
use crate::standby::{Auth, Leases, Standby};
use crate::text::{Command, Escape as _, message};

#[derive(Debug)]
pub struct Opened {
    /// etcd-syncer's user in the promoted cluster, if auth is enabled.
    pub user: Option<String>,
    pub leases: Attached,
    pub clients: ClientImpact,
}

/// The primary that clients are leaving.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingPrimary {
    /// The highest revision that clients may have seen on the primary.
    pub seen_revision: i64,
    /// True if the primary is frozen with all its data, so that clients can return to it. In that
    /// case no key may be missing in the standby.
    pub can_resume: bool,
}

/// Opens a standby for the clients of `primary`. `primary_check` is awaited right before the
/// opening, and fails if the primary accepts writes. `user` is the stream's user, if it logs in
/// with a password.
///
/// # Errors
/// If the standby rejects a request, another command takes over the promotion, or keys are missing
/// that the primary still has.
pub async fn open<S: Standby + Auth + Leases>(
    promoting: &mut Promoting<S>,
    user: Option<&str>,
    primary: OutgoingPrimary,
    primary_check: impl Future<Output = Result<(), Fatal>>,
    steps: &mut Steps<'_>,
) -> Result<Opened, Fatal> {
    let was_replaced = !promoting.record().user.is_empty();
    let user = match user {
        Some(user) => promoting.change_user(user).await?,
        None => None,
    };
    if let Some(user) = user.as_ref().filter(|_| !was_replaced) {
        steps.detail("user-replaced", replaced(user));
    }
    let mut leases = Attached::default();
    let (seen, mut before_opening) = (primary.seen_revision, None);
    let checkpoint = &promoting.record().checkpoint;
    // `is_whole`: the standby has every revision that clients have seen.
    let (is_aligned, is_whole) = (checkpoint.is_aligned(), checkpoint.revision.0 == seen);
    if promoting.record().step != PromotionStep::Open {
        // The slow steps come before the grants, because a lease's TTL runs from its grant.
        if is_aligned {
            pad_and_rewrite_merged(promoting, seen, steps).await?;
        }
        if !(is_aligned && is_whole) {
            raise_revision(promoting, seen, steps).await?;
        }
        let count = log_if_slow("granting leases", promoting.grant_leases()).await?;
        let count = pluralize(count, "lease");
        steps.detail("leases-granted", format!("granted {count}"));
        leases = log_if_slow("attaching keys to their leases", promoting.attach_keys()).await?;
        let Attached { keys, missing, .. } = leases;
        let keys = pluralize(keys, "key");
        let what = format!("attached {keys} to leases, {missing} missing");
        steps.detail("keys-attached", what);
        if missing > 0 && primary.can_resume {
            return Err(expired_keys_error(missing));
        }
        // Compact only now: etcd compacts in the background, which would slow down attaching.
        if let Some(revision) = log_if_slow("compacting", promoting.compact_merged()).await? {
            let what = format!("compacted at revision {revision}, past the merged revisions");
            steps.detail("merged-revisions-compacted", what);
        }
        let gone = log_if_slow("renewing leases", promoting.renew_leases()).await?;
        match gone {
            0 => steps.detail("leases-renewed", "renewed the leases"),
            _ => steps.warning(
                "leases-expired-before-renewal",
                format!("renewed the leases, but {gone} had already expired"),
            ),
        }
        log_if_slow("checking that the primary accepts no writes", primary_check).await?;
        before_opening = promoting.stray_reading().await?;
        promoting.open().await?;
    }
    steps.progress("standby-opened", "opened the standby for writes");
    if let Some(until) = before_opening
        && let Some((id, late)) = refuse_stray_writes::late_step(promoting, &until).await
    {
        steps.warning(id, late);
    }
    let clients = client_impact(promoting.record(), is_whole);
    Ok(Opened {
        user,
        leases,
        clients,
    })
}

/// Raises the standby's revision beyond `seen` and compacts there, which cancels clients' watches.
async fn raise_revision<S: Standby>(
    promoting: &mut Promoting<S>,
    seen: i64,
    steps: &mut Steps<'_>,
) -> Result<(), Fatal> {
    let raising = promoting.raise_revision(seen);
    let raised = log_if_slow("raising the revision", raising).await?;
    match raised {
        Some(revision) => steps.detail(
            "revision-raised",
            format!("raised the revision to {revision} and compacted there"),
        ),
        None => steps.detail(
            "revision-not-raised",
            format!("did not raise the revision, which is too far below the primary's {seen}"),
        ),
    }
    Ok(())
}

fn replaced(user: &str) -> String {
    let user = user.in_quotes();
    format!("replaced etcd-syncer's user with {user}")
}

/// Pads an aligned standby to the primary's revision, and rewrites the keys that were last written
/// in merged revisions.
async fn pad_and_rewrite_merged<S: Standby>(
    promoting: &mut Promoting<S>,
    seen: i64,
    steps: &mut Steps<'_>,
) -> Result<(), Fatal> {
    let rewriting = promoting.rewrite_merged_keys(seen);
    let count = log_if_slow("padding the revision", rewriting).await?;
    let what = format!(
        "padded the revision and rewrote {} from merged revisions; leased keys with a different \
         create revision: {}",
        pluralize(count, "key"),
        promoting.record().strayed_keys
    );
    steps.detail("revision-padded", what);
    Ok(())
}

/// How the promotion affects clients. `is_whole` is true if the standby has every revision that
/// clients have seen.
fn client_impact(record: &Promotion, is_whole: bool) -> ClientImpact {
    let is_aligned = record.checkpoint.is_aligned();
    let is_merged = record.checkpoint.has_uncompacted_merges() || record.rewritten_keys > 0;
    match (record.raised_to, record.strayed_keys) {
        (0, strayed) if is_aligned && is_whole => ClientImpact::for_lossless(is_merged, strayed),
        (0, _) => ClientImpact::Below,
        (_, 0) if is_aligned => ClientImpact::Beyond,
        _ => ClientImpact::Ahead,
    }
}

/// The error for keys that expired in the standby while a promotion was interrupted. A frozen
/// primary deletes no keys when leases expire, so it still has them.
fn expired_keys_error(missing: usize) -> Fatal {
    let missing = pluralize(missing, "key");
    let message = message![
        "the leases of {missing} expired in the standby, but the frozen primary still has those \
         keys; hint: return to the primary with ",
        Command::syncer("switch --abort"),
        ", or continue without the keys with ",
        Command::syncer("promote --accept-loss")
    ];
    Fatal::new(Exit::Failed, message)
}
