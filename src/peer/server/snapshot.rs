//! `POST /raft/snapshot`: a leader sends its whole database, as its log no longer reaches back to
//! where we are. IO.
//!
//! ```text
//! wait for its turn --> envelope --> body --spool--> Inbound::Snapshot --held--> installed: 204
//!                         |           |                                  |
//!                         +-----------+-- failed --> no answers for a while, then cut
//!                                     +-- cancelled: another leader, another request --> cut
//! ```
//!
//! - The body goes to disk as fast as it arrives, because the leader keeps a read transaction open
//!   while it sends. The answer may take any time, but the leader keeps its log in memory until
//!   then, so a request that is no longer useful is cut at once.
//! - After a failure a leader sends all of it again with the next heartbeat that is answered. So it
//!   gets no answers for a while (module `pause`), and its request is cut only when it may count us
//!   as inactive; to an inactive member it sends no snapshot.
//! - A leader whose request broke off during the installation does not know that we have it. When
//!   it sends the next one, it is told so instead, as its log may reach back to there. It cannot be
//!   told earlier: it may have been started again with old files (rule H19).
//! - The only answers are 204 after the installation, and 400 to a malformed request.
//! - Where the transport answers for a voter, its message is acknowledged, and the rest cut.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/snapshot_sender.go`; raft v3.7.0 `raft.go`
//! maybeSendAppend (RecentActive), stepLeader (MsgSnapStatus).

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, sleep_until};

use super::answer::{HangUp, PeerAnswer, SafeStatus};
use super::body::{BodyError, next_piece};
use super::envelope::{self, Envelope};
use crate::peer::handshake::Identity;
use crate::peer::inbound::Inbound;
use crate::peer::kind::MessageKind;
use crate::peer::link::MemberLink;
use crate::peer::shared::Shared;
use crate::peer::snapshot::spool::{self, BLOCK_BYTES, Spool, SpoolFile, SpoolWriter};
use crate::peer::snapshot::transfer::{OfferRefused, Transfer, pause};
use crate::peer::snapshot::{Meter, Received};
use crate::peer::stats::Channel;

/// Minimum progress in each period of `snapshot_silence`.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;

/// The usual upper bound on a piece of a body.
const PIECE_BYTES: usize = 64 << 10;

pub(super) async fn take(
    shared: &Shared,
    mut body: Incoming,
    identity: Identity,
    link: &Arc<MemberLink>,
) -> Result<PeerAnswer, HangUp> {
    let permit = link.snapshots.try_acquire();
    if permit.is_err() && !shared.acknowledges() {
        return hold_and_cut(shared, link).await;
    }
    wait_for_turn(shared, link).await?;
    let envelope = match envelope::read(shared, &mut body, identity, link.id).await {
        Ok(envelope) => envelope,
        Err(envelope::EnvelopeError::Codec(error))
            if shared.report_unknown(link.id, &error).await =>
        {
            return hold_until_muted(shared, link).await;
        }
        Err(error) => {
            tracing::warn!(member = %link.id, %error, "not a snapshot");
            pause(&shared.config, link);
            until_ended(link, sleep(shared.config.hold_after_mute)).await?;
            return Ok(PeerAnswer::text(SafeStatus::BAD_REQUEST, error.text()));
        }
    };
    shared.note_received(link.id, MessageKind::Snap, &envelope.message);
    if shared.acknowledges() {
        // The leader continues from the snapshot's index, however the request ends.
        shared.acknowledge(identity.us, MessageKind::Snap, &envelope.message);
        return Err(HangUp);
    }
    let (from, index) = (link.id, envelope.offer.index);
    if shared.send_early(from) {
        tracing::debug!(%from, %index, "refused a snapshot: an earlier one is installed");
        return Err(HangUp);
    }
    match shared.transfers.begin(shared, link, envelope.offer) {
        Ok(transfer) => {
            tracing::debug!(%from, %index, "receiving a snapshot");
            take_one(shared, body, envelope, transfer, link).await
        }
        Err(refused @ OfferRefused::Stale { .. }) => {
            tracing::debug!(%from, %index, %refused, "refused a snapshot");
            Err(HangUp)
        }
        Err(refused @ OfferRefused::SecondLeader { .. }) => {
            tracing::warn!(member = %from, %index, reason = %refused, "refused a snapshot");
            pause(&shared.config, link);
            hold_and_cut(shared, link).await
        }
    }
}

async fn until_ended<T>(link: &MemberLink, work: impl Future<Output = T>) -> Result<T, HangUp> {
    tokio::select! {
        biased;
        () = link.ended.cancelled() => Err(HangUp),
        done = work => Ok(done),
    }
}

async fn hold_and_cut(shared: &Shared, link: &MemberLink) -> Result<PeerAnswer, HangUp> {
    until_ended(link, sleep(shared.config.hold_after_mute)).await?;
    Err(HangUp)
}

/// While all members, or this one, get no answers, a request is held unread, and cut once the
/// leader may count us as inactive.
async fn wait_for_turn(shared: &Shared, link: &MemberLink) -> Result<(), HangUp> {
    let hold = shared.config.hold_after_mute;
    let mut muted = shared.muted_since.subscribe();
    loop {
        let muted_since = *muted.borrow_and_update();
        if shared.acknowledges() {
            return Ok(());
        }
        let pause = link.pauses().current(Instant::now().into_std());
        let (until, is_cut) = match (muted_since, pause) {
            (Some(since), _) => (since + hold, true),
            (None, None) => return Ok(()),
            (None, Some(pause)) => {
                let inactive = pause.since + hold;
                (inactive.min(pause.until).into(), inactive < pause.until)
            }
        };
        let waited = async {
            tokio::select! {
                () = sleep_until(until) => true,
                _ = muted.changed() => false,
            }
        };
        if until_ended(link, waited).await? && is_cut {
            return Err(HangUp);
        }
    }
}

/// Waits until we have been muted for long enough.
async fn hold_until_muted(shared: &Shared, link: &MemberLink) -> Result<PeerAnswer, HangUp> {
    let mut muted = shared.muted_since.subscribe();
    loop {
        let waited = async { muted.wait_for(Option::is_some).await.is_ok() };
        if !until_ended(link, waited).await? {
            return Err(HangUp);
        }
        wait_for_turn(shared, link).await?;
    }
}

#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("it broke off after {bytes} bytes")]
    Truncated { bytes: u64 },
    #[error("less than {PROGRESS_BYTES_MIN} bytes came within {within:?}, {bytes} in all")]
    Slow { bytes: u64, within: Duration },
    #[error(
        "the database is larger than {limit_bytes} bytes: if the primary's really is, raise \
         --snapshot-bytes-max"
    )]
    TooLarge { limit_bytes: u64 },
    #[error("it has no database")]
    Empty,
    #[error(transparent)]
    Spool(#[from] spool::SpoolError),
}

/// hyper drops the future of a request whose connection closes.
struct DisconnectOnDrop<'a>(&'a Transfer);

impl Drop for DisconnectOnDrop<'_> {
    fn drop(&mut self) {
        self.0.disconnect();
    }
}

/// Spools the database, passes it to the learner, and waits for the installation.
async fn take_one(
    shared: &Shared,
    body: Incoming,
    envelope: Envelope,
    transfer: Arc<Transfer>,
    link: &MemberLink,
) -> Result<PeerAnswer, HangUp> {
    let _guard = DisconnectOnDrop(&transfer);
    let deliver = async {
        match receive(shared, body, envelope.rest, &transfer).await {
            Ok(file) => {
                transfer.hold(file.bytes());
                let received = Received::new(envelope.message, file, Arc::clone(&transfer));
                shared.pass(Inbound::Snapshot(received)).await;
            }
            Err(failure) => transfer.fail(&failure),
        }
    };
    tokio::select! {
        biased;
        () = transfer.closed() => {}
        () = deliver => transfer.closed().await,
    }
    if let Some(cancelled) = transfer.cancelled() {
        tracing::info!(member = %link.id, reason = %cancelled, "cancelled a leader's snapshot");
        return Err(HangUp);
    }
    if transfer.is_installed() {
        return Ok(PeerAnswer::taken());
    }
    hold_and_cut(shared, link).await
}

/// Writes the database to the spool.
async fn receive(
    shared: &Shared,
    mut body: Incoming,
    mut block: BytesMut,
    transfer: &Transfer,
) -> Result<SpoolFile, TransferError> {
    let config = &shared.config;
    let limit_bytes = config.snapshot_bytes_max;
    let within = config.snapshot_silence;
    let spool = Spool {
        folder: config.spool.clone().ok_or(spool::SpoolError::NoFolder)?,
        free_bytes_min: config.spool_free_bytes_min,
    };
    let mut writer = SpoolWriter::begin(spool, transfer.name());
    let mut meter = Meter::new(Instant::now().into_std());
    let (mut bytes, mut piece_bytes) = (0, block.len());
    let (mut period_start, mut bytes_before) = (Instant::now(), 0);
    loop {
        shared.stats.bytes(Channel::Snapshot).add(piece_bytes);
        bytes += piece_bytes as u64;
        let rate = meter.note(Instant::now().into_std(), piece_bytes as u64);
        transfer.advance(bytes, rate);
        if bytes > limit_bytes {
            return Err(TransferError::TooLarge { limit_bytes });
        }
        if block.len() >= BLOCK_BYTES {
            writer.write(block.freeze()).await?;
            // Room for a last piece beyond the block.
            block = BytesMut::with_capacity(BLOCK_BYTES + PIECE_BYTES);
        }
        let piece = match next_piece(&mut body, within).await {
            Ok(Some(piece)) => piece,
            Ok(None) if bytes == 0 => return Err(TransferError::Empty),
            Ok(None) => break,
            Err(BodyError::TimedOut) => return Err(TransferError::Slow { bytes, within }),
            Err(BodyError::Broken | BodyError::TooLong | BodyError::NoRoom) => {
                return Err(TransferError::Truncated { bytes });
            }
        };
        if period_start.elapsed() >= within {
            if bytes - bytes_before < PROGRESS_BYTES_MIN {
                return Err(TransferError::Slow { bytes, within });
            }
            (period_start, bytes_before) = (Instant::now(), bytes);
        }
        piece_bytes = piece.len();
        block.extend_from_slice(&piece);
    }
    if !block.is_empty() {
        writer.write(block.freeze()).await?;
    }
    Ok(writer.finish().await?)
}
