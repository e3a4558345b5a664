//! The steps of `promote --as-is` that raise the chosen site above the revisions that clients have
//! seen on the other one, and compact it there.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::lock_key::{in_rounds, queue_of};
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_model::ledger::checkpoint::{Promotion, PromotionStep, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{RetryTimer, log_if_slow};
use etcd_syncer_replica::standby::{
    EtcdStandby, KeyRevisions, Standby as _, compact_within_quota, read_all_revisions,
};
use etcd_syncer_replica::{SeenRevisions, StoredOptions, StoredRecord};
use etcd_syncer_roles::{Contents, End, SiteState, Survey};

use super::open_standby::{self, OutgoingPrimary, below};
use super::take_over;
use super::target_revision::seen_up_to;
use crate::context::clusters::Clusters;
use crate::context::lost_contact::LostContact;
use crate::report::step_timings::StepLog;

/// How often a site is raised again, because the other one has used up half of the margin.
const ROUNDS_MAX: usize = 5;
/// Within etcd's default `--max-txn-ops`, which also counts the nested operations.
const PUTS_AT_ONCE: usize = 100;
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
    let primary = OutgoingPrimary { seen, can_resume: false, needs_exact_keys: false };
    open_standby::attach(&mut promoting, primary, steps).await?;
    let leases = pluralize(promoting.attached().leases, "lease");
    steps.progress("leases-granted", format!("restored {leases} of the standby's backup"));
    Ok(())
}

/// Raises a site that has its leases.
pub(crate) async fn raise_site(
    clusters: &Clusters,
    survey: &Survey,
    mut seen: SeenRevisions,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    let mut site = clusters.standby().await?;
    let last_write = site.about().await?.revision;
    let has_rival = survey.state(End::Source).is_some_and(SiteState::is_writable_candidate);
    let mut reached = last_write;
    for _ in 0..ROUNDS_MAX {
        let raising = seen.raise(reached, async |to| pad(&mut site, &clusters.stream, to).await);
        reached =
            log_if_slow(&format!("raising the revision to {}", seen.highest()), raising).await?;
        if !has_rival || reached < seen.highest() {
            break;
        }
        let survey = clusters.surveyor().read().await;
        match survey.state(End::Source) {
            Some(rival) if rival.revision > seen.known + seen.margin / 2 => {
                seen.known = rival.revision
            }
            Some(_) | None => break,
        }
    }
    if reached < seen.highest() {
        steps.detail("revision-not-raised", below(seen, reached));
    }
    if let Some(common) =
        last_common_revision(survey).filter(|_| has_rival && reached >= seen.known)
    {
        let putting = put_again(&mut site, common + 1..=reached);
        let keys = pluralize(log_if_slow("correcting the keys' revisions", putting).await?, "key");
        steps.detail(
            "revision-padded",
            format!("put {keys} again, written after revision {common}"),
        );
    }
    // etcd still serves a watch that starts at the compact revision.
    let raised = pad(&mut site, &clusters.stream, reached + 2).await?;
    if may_compact(clusters, &site).await? {
        compact_within_quota(&mut site, raised, last_write).await?;
    }
    steps.detail("revision-raised", format!("raised the revision to {raised}"));
    Ok(())
}

/// The revision at which one site was last promoted from the other.
fn last_common_revision(survey: &Survey) -> Option<i64> {
    let states = End::BOTH.into_iter().filter_map(|end| survey.state(end));
    let promoted = states.filter(|state| state.contents == Contents::Promoted && state.had_data);
    promoted.map(|state| state.replicated.revision).max()
}

/// Puts the keys again whose mod revision the other site may have used for another value. The keys
/// of each directory keep their order, because a queue serves them by mod revision. Leased keys are
/// left alone, because the site's own clients may be waiting for a lock by that order.
async fn put_again(site: &mut EtcdStandby, diverged: RangeInclusive<i64>) -> Result<usize, Fatal> {
    let mut keys = Vec::new();
    let mut note = |key: Bytes, revisions: KeyRevisions| {
        if diverged.contains(&revisions.modified.0) {
            keys.push((revisions.modified.0, key));
        }
    };
    for range in Scope::default().standby_ranges() {
        read_all_revisions(site, range, &Landmarks::unavailable(), &mut note).await?;
    }
    keys.sort_unstable();
    for round in in_rounds(&keys, |(_, key)| queue_of(key)) {
        for part in round.chunks(PUTS_AT_ONCE) {
            let puts = part.iter().map(|(modified, key)| put_if_unchanged(key, *modified));
            site.cluster().txn(&Txn::new().and_then(Vec::from_iter(puts))).await?;
        }
    }
    Ok(keys.len())
}

fn put_if_unchanged(key: &Bytes, modified: i64) -> TxnOp {
    let is_unchanged = Compare::mod_revision(key.clone(), CompareOp::Equal, modified);
    let is_unleased = Compare::lease(key.clone(), CompareOp::Equal, 0);
    let put = TxnOp::put(key.clone(), "", Some(PutOptions::new().with_ignore_value()));
    TxnOp::txn(Txn::new().when([is_unchanged, is_unleased]).and_then([put]))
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
