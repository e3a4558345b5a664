//! The steps of `promote --as-is` that raise the chosen site above the revisions that clients have
//! seen on the other one, and compact it there.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_model::ledger::checkpoint::{Promotion, PromotionStep, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{RetryTimer, log_if_slow};
use etcd_syncer_replica::standby::{EtcdStandby, Standby as _, compact_within_quota};
use etcd_syncer_replica::{SeenRevisions, StoredOptions, StoredRecord};
use etcd_syncer_roles::{Contents, End, Survey};

use super::open_standby::{self, OutgoingPrimary, below};
use super::take_over;
use super::target_revision::seen_up_to;
use crate::context::clusters::Clusters;
use crate::context::lost_contact::LostContact;
use crate::report::step_timings::StepLog;

/// Long enough for a leader election.
const RETRY_FOR: Duration = Duration::from_secs(20);

/// What the two sites and the archive show. Only a site that still has data vouches for its own
/// last revision.
pub(crate) fn seen_in_both_sites(
    clusters: &Clusters,
    survey: &Survey,
    archived_revision: i64,
) -> SeenRevisions {
    let states = End::BOTH.into_iter().filter_map(|end| survey.state(end));
    let revisions = states.flat_map(|state| [state.revision, state.replicated.revision]);
    let lost_contact = match survey.contents(End::Source) {
        None | Some(Contents::Empty) => LostContact::UNKNOWN,
        Some(_) => LostContact::default(),
    };
    SeenRevisions {
        margin: lost_contact.unseen_revisions(clusters.margins),
        ..seen_up_to(clusters, revisions.fold(archived_revision, i64::max))
    }
}

/// The promotion that a standby's backup needs, because its leases are only in the ledger.
pub(crate) fn unfinished_promotion(stored: StoredRecord) -> Option<StoredRecord<Promotion>> {
    let record = match stored.record {
        StreamRecord::Following(checkpoint) if !checkpoint.is_by_content() => {
            let as_is = Promotion::as_is(checkpoint.primary, [0; 32], checkpoint.time);
            Promotion { checkpoint, step: PromotionStep::Fenced, ..as_is }
        }
        StreamRecord::Promoted(promotion) if !promotion.is_open() => promotion,
        StreamRecord::Following(_) | StreamRecord::Promoted(_) => return None,
    };
    Some(StoredRecord { record, guard: stored.guard })
}

pub(crate) async fn promote_backup(
    clusters: &Clusters,
    record: StoredRecord<Promotion>,
    seen: SeenRevisions,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let mut promoting = take_over::resume(clusters, record).await?;
    if !may_compact(clusters, promoting.standby()).await? {
        promoting.keep_history();
    }
    open_standby::attach(&mut promoting, OutgoingPrimary { seen, can_resume: false }, steps)
        .await?;
    let leases = pluralize(promoting.attached().leases, "lease");
    steps.progress("leases-granted", format!("restored {leases} of the standby's backup"));
    Ok(())
}

/// Raises a site whose keys and leases need no change.
pub(crate) async fn raise_site(
    clusters: &Clusters,
    seen: SeenRevisions,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let mut site = clusters.standby().await?;
    let last_write = site.about().await?.revision;
    let raising = seen.raise(last_write, async |to| pad(&mut site, &clusters.stream, to).await);
    let reached =
        log_if_slow(&format!("raising the revision to {}", seen.highest()), raising).await?;
    if reached < seen.highest() {
        steps.detail("revision-not-raised", below(seen, reached));
    }
    // etcd still serves a watch that starts at the compact revision.
    let raised = pad(&mut site, &clusters.stream, reached + 2).await?;
    if may_compact(clusters, &site).await? {
        compact_within_quota(&mut site, raised, last_write).await?;
    }
    steps.detail("revision-raised", format!("raised the revision to {raised}"));
    Ok(())
}

async fn pad(site: &mut EtcdStandby, stream: &str, to: i64) -> Result<i64, Fatal> {
    let padding = reserved::padding_key(stream);
    let mut wait = RetryTimer::new(RETRY_FOR);
    loop {
        let failure = match site.raise_revision(&padding, None, to).await {
            Ok(reached) => return Ok(reached),
            Err(failure) => failure,
        };
        if !failure.is_retryable() || !wait.wait_for_retry("the site", &failure).await {
            return Err(Fatal::from(failure).with_hint("run this command again"));
        }
        site.try_another_endpoint();
    }
}

async fn may_compact(clusters: &Clusters, site: &EtcdStandby) -> Result<bool, Fatal> {
    Ok(StoredOptions::read(site.cluster(), &clusters.stream).await?.compaction.follows())
}
