//! Handles `POST /raft/snapshot`, by which a leader sends its whole database when it has compacted
//! entries that the learner needs. Decides when such a request is held, completed or aborted. IO.
//!
//! ```text
//! wait out backoff --> envelope --> body --spool--> Inbound::Snapshot --held--> installed: 204
//!                        |           |                                  |
//!                        +-----------+-- failed --> withhold responses, then abort
//!                                    +-- cancelled by a new leader or request --> abort
//! ```
//!
//! - The body is written to disk as fast as it arrives, because the leader keeps a read transaction
//!   open while it sends.
//! - The leader waits for the response without a timeout, but does not compact its in-memory log
//!   until 30 s after a 204. So a request that is no longer useful is aborted immediately.
//! - After a failure, a leader resends the whole database at the next heartbeat response (rule
//!   H13). So responses are withheld for a while (`SnapshotBackoff`), and the request is aborted
//!   only once the leader has had time to mark the learner inactive. An inactive member is sent no
//!   snapshot.
//! - If the request broke off during the installation, the leader does not know that the snapshot
//!   was installed. Its next snapshot request is aborted and the first snapshot is acknowledged
//!   instead, since its log may still reach back that far. An earlier acknowledgement would be
//!   unsafe: the leader may have restarted from an old data directory (rule H19).
//! - The only responses are 204 after the installation, and 400 for a malformed request.
//! - When the transport acknowledges on behalf of a voter, it acknowledges the snapshot message and
//!   aborts the request without reading the database.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/snapshot_sender.go`, `server/etcdserver/server.go`
//! sendMergedSnap, compactRaftLog; raft v3.7.0 `raft.go` maybeSendAppend (RecentActive), stepLeader
//! (MsgSnapStatus).

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, sleep_until};

use super::body::{BodyError, next_chunk};
use super::response::{AbortConnection, PeerResponse, SafeStatus};
use super::snapshot_envelope::{self, Envelope};
use crate::client::SnapshotError;
use crate::peer::handshake::Identity;
use crate::peer::inbound::Inbound;
use crate::peer::member_link::MemberLink;
use crate::peer::message_kind::MessageKind;
use crate::peer::snapshot::spool::{BLOCK_BYTES, Spool, SpoolFile, SpoolWriter};
use crate::peer::snapshot::transfer::{OfferRefused, Transfer, start_backoff};
use crate::peer::snapshot::{RateMeter, ReceivedSnapshot};
use crate::peer::state::TransportState;
use crate::peer::stats::Channel;

/// The minimum number of bytes that must arrive in each period of `snapshot_idle_timeout`.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;

/// The usual upper bound on the size of a body chunk.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) async fn handle(
    shared: &TransportState,
    mut body: Incoming,
    identity: Identity,
    link: &Arc<MemberLink>,
) -> Result<PeerResponse, AbortConnection> {
    let permit = link.snapshots.try_acquire();
    if permit.is_err() && !shared.acks_for_learner() {
        return hold_then_abort(shared, link).await;
    }
    wait_for_backoff(shared, link).await?;
    let envelope = match snapshot_envelope::read(shared, &mut body, identity, link.id).await {
        Ok(envelope) => envelope,
        Err(snapshot_envelope::EnvelopeError::Codec(error))
            if shared.report_unknown(link.id, &error).await =>
        {
            return hold_until_muted(shared, link).await;
        }
        Err(error) => {
            tracing::warn!(member = %link.id, %error, "rejected an invalid snapshot request");
            start_backoff(&shared.config, link);
            until_ended(link, sleep(shared.config.hold_after_mute)).await?;
            return Ok(PeerResponse::text(SafeStatus::BAD_REQUEST, error.text()));
        }
    };
    shared.note_received(link.id, MessageKind::Snap, &envelope.message);
    if shared.acks_for_learner() {
        // After this acknowledgement the leader continues from the snapshot's index, whatever the
        // outcome of the request.
        shared.acknowledge(identity.us, MessageKind::Snap, &envelope.message);
        return Err(AbortConnection);
    }
    let from = link.id;
    let index = envelope.offer.index;
    if shared.send_deferred_ack(from) {
        tracing::debug!(%from, %index, "rejected a snapshot: an earlier one is already installed");
        return Err(AbortConnection);
    }
    match shared.transfers.begin(&shared.config, &shared.stats, link, envelope.offer) {
        Ok(transfer) => {
            tracing::debug!(%from, %index, "receiving a snapshot");
            run_transfer(shared, body, envelope, transfer, link).await
        }
        Err(refused @ OfferRefused::Stale { .. }) => {
            tracing::debug!(%from, %index, %refused, "rejected a snapshot");
            Err(AbortConnection)
        }
        Err(refused @ OfferRefused::SecondLeader { .. }) => {
            tracing::warn!(member = %from, %index, reason = %refused, "rejected a snapshot");
            start_backoff(&shared.config, link);
            hold_then_abort(shared, link).await
        }
    }
}

async fn until_ended<T>(
    link: &MemberLink,
    work: impl Future<Output = T>,
) -> Result<T, AbortConnection> {
    tokio::select! {
        biased;
        () = link.ended.cancelled() => Err(AbortConnection),
        done = work => Ok(done),
    }
}

async fn hold_then_abort(
    shared: &TransportState,
    link: &MemberLink,
) -> Result<PeerResponse, AbortConnection> {
    until_ended(link, sleep(shared.config.hold_after_mute)).await?;
    Err(AbortConnection)
}

/// While the transport is muted or this member is in backoff, holds the request unread. Aborts it
/// once the leader has had time to mark the learner inactive.
async fn wait_for_backoff(
    shared: &TransportState,
    link: &MemberLink,
) -> Result<(), AbortConnection> {
    let hold = shared.config.hold_after_mute;
    let mut muted = shared.muted_since.subscribe();
    loop {
        let muted_since = *muted.borrow_and_update();
        if shared.acks_for_learner() {
            return Ok(());
        }
        let pause = link.snapshot_backoff().current(Instant::now());
        let (until, must_abort) = match (muted_since, pause) {
            (Some(since), _) => (since + hold, true),
            (None, None) => return Ok(()),
            (None, Some(pause)) => {
                let inactive = pause.since + hold;
                (inactive.min(pause.until), inactive < pause.until)
            }
        };
        let waited = async {
            tokio::select! {
                () = sleep_until(until) => true,
                _ = muted.changed() => false,
            }
        };
        if until_ended(link, waited).await? && must_abort {
            return Err(AbortConnection);
        }
    }
}

/// Holds the request until the transport has been muted for `hold_after_mute`, then aborts it.
async fn hold_until_muted(
    shared: &TransportState,
    link: &MemberLink,
) -> Result<PeerResponse, AbortConnection> {
    let mut muted = shared.muted_since.subscribe();
    loop {
        let waited = async { muted.wait_for(Option::is_some).await.is_ok() };
        if !until_ended(link, waited).await? {
            return Err(AbortConnection);
        }
        wait_for_backoff(shared, link).await?;
    }
}

/// Detects a disconnect: hyper drops a request's future when its connection closes.
struct DisconnectOnDrop<'a>(&'a Transfer);

impl Drop for DisconnectOnDrop<'_> {
    fn drop(&mut self) {
        self.0.disconnect();
    }
}

/// Spools the database, passes it to the learner, and waits for the installation.
async fn run_transfer(
    shared: &TransportState,
    body: Incoming,
    envelope: Envelope,
    transfer: Arc<Transfer>,
    link: &MemberLink,
) -> Result<PeerResponse, AbortConnection> {
    let _guard = DisconnectOnDrop(&transfer);
    let deliver = async {
        match receive(shared, body, envelope.rest, &transfer).await {
            Ok(file) => {
                transfer.mark_spooled(file.bytes());
                let received = ReceivedSnapshot::new(envelope.message, file, Arc::clone(&transfer));
                shared.notify_learner(Inbound::Snapshot(received)).await;
            }
            Err(failure) => transfer.fail(failure),
        }
    };
    tokio::select! {
        biased;
        () = transfer.closed() => {}
        () = deliver => transfer.closed().await,
    }
    if let Some(cancelled) = transfer.cancelled() {
        tracing::info!(member = %link.id, reason = %cancelled, "cancelled a leader's snapshot");
        return Err(AbortConnection);
    }
    if transfer.is_installed() {
        return Ok(PeerResponse::no_content());
    }
    hold_then_abort(shared, link).await
}

/// Writes the database to the spool.
async fn receive(
    shared: &TransportState,
    mut body: Incoming,
    mut block: BytesMut,
    transfer: &Transfer,
) -> Result<SpoolFile, Message> {
    let config = &shared.config;
    let limit_bytes = config.snapshot_bytes_max;
    let within = config.snapshot_idle_timeout;
    let spool = Spool {
        dir: config.spool.clone().ok_or("no snapshot directory is configured")?,
        free_bytes_min: config.spool_free_bytes_min,
    };
    let mut writer = SpoolWriter::begin(spool, transfer.name());
    let mut meter = RateMeter::new(Instant::now());
    let mut bytes = 0;
    let mut chunk_bytes = block.len();
    let mut period_start = Instant::now();
    let mut bytes_before = 0;
    loop {
        shared.stats.bytes(Channel::Snapshot).add(chunk_bytes);
        bytes += chunk_bytes as u64;
        let rate = meter.note(Instant::now(), chunk_bytes as u64);
        transfer.advance(bytes, rate);
        if bytes > limit_bytes {
            return Err(SnapshotError::TooLarge(limit_bytes).to_message());
        }
        if block.len() >= BLOCK_BYTES {
            writer.write(block.freeze()).await?;
            // Leave room for the last chunk to overshoot the block size.
            block = BytesMut::with_capacity(BLOCK_BYTES + CHUNK_BYTES);
        }
        let chunk = match next_chunk(&mut body, within).await {
            Ok(Some(chunk)) => chunk,
            Ok(None) if bytes == 0 => return Err(message!["the snapshot contains no database"]),
            Ok(None) => break,
            Err(BodyError::TimedOut) => return Err(too_slow(bytes, within)),
            Err(BodyError::Broken | BodyError::TooLong | BodyError::NoRoom) => {
                return Err(message!["the transfer was interrupted after {bytes} bytes"]);
            }
        };
        if period_start.elapsed() >= within {
            if bytes - bytes_before < PROGRESS_BYTES_MIN {
                return Err(too_slow(bytes, within));
            }
            period_start = Instant::now();
            bytes_before = bytes;
        }
        chunk_bytes = chunk.len();
        block.extend_from_slice(&chunk);
    }
    if !block.is_empty() {
        writer.write(block.freeze()).await?;
    }
    writer.finish().await
}

fn too_slow(bytes: u64, within: Duration) -> Message {
    message![
        "the transfer is too slow: less than {PROGRESS_BYTES_MIN} bytes arrived within {within:?} \
         ({bytes} in total)"
    ]
}
