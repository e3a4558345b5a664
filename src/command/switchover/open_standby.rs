//! Opens a fenced standby for clients: replaces etcd-syncer's user, raises the revision, grants the
//! leases and attaches their keys. `promote` and `switch` both end with these steps. Each step is
//! idempotent, so a repeated command resumes an interrupted one.

use super::client_impact::Advice;
use super::steps::Steps;
use super::stray_writes;
use crate::client::aloud;
use crate::etcd::plural::counted;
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
    pub clients: Advice,
}

/// The primary that clients are leaving.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingPrimary {
    /// The highest revision that clients may have seen on the primary.
    pub seen: i64,
    /// True if the primary is frozen with all its data, so that clients can return to it. In that
    /// case no key may be missing in the standby.
    pub can_go_on: bool,
}

/// Opens a standby for the clients of `primary`. `resting` is awaited right before the opening, and
/// fails if the primary accepts writes. `user` is the stream's user, if it logs in with a password.
///
/// # Errors
/// If the standby rejects a request, another command takes over the promotion, or keys are missing
/// that the primary still has.
pub async fn open<S: Standby + Auth + Leases>(
    promoting: &mut Promoting<S>,
    user: Option<&str>,
    primary: OutgoingPrimary,
    resting: impl Future<Output = Result<(), Fatal>>,
    steps: &mut Steps<'_>,
) -> Result<Opened, Fatal> {
    let was_replaced = !promoting.record().user.is_empty();
    let user = match user {
        Some(user) => promoting.change_user(user).await?,
        None => None,
    };
    if let Some(user) = user.as_ref().filter(|_| !was_replaced) {
        steps.done(replaced(user));
    }
    let mut leases = Attached::default();
    let (seen, mut before_opening) = (primary.seen, None);
    let checkpoint = &promoting.record().checkpoint;
    // `is_whole`: the standby has every revision that clients have seen.
    let (is_aligned, is_whole) = (checkpoint.is_aligned(), checkpoint.revision.0 == seen);
    if promoting.record().step != PromotionStep::Open {
        // The slow steps come before the grants, because a lease's TTL runs from its grant.
        if is_aligned {
            make_up_for_merged(promoting, seen, steps).await?;
        }
        if !(is_aligned && is_whole) {
            let raising = promoting.raise_revision(seen);
            let raised = aloud("raising the revision", raising).await?;
            steps.done(match raised {
                Some(revision) => format!("raised the revision to {revision} and compacted there"),
                None => format!("left the revision as it is, far below the primary's {seen}"),
            });
        }
        let count = aloud("granting leases", promoting.grant_leases()).await?;
        steps.done(format!("granted {}", counted(count, "lease")));
        leases = aloud("attaching keys to their leases", promoting.attach_keys()).await?;
        let Attached { keys, missing, .. } = leases;
        steps.done(format!(
            "attached {} to leases, {missing} missing",
            counted(keys, "key")
        ));
        if missing > 0 && primary.can_go_on {
            return Err(ran_out(missing));
        }
        // Compact only now: etcd compacts in the background, which would slow down attaching.
        if let Some(revision) = aloud("compacting", promoting.compact_merged()).await? {
            steps.done(format!(
                "compacted at revision {revision}, past the merged ones"
            ));
        }
        let gone = aloud("renewing leases", promoting.renew_leases()).await?;
        steps.done(format!("renewed leases, {gone} ran out"));
        aloud("asking whether the primary rests", resting).await?;
        before_opening = promoting.stray_reading().await?;
        promoting.open().await?;
    }
    steps.done("open for clients".to_owned());
    if let Some(until) = before_opening
        && let Some(late) = stray_writes::late_step(promoting, &until).await
    {
        steps.done(late);
    }
    let clients = advice(promoting.record(), is_whole);
    Ok(Opened {
        user,
        leases,
        clients,
    })
}

fn replaced(user: &str) -> String {
    let user = user.in_quotes();
    format!("removed the stream's user; ours is {user} now")
}

/// Pads an aligned standby to the primary's revision, and rewrites the keys that were last written
/// in merged revisions.
async fn make_up_for_merged<S: Standby>(
    promoting: &mut Promoting<S>,
    seen: i64,
    steps: &mut Steps<'_>,
) -> Result<(), Fatal> {
    let touching = promoting.touch_merged(seen);
    let count = aloud("padding the revision", touching).await?;
    steps.done(format!(
        "padded the revision, and wrote {} of merged revisions again; keys with a lease and \
         another create revision: {}",
        counted(count, "key"),
        promoting.record().strayed_keys
    ));
    Ok(())
}

/// How the promotion affects clients. `is_whole` is true if the standby has every revision that
/// clients have seen.
fn advice(record: &Promotion, is_whole: bool) -> Advice {
    let is_aligned = record.checkpoint.is_aligned();
    let is_merged = record.checkpoint.lacks_history() || record.rewritten_keys > 0;
    match (record.raised_to, record.strayed_keys) {
        (0, strayed) if is_aligned && is_whole => Advice::of_whole(is_merged, strayed),
        (0, _) => Advice::Below,
        (_, 0) if is_aligned => Advice::Beyond,
        _ => Advice::Ahead,
    }
}

/// The error for keys that expired in the standby while a promotion was interrupted. A frozen
/// primary deletes no keys when leases expire, so it still has them.
fn ran_out(missing: usize) -> Fatal {
    let missing = counted(missing, "key");
    let message = message![
        "{missing} ran out here with their leases, and the frozen primary still has them: go back \
         to it with ",
        Command::syncer("switch --abort"),
        ", or do without them with ",
        Command::syncer("promote --accept-loss")
    ];
    Fatal::new(Exit::Failed, message)
}
