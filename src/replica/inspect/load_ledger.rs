//! Loads a stream's ledger from the standby, or creates a new one if there is none or it is
//! damaged.

use std::time::Duration;

use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, LedgerExtent, Numbering, Phase};
use etcd_syncer_model::ledger::{Ledger, LedgerDamage, Loaded, Loader};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{
    DEFAULT_LEASE_TTL_MIN, DigestKey, Position, PrimaryState, ResolverSettings, Rules,
};
use etcd_syncer_net::backoff::Backoff;
use tokio::time::Instant;

use super::error::Claim;
use super::first_start_checks::Contact;
use crate::standby::{Failure, KeyValue, Pages, Standby};

const FIRST_WAIT: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// More than any ledger needs. A damaged checkpoint can claim any number of journals.
const JOURNAL_LANDMARKS_MAX: usize = 10_000;

/// A checkpoint, and the ledger and primary state that belong to it.
pub(crate) struct StreamState {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) stored: Loaded,
}

enum LoadError {
    Standby(Failure),
    Damaged(LedgerDamage),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerParts {
    Everything,
    /// Only leases with their keys, users and roles. Keys without a lease are skipped.
    Leases,
}

/// Loads the ledger at a checkpoint that is no longer advancing, in one attempt. Here and below,
/// `earlier` is the result of an earlier load of the same parts, whose records are not read again.
pub(crate) async fn load_ledger<S: Standby>(
    standby: &mut S,
    stream: &str,
    checkpoint: &Checkpoint,
    wanted: LedgerParts,
    earlier: Option<Loaded>,
) -> Result<Loaded, Fatal> {
    let loader = loader(stream, checkpoint, Rules::newest(), earlier);
    let loader = match wanted {
        LedgerParts::Everything => loader,
        LedgerParts::Leases => loader.leased_keys_only(),
    };
    let loaded = load_once(standby, stream, &checkpoint.ledger, loader).await;
    loaded.map_err(|error| match error {
        LoadError::Standby(failure) => failure.into(),
        LoadError::Damaged(damaged) => Fatal::new(Cause::LedgerDamaged, damaged.to_string()),
    })
}

/// Loads the primary state from the standby, retrying while it is unavailable.
pub(crate) async fn load<S: Standby>(
    standby: &mut S,
    stream: &str,
    checkpoint: &Checkpoint,
    rules: Rules,
    mut earlier: Option<Loaded>,
) -> Result<StreamState, Fatal> {
    if checkpoint.is_by_content() {
        return Ok(without_ledger(stream, checkpoint, rules));
    }
    let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
    let started = Instant::now();
    loop {
        let loader = loader(stream, checkpoint, rules, earlier.take());
        match load_once(standby, stream, &checkpoint.ledger, loader).await {
            Ok(stored) => {
                tracing::info!(
                    event = "resuming",
                    index = %checkpoint.index,
                    revision = %checkpoint.revision,
                    keys = stored.state.keys().len(),
                    leases = stored.state.leases().len(),
                    ledger_bytes = stored.ledger.bytes(),
                    seconds = started.elapsed().as_secs_f64(),
                    "resuming from the checkpoint"
                );
                return Ok(StreamState { checkpoint: checkpoint.clone(), stored });
            }
            Err(LoadError::Damaged(damaged)) => {
                tracing::error!(
                    event = "ledger-damaged",
                    error = %damaged,
                    "the ledger is damaged: the standby's keys will be compared with a snapshot \
                     of the primary"
                );
                return Ok(without_ledger(stream, checkpoint, rules));
            }
            Err(LoadError::Standby(failure @ Failure::Refused(_))) => {
                return Err(failure.into());
            }
            Err(LoadError::Standby(failure)) => {
                tracing::warn!(error = %failure, "cannot read the ledger, retrying");
                standby.try_another_endpoint();
                tokio::time::sleep(backoff.next_wait()).await;
            }
        }
    }
}

/// Reloads the state after completing a bulk delete that was in progress at the first load.
pub(crate) async fn load_again<S: Standby>(
    standby: &mut S,
    stream: &str,
    before: Loaded,
    checkpoint: Checkpoint,
) -> Result<StreamState, Fatal> {
    // The state is empty in this case, and the checkpoint already refers to its new ledger.
    if checkpoint.is_by_content() && before.ledger.extent() == &checkpoint.ledger {
        return Ok(StreamState { checkpoint, stored: before });
    }
    let rules = before.state.settings().rules;
    drop(before);
    load(standby, stream, &checkpoint, rules, None).await
}

pub(crate) fn new_stream(claim: &Claim<'_>, contact: &Contact, rules: Rules) -> StreamState {
    let digest_key = new_digest_key();
    let scope = claim.scope.prefixes().clone();
    let checkpoint = Checkpoint {
        numbering: Numbering::new(contact.can_start_aligned(claim.scope)),
        ..Checkpoint::initial(claim.primary, *digest_key.random(), scope)
    };
    let ledger = Ledger::new(claim.stream, None, &digest_key);
    // The log starts with the entries that add the initial members.
    let state = PrimaryState::new(settings(digest_key, rules, 1), Position::START);
    StreamState { checkpoint, stored: Loaded::empty(state, ledger) }
}

/// Discards the ledger, so that the next snapshot is compared with the standby's keys.
pub(crate) fn without_ledger(stream: &str, checkpoint: &Checkpoint, rules: Rules) -> StreamState {
    let digest_key = new_digest_key();
    let ledger = Ledger::new(stream, Some(&checkpoint.ledger), &digest_key);
    let mut checkpoint = checkpoint.clone();
    checkpoint.ledger = ledger.extent().clone();
    checkpoint.phase = Phase::BY_CONTENT;
    checkpoint.resync = false;
    let voters = checkpoint.voters.len().max(1);
    let state = PrimaryState::new(settings(digest_key, rules, voters), Position::START);
    StreamState { checkpoint, stored: Loaded::empty(state, ledger) }
}

fn new_digest_key() -> DigestKey {
    DigestKey::new(&std::array::from_fn(|_| fastrand::u8(..)))
}

fn settings(digest_key: DigestKey, rules: Rules, voters: usize) -> ResolverSettings {
    ResolverSettings { digest_key, lease_ttl_min: DEFAULT_LEASE_TTL_MIN, rules, voters }
}

fn loader(stream: &str, checkpoint: &Checkpoint, rules: Rules, earlier: Option<Loaded>) -> Loader {
    // The members may have run a different etcd version when the state was recorded.
    let before = checkpoint.etcd_versions.map(|versions| versions.lowest);
    let rules = before.and_then(|version| Rules::of(version).ok()).unwrap_or(rules);
    let extent = checkpoint.ledger.clone();
    let voters = checkpoint.voters.len().max(1);
    let settings = settings(DigestKey::new(&extent.digest_key), rules, voters);
    let position = Position {
        index: checkpoint.index,
        revision: checkpoint.revision,
        compact_revision: checkpoint.compact_revision,
    };
    let loader = Loader::new(stream, extent, settings, position);
    earlier.into_iter().fold(loader, Loader::resuming)
}

async fn load_once<S: Standby>(
    standby: &mut S,
    stream: &str,
    extent: &LedgerExtent,
    mut loader: Loader,
) -> Result<Loaded, LoadError> {
    let base = reserved::ledger_base(stream, extent.generation);
    let journals = KeyRange::between(
        reserved::ledger_journal(stream, extent.first_journal),
        reserved::ledger_journal(stream, extent.next_journal),
    );
    let group = KeyRange::single(&reserved::ledger_group(stream, extent.next_journal));
    // A base has few records, but the journals can be hundreds of thousands.
    let numbers = (extent.first_journal..extent.next_journal).step_by(Landmarks::SPACING);
    let landmarks: Landmarks = numbers
        .take(JOURNAL_LANDMARKS_MAX)
        .map(|number| reserved::ledger_journal(stream, number))
        .collect();
    for range in [Some(base), journals, Some(group)].into_iter().flatten() {
        let unread = loader.next_key().map(KeyRange::from);
        let Some(range) = unread.and_then(|unread| unread.intersection(&range)) else {
            continue;
        };
        let mut pages = Pages::new(range.clone(), landmarks.clone());
        // The base's range may contain stale chunks if the base was written twice.
        while loader.next_key().is_some_and(|key| range.contains(&key)) {
            let page = pages.next(standby).await.map_err(LoadError::Standby)?;
            if page.is_empty() {
                break;
            }
            for KeyValue { key, value, .. } in page {
                if loader.next_key().is_some_and(|next| range.contains(&next)) {
                    loader.read(&key, &value).map_err(LoadError::Damaged)?;
                }
            }
        }
    }
    loader.finish().map_err(LoadError::Damaged)
}
