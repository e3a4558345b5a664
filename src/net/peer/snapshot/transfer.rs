//! The state of each snapshot transfer, including its cancellation and failure. The request
//! handler, the learner and status all access it through one [`Transfer`].
//!
//! Only the latest transfer can be open: a new transfer or a newer term cancels it. etcd does not
//! cancel the request of a leader that steps down, so concurrent requests from two members are
//! normal.

use std::sync::Arc;

use etcd_syncer_base::etcd::ids::{MemberId, Term};
use etcd_syncer_base::text::Message;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::progress::{Cancelled, SnapshotOffer, TransferPhase, TransferProgress};
use super::spool::SpoolName;
use crate::peer::config::TransportConfig;
use crate::peer::member_link::MemberLink;
use crate::peer::stats::Stats;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OfferRefused {
    #[error("the snapshot's term {term} is older than the current term {newest}")]
    Stale { term: Term, newest: Term },
    #[error("member {other} is sending a snapshot in the same term")]
    SecondLeader { other: MemberId },
}

#[derive(Debug, Default)]
pub(in crate::peer) struct Transfers(Mutex<Latest>);

#[derive(Debug, Default)]
struct Latest {
    /// The highest term received from a leader.
    term: Term,
    transfer: Option<Arc<Transfer>>,
}

impl Transfers {
    pub(crate) fn latest(&self) -> Option<Arc<Transfer>> {
        self.0.lock().transfer.clone()
    }

    pub(crate) fn note_term(&self, term: Term) {
        let mut latest = self.0.lock();
        if term > latest.term {
            latest.term = term;
            if let Some(stale) = &latest.transfer
                && stale.offer.term < term
            {
                stale.cancel(Cancelled::NewerTerm(term));
            }
        }
    }

    pub(crate) fn begin(
        &self,
        config: &Arc<TransportConfig>,
        stats: &Arc<Stats>,
        link: &Arc<MemberLink>,
        offer: SnapshotOffer,
    ) -> Result<Arc<Transfer>, OfferRefused> {
        let mut latest = self.0.lock();
        let newest = latest.term;
        let term = offer.term;
        if term < newest {
            return Err(OfferRefused::Stale { term, newest });
        }
        if let Some(previous) = &latest.transfer {
            let other = previous.offer.from;
            let is_open = previous.state.borrow().is_open();
            if is_open && previous.offer.term == term && other != offer.from {
                return Err(OfferRefused::SecondLeader { other });
            }
            previous.cancel(Cancelled::Replaced);
            previous.state.send_modify(|state| state.is_latest = false);
        }
        let progress = TransferProgress {
            offer,
            bytes: 0,
            bytes_per_second: 0,
            began: Instant::now(),
            phase: TransferPhase::Receiving,
        };
        let transfer = Arc::new(Transfer {
            offer,
            number: latest.transfer.as_ref().map_or(0, |previous| previous.number + 1),
            state: watch::Sender::new(TransferState { progress, cancelled: None, is_latest: true }),
            link: Arc::clone(link),
            config: Arc::clone(config),
            stats: Arc::clone(stats),
        });
        stats.snapshots_begun.increment();
        Ok(Arc::clone(latest.transfer.insert(transfer)))
    }
}

#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) offer: SnapshotOffer,
    number: u64,
    state: watch::Sender<TransferState>,
    link: Arc<MemberLink>,
    config: Arc<TransportConfig>,
    stats: Arc<Stats>,
}

#[derive(Debug)]
struct TransferState {
    progress: TransferProgress,
    /// Separate from the phase: a fully spooled database is installed even if its request is
    /// cancelled.
    cancelled: Option<Cancelled>,
    is_latest: bool,
}

impl TransferState {
    /// Whether the outcome of the leader's request is still undecided.
    fn is_open(&self) -> bool {
        self.cancelled.is_none()
            && matches!(self.progress.phase, TransferPhase::Receiving | TransferPhase::Held)
    }
}

impl Transfer {
    pub(crate) fn name(&self) -> SpoolName {
        SpoolName { offer: self.offer, number: self.number }
    }

    pub(crate) fn progress(&self) -> TransferProgress {
        self.state.borrow().progress.clone()
    }

    pub(crate) fn cancelled(&self) -> Option<Cancelled> {
        self.state.borrow().cancelled
    }

    pub(crate) fn is_installed(&self) -> bool {
        self.progress().phase == TransferPhase::Installed
    }

    /// Waits until the transfer is installed, has failed or is cancelled. Cancel safe.
    pub(crate) async fn closed(&self) {
        let mut state = self.state.subscribe();
        tokio::select! {
            biased;
            () = self.link.ended.cancelled() => self.cancel(Cancelled::Gone),
            _ = state.wait_for(|state| !state.is_open()) => {}
        }
    }

    /// No-op unless the transfer is open.
    pub(crate) fn cancel(&self, why: Cancelled) {
        self.state.send_modify(|state| {
            if state.is_open() {
                state.cancelled = Some(why);
                self.stats.snapshots_cancelled.increment();
                if state.progress.phase == TransferPhase::Receiving {
                    state.progress.phase = TransferPhase::Cancelled(why);
                }
            }
        });
    }

    /// Call when the leader's connection has closed. Counts as a failure if the database is
    /// incomplete.
    pub(crate) fn disconnect(&self) {
        self.cancel(Cancelled::Disconnected);
        if self.progress().phase == TransferPhase::Cancelled(Cancelled::Disconnected) {
            self.fail(Message::plain(Cancelled::Disconnected));
        }
    }

    pub(crate) fn advance(&self, bytes: u64, bytes_per_second: u64) {
        // Returns false so that `closed` is not woken for every chunk.
        self.state.send_if_modified(|state| {
            state.progress.bytes = bytes;
            state.progress.bytes_per_second = bytes_per_second;
            false
        });
    }

    /// Records that the database is complete and on disk.
    pub(crate) fn mark_spooled(&self, bytes: u64) {
        let SnapshotOffer { from, index, .. } = self.offer;
        let seconds = self.progress().began.elapsed().as_secs_f64();
        tracing::info!(member = %from, %index, bytes, seconds, "received a snapshot");
        self.stats.snapshots_received.increment();
        self.enter(TransferPhase::Held);
    }

    pub(crate) fn installed(&self) {
        self.link.snapshot_backoff().reset();
        self.stats.snapshots_installed.increment();
        self.enter(TransferPhase::Installed);
    }

    /// Marks the transfer as failed, and starts a backoff so that the leader does not resend
    /// immediately (rule H13). No-op if this instance cancelled or replaced the transfer.
    pub(crate) fn fail(&self, why: Message) {
        let SnapshotOffer { from, index, .. } = self.offer;
        let cancelled = self.cancelled();
        let is_latest = self.state.borrow().is_latest;
        if !is_latest || !matches!(cancelled, None | Some(Cancelled::Disconnected)) {
            tracing::debug!(%from, %index, ?cancelled, %why, "a cancelled snapshot failed");
            return;
        }
        let retry_seconds =
            (start_backoff(&self.config, &self.link) - Instant::now()).as_secs_f64();
        tracing::warn!(
            member = %from,
            %index,
            reason = %why,
            retry_seconds,
            "snapshot transfer failed"
        );
        self.enter(TransferPhase::Failed { why });
        self.stats.snapshots_failed.increment();
    }

    fn enter(&self, phase: TransferPhase) {
        self.state.send_modify(|state| state.progress.phase = phase);
    }
}

/// Starts withholding responses from a member, and returns when the backoff ends.
pub(crate) fn start_backoff(config: &TransportConfig, link: &MemberLink) -> Instant {
    let min = config.snapshot_retry_min;
    let max = config.snapshot_retry_max;
    link.snapshot_backoff().begin(Instant::now(), min, max).until
}
