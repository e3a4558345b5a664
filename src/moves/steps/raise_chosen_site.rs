//! The steps of `promote --as-is` that raise the chosen site above the revisions that clients have
//! seen on the other one, and compact it there.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::lock_key::{in_rounds, queue_of};
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_model::ledger::checkpoint::{Promotion, PromotionStep, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Failure, RetryTimer, log_if_slow};
use etcd_syncer_replica::standby::{
    ChosenSite, EtcdStandby, KeyRevisions, Standby as _, compact_within_quota, read_all_revisions,
};
use etcd_syncer_replica::{SeenRevisions, StoredOptions, StoredRecord};
use etcd_syncer_roles::{Contents, End, SiteState, Survey};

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
    let primary = OutgoingPrimary { seen, can_resume: false, needs_exact_keys: false };
    open_standby::attach(&mut promoting, primary, steps).await?;
    let leases = pluralize(promoting.attached().leases, "lease");
    steps.progress("leases-granted", format!("restored {leases} of the standby's backup"));
    Ok(())
}

/// A site that is above the revisions that clients have seen, and is yet to be compacted there.
pub(crate) struct RaisedSite {
    revision: i64,
    /// The site's revision before it was raised.
    last_write: i64,
}

/// Raises a site that has its leases. It stays frozen for its clients by `frozen_by`.
pub(crate) async fn raise_site(
    clusters: &Clusters,
    survey: &Survey,
    seen: SeenRevisions,
    frozen_by: Vec<MemberId>,
    steps: &mut StepLog<'_>,
) -> Result<RaisedSite, Fatal> {
    let padding_key = reserved::padding_key(&clusters.stream);
    let mut chosen = ChosenSite { site: clusters.standby().await?, padding_key, frozen_by };
    let last_write = chosen.site.about().await?.revision;
    let raising =
        seen.raise(last_write, async |to| retry(&mut chosen, async |it| it.pad(to).await).await);
    let reached =
        log_if_slow(&format!("raising the revision to {}", seen.highest()), raising).await?;
    if reached < seen.highest() {
        steps.detail("revision-not-raised", below(seen, reached));
    }
    let has_rival = survey.state(End::Source).is_some_and(SiteState::is_candidate);
    if let Some(common) =
        last_common_revision(survey).filter(|_| has_rival && reached >= seen.known)
    {
        let putting = put_again(&mut chosen, common + 1..=reached);
        let keys = pluralize(log_if_slow("correcting the keys' revisions", putting).await?, "key");
        steps.detail(
            "revision-padded",
            format!("put {keys} again, written after revision {common}"),
        );
    }
    // etcd still serves a watch that starts at the compact revision.
    let revision = retry(&mut chosen, async |it| it.pad(reached + 2).await).await?;
    steps.detail("revision-raised", format!("raised the revision to {revision}"));
    Ok(RaisedSite { revision, last_write })
}

impl RaisedSite {
    /// Cancels the watches that resume. A frozen cluster rejects this.
    pub(crate) async fn compact(self, clusters: &Clusters) -> Result<(), Fatal> {
        let mut site = clusters.standby().await?;
        if may_compact(clusters, &site).await? {
            compact_within_quota(&mut site, self.revision, self.last_write).await?;
        }
        Ok(())
    }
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
async fn put_again(chosen: &mut ChosenSite, diverged: RangeInclusive<i64>) -> Result<usize, Fatal> {
    let mut keys = Vec::new();
    let mut note = |key: Bytes, revisions: KeyRevisions| {
        if diverged.contains(&revisions.modified.0) {
            keys.push((revisions.modified.0, key));
        }
    };
    for range in Scope::default().standby_ranges() {
        read_all_revisions(&mut chosen.site, range, &Landmarks::unavailable(), &mut note).await?;
    }
    keys.sort_unstable();
    let rounds = in_rounds(&keys, |(_, key)| queue_of(key))
        .into_iter()
        .map(|round| round.into_iter().map(|(modified, key)| (key.clone(), *modified)).collect());
    let rounds = Vec::from_iter(rounds);
    retry(chosen, async |it| it.put_again(&rounds).await).await?;
    Ok(keys.len())
}

async fn retry<T>(
    chosen: &mut ChosenSite,
    mut attempt: impl AsyncFnMut(&mut ChosenSite) -> Result<T, Failure>,
) -> Result<T, Fatal> {
    let mut wait = RetryTimer::new(RETRY_FOR);
    loop {
        let failure = match attempt(chosen).await {
            Ok(done) => return Ok(done),
            Err(failure) => failure,
        };
        if !failure.is_retryable() || !wait.wait_for_retry("the site", &failure).await {
            return Err(failure.into());
        }
        chosen.site.try_another_endpoint();
    }
}

async fn may_compact(clusters: &Clusters, site: &EtcdStandby) -> Result<bool, Fatal> {
    Ok(StoredOptions::read(site.cluster(), &clusters.stream).await?.compaction.follows())
}
