//! Keeps a move from giving a lock a second holder.
//!
//! A waiter of some libraries takes the lock once no candidate has a lower mod revision than its
//! own first write. Only a put attaches a key to its lease, so after a promotion no candidate has.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::lock_key::ModOrderedCandidate;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::shared::KeySample;
use tokio::time::{Instant, sleep};

use super::open_standby::NAMED_KEYS;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::step_order_and_deadlines::MoveKind;

/// How long a switchover waits for a moment without waiters.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// What the standby knows about the waiters of a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiters {
    Replicated,
    /// A lost write may have added a waiter to any lock that is held.
    MayBeLost,
}

impl Waiters {
    pub(crate) fn before(kind: MoveKind, assessment: &Assessment) -> Self {
        if kind == MoveKind::Switchover || assessment.checkpoint.frozen.is_some() {
            Self::Replicated
        } else {
            Self::MayBeLost
        }
    }
}

/// The prefixes of the locks that queue by mod revision, and have or may have a waiter.
fn locks_with_waiters(state: &PrimaryState, scope: &Scope, waiters: Waiters) -> Vec<Bytes> {
    let mut locks = BTreeMap::<&[u8], Vec<bool>>::new();
    for (id, lease) in state.leases() {
        let keys = lease.keys().filter(|key| scope.contains(key));
        for candidate in keys.filter_map(|key| ModOrderedCandidate::of(key, id)) {
            locks.entry(candidate.lock).or_default().push(candidate.is_exclusive);
        }
    }
    if waiters == Waiters::Replicated {
        locks.retain(|_, are_exclusive| are_exclusive.len() > 1 && are_exclusive.contains(&true));
    }
    locks.into_keys().map(Bytes::copy_from_slice).collect()
}

/// Such locks in the ledger of a stream that still replicates.
pub(crate) async fn find(clusters: &Clusters, waiters: Waiters) -> Result<Vec<Bytes>, Fatal> {
    if clusters.handover.are_clients_stopped {
        return Ok(Vec::new());
    }
    let mut standby = clusters.standby().await?;
    let recorded = clusters.recorded(&mut standby).await?;
    Ok(locks_with_waiters(&recorded.state, &recorded.checkpoint.checked_scope()?, waiters))
}

/// Fails if such locks keep having waiters.
pub(crate) async fn wait_for_none(clusters: &Clusters) -> Result<(), Fatal> {
    let began = Instant::now();
    let waiting = async {
        loop {
            let locks = find(clusters, Waiters::Replicated).await?;
            if locks.is_empty() || began.elapsed() > WAIT_MAX {
                return require_none(&locks, MoveKind::Switchover);
            }
            sleep(POLL_EVERY).await;
        }
    };
    log_if_slow("waiting until no lock has a waiter", waiting).await
}

/// The check of the final state.
pub(crate) fn check_final_state(
    clusters: &Clusters,
    state: &PrimaryState,
    scope: &Scope,
    waiters: Waiters,
    kind: MoveKind,
) -> Result<(), Fatal> {
    if clusters.handover.are_clients_stopped {
        return Ok(());
    }
    require_none(&locks_with_waiters(state, scope, waiters), kind)
}

pub(crate) fn require_none(locks: &[Bytes], kind: MoveKind) -> Result<(), Fatal> {
    if locks.is_empty() {
        return Ok(());
    }
    let refusal = fatal![
        Cause::Failed,
        format!(
            "LOCKS CAN GET A SECOND HOLDER: those under {} queue by mod revision, so each waiter \
             would take its lock at the move",
            KeySample::naming(NAMED_KEYS, locks.iter())
        ),
        hint = "stop the clients of these locks, and pass --clients-stopped"
    ]
    .with_id("lock-has-waiters");
    Err(match kind {
        MoveKind::Switchover => {
            refusal.with_hint("or switch over when no client waits for these locks")
        }
        MoveKind::Failover => refusal,
    })
}
