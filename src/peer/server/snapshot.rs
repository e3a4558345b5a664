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
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use hyper::body::Incoming;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::answer::{Answer, Cut, Status};
use super::body::{BodyError, next_piece};
use super::envelope::{self, Envelope};
use crate::peer::handshake::Identity;
use crate::peer::inbound::Inbound;
use crate::peer::kind::MessageKind;
use crate::peer::link::Link;
use crate::peer::shared::Shared;
use crate::peer::snapshot::spool::{self, BLOCK_BYTES, SpoolFile, Writer};
use crate::peer::snapshot::transfer::{Refused, Transfer, pause};
use crate::peer::snapshot::{Cancelled, Meter, Received};
use crate::peer::stats::Channel;

/// Requests of one member at a time. A leader has one under way, and may have an older one from
/// before it lost leadership and won it again.
const REQUESTS_MAX: usize = 4;

/// Minimum progress in each period of `snapshot_silence`.
const PROGRESS_BYTES_MIN: u64 = 64 << 10;

/// The usual upper bound on a piece of a body.
const PIECE_BYTES: usize = 64 << 10;

pub(super) async fn take(
    shared: &Arc<Shared>,
    mut body: Incoming,
    identity: Identity,
    link: &Arc<Link>,
) -> Result<Answer, Cut> {
    let place = Place::take(link);
    if place.is_none() && !shared.acknowledges() {
        return hold_and_cut(shared, link).await;
    }
    wait_for_turn(shared, link).await?;
    let envelope = match envelope::read(shared, &mut body, identity, link.id).await {
        Ok(envelope) => envelope,
        Err(envelope::Error::Codec(error)) if shared.report_unknown(link.id, &error).await => {
            return hold_until_muted(shared, link).await;
        }
        Err(error) => {
            tracing::warn!(member = %link.id, %error, "not a snapshot");
            pause(&shared.config, link);
            until_ended(link, sleep(shared.config.hold_after_mute)).await?;
            return Ok(Answer::text(Status::BadRequest, error.text()));
        }
    };
    shared.note_received(link.id, MessageKind::Snap, &envelope.message);
    if shared.acknowledges() {
        // The leader continues from the snapshot's index, however the request ends.
        shared.acknowledge(identity.us, MessageKind::Snap, &envelope.message);
        return Err(Cut);
    }
    let (from, index) = (link.id, envelope.offer.index);
    if shared.send_early(from) {
        tracing::debug!(%from, %index, "refused a snapshot: an earlier one is installed");
        return Err(Cut);
    }
    match Transfer::begin(&shared.transfers, link, envelope.offer) {
        Ok(transfer) => {
            tracing::debug!(%from, %index, "receiving a snapshot");
            take_one(shared, body, envelope, transfer, link).await
        }
        Err(refused @ Refused::Stale { .. }) => {
            tracing::debug!(%from, %index, %refused, "refused a snapshot");
            Err(Cut)
        }
        Err(refused @ Refused::SecondLeader { .. }) => {
            tracing::warn!(member = %from, %index, reason = %refused, "refused a snapshot");
            pause(&shared.config, link);
            hold_and_cut(shared, link).await
        }
    }
}

/// One of the requests of a member.
struct Place<'a>(&'a AtomicUsize);

impl<'a> Place<'a> {
    fn take(link: &'a Link) -> Option<Self> {
        let place = Self(&link.snapshots);
        (place.0.fetch_add(1, Ordering::Relaxed) < REQUESTS_MAX).then_some(place)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn until_ended<T>(link: &Link, work: impl Future<Output = T>) -> Result<T, Cut> {
    tokio::select! {
        biased;
        () = link.ended.cancelled() => Err(Cut),
        done = work => Ok(done),
    }
}

async fn hold_and_cut(shared: &Shared, link: &Link) -> Result<Answer, Cut> {
    until_ended(link, sleep(shared.config.hold_after_mute)).await?;
    Err(Cut)
}

/// While all members, or this one, get no answers, a request is held unread, and cut once the
/// leader may count us as inactive.
async fn wait_for_turn(shared: &Shared, link: &Link) -> Result<(), Cut> {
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
            return Err(Cut);
        }
    }
}

/// Waits until we have been muted for long enough.
async fn hold_until_muted(shared: &Shared, link: &Link) -> Result<Answer, Cut> {
    let mut muted = shared.muted_since.subscribe();
    loop {
        let waited = async { muted.wait_for(Option::is_some).await.is_ok() };
        if !until_ended(link, waited).await? {
            return Err(Cut);
        }
        wait_for_turn(shared, link).await?;
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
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
    Spool(#[from] spool::Error),
}

/// How a transfer ended that was not cancelled.
enum End {
    Installed,
    Failed(Failure),
    /// The learner did not install it; what follows from that is done.
    GivenUp,
}

/// The leader's request as long as we work on it. If its connection is closed, all this is dropped.
struct Running {
    transfer: Transfer,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Receiving,
    Held,
    Ended,
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.stage != Stage::Ended {
            self.transfer.cancel(Cancelled::Disconnected);
        }
        if self.stage == Stage::Receiving {
            self.transfer.fail(&Cancelled::Disconnected);
        }
        self.transfer.leave();
    }
}

async fn take_one(
    shared: &Arc<Shared>,
    body: Incoming,
    envelope: Envelope,
    transfer: Transfer,
    link: &Link,
) -> Result<Answer, Cut> {
    let mut running = Running {
        transfer: transfer.clone(),
        stage: Stage::Receiving,
    };
    let end = tokio::select! {
        biased;
        cancelled = transfer.is_cancelled() => Err(cancelled),
        end = carry(shared, body, envelope, &mut running) => Ok(end),
    };
    running.stage = Stage::Ended;
    match end {
        Err(cancelled) => {
            tracing::info!(member = %link.id, reason = %cancelled, "cancelled a leader's snapshot");
            return Err(Cut);
        }
        Ok(End::Installed) => return Ok(Answer::taken()),
        Ok(End::Failed(failure)) => transfer.fail(&failure),
        Ok(End::GivenUp) => {}
    }
    // The next one may begin meanwhile.
    drop(running);
    hold_and_cut(shared, link).await
}

/// Spools the database, passes it to the learner, and waits for the end of the installation.
async fn carry(
    shared: &Arc<Shared>,
    body: Incoming,
    envelope: Envelope,
    running: &mut Running,
) -> End {
    let transfer = running.transfer.clone();
    let Envelope {
        message,
        conf_state,
        rest,
        ..
    } = envelope;
    let file = match receive(shared, body, rest, &transfer).await {
        Ok(file) => file,
        Err(failure) => return End::Failed(failure),
    };
    transfer.hold(file.bytes());
    let (answer, installed) = oneshot::channel();
    let received = Received::new(message, conf_state, file, transfer, answer);
    running.stage = Stage::Held;
    shared.pass(Inbound::Snapshot(received)).await;
    match installed.await {
        Ok(()) => End::Installed,
        Err(_) => End::GivenUp,
    }
}

/// Writes the database to the spool.
async fn receive(
    shared: &Shared,
    mut body: Incoming,
    mut block: BytesMut,
    transfer: &Transfer,
) -> Result<SpoolFile, Failure> {
    let config = &shared.config;
    let limit_bytes = config.snapshot_bytes_max;
    let within = config.snapshot_silence;
    let spool = transfer.spool().ok_or(spool::Error::NoFolder)?;
    let mut writer = Writer::begin(spool, transfer.name());
    let mut flow = Flow::new();
    let mut piece_bytes = block.len();
    loop {
        let bytes = flow.note(shared, transfer, piece_bytes);
        if bytes > limit_bytes {
            return Err(Failure::TooLarge { limit_bytes });
        }
        if block.len() >= BLOCK_BYTES {
            writer.write(block.freeze()).await?;
            // Room for a last piece beyond the block.
            block = BytesMut::with_capacity(BLOCK_BYTES + PIECE_BYTES);
        }
        let piece = match next_piece(&mut body, within).await {
            Ok(Some(piece)) => piece,
            Ok(None) if bytes == 0 => return Err(Failure::Empty),
            Ok(None) => break,
            Err(BodyError::TimedOut) => return Err(Failure::Slow { bytes, within }),
            Err(BodyError::Broken | BodyError::TooLong | BodyError::NoRoom) => {
                return Err(Failure::Truncated { bytes });
            }
        };
        if !flow.is_enough(within) {
            return Err(Failure::Slow { bytes, within });
        }
        piece_bytes = piece.len();
        block.extend_from_slice(&piece);
    }
    if !block.is_empty() {
        writer.write(block.freeze()).await?;
    }
    Ok(writer.finish().await?)
}

/// How much came, and how fast.
struct Flow {
    bytes: u64,
    meter: Meter,
    /// Beginning of the present stretch of time, and what had come by then.
    mark: (Instant, u64),
}

impl Flow {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            bytes: 0,
            meter: Meter::new(now.into_std()),
            mark: (now, 0),
        }
    }

    /// Notes what came, and returns how much that is in all.
    fn note(&mut self, shared: &Shared, transfer: &Transfer, piece_bytes: usize) -> u64 {
        shared.stats.bytes(Channel::Snapshot).add(piece_bytes);
        let piece_bytes = u64::try_from(piece_bytes).unwrap_or(u64::MAX);
        self.bytes = self.bytes.saturating_add(piece_bytes);
        let rate = self.meter.note(Instant::now().into_std(), piece_bytes);
        transfer.advance(self.bytes, rate);
        self.bytes
    }

    /// False if the sender only keeps us busy.
    fn is_enough(&mut self, within: Duration) -> bool {
        let (since, bytes) = self.mark;
        if since.elapsed() < within {
            return true;
        }
        self.mark = (Instant::now(), self.bytes);
        self.bytes - bytes >= PROGRESS_BYTES_MIN
    }
}
