//! Waits until a running instance has written everything that it received from a lost primary.
//! `promote` calls this before it takes over the stream.

use std::time::{Duration, Instant};

use crate::command::primary_status::Survey;
use crate::command::stream::checkpoint;
use crate::etcd::ids::RaftIndex;
use crate::exit::{Exit, Fatal};
use crate::replica::Signal;
use crate::standby::Etcd;

/// A checkpoint that has not changed for this long includes everything that the instance buffered.
const STILL: Duration = Duration::from_secs(1);
/// The checkpoint must also be unchanged for this many polls: a standby that is slow for this
/// command also delays the instance's signal.
const QUIET_LOOKS: u32 = 5;
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A checkpoint that keeps changing for this long indicates a running primary, unless the primary
/// is known to be lost.
const MOVES_MAX: Duration = Duration::from_secs(10);
/// How long the checkpoint may stay unchanged while the instance signals that it has more to write.
const BUSY_MAX: Duration = Duration::from_secs(60);
/// The time limit for writing the backlog of a lost primary.
const HELD_MAX: Duration = Duration::from_secs(600);

/// Asks the instance to merge its backlog, and waits until the checkpoint stops changing. Returns
/// the checkpoint's index.
pub(super) async fn wait(
    standby: &mut Etcd,
    stream: &str,
    primary: &Survey,
    force: bool,
) -> Result<RaftIndex, Fatal> {
    let started = Instant::now();
    let is_lost = !primary.members.is_empty() && !primary.takes_writes();
    let (mut written, mut moved, mut busy) = (0, started, started);
    let mut quiet_looks = 0;
    loop {
        quiet_looks += 1;
        if hurry(standby, stream).await {
            (busy, quiet_looks) = (Instant::now(), 0);
        }
        let (checkpoint, revision) = checkpoint(standby, stream).await?;
        if revision != written {
            (written, moved, quiet_looks) = (revision, Instant::now(), 0);
        }
        let is_still = moved.max(busy).elapsed() >= STILL && quiet_looks >= QUIET_LOOKS;
        if is_still || (force && started.elapsed() >= MOVES_MAX) {
            return Ok(checkpoint.index);
        }
        if moved.elapsed() >= BUSY_MAX {
            let message = format!(
                "the syncer has more of the primary, and has written none of it for {BUSY_MAX:?}: see \
                 `etcd-syncer status` and run this again, or use --force, and the rest is lost"
            );
            return Err(Fatal::new(Exit::Failed, message));
        }
        if started.elapsed() >= HELD_MAX || (!is_lost && moved > busy + MOVES_MAX) {
            let message = "the stream is still moving: its primary takes writes, or the syncer still \
                           writes what it holds. Name the members of a lost primary with \
                           --primary-endpoints, and that is waited for; or use --force, and what \
                           comes from now on is lost";
            return Err(Fatal::new(Exit::Failed, message));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// True if a running instance is finishing the half-installed snapshot, or has just finished it.
pub(super) async fn is_being_completed(standby: &mut Etcd, stream: &str) -> Result<bool, Fatal> {
    let started = Instant::now();
    while started.elapsed() < 2 * STILL {
        if hurry(standby, stream).await || checkpoint(standby, stream).await?.0.is_whole() {
            return Ok(true);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(false)
}

/// Asks the instance to merge its backlog. Returns true if the instance signals that it has more to
/// write. A failure does not abort a promotion, because the caller polls again.
pub(super) async fn hurry(standby: &mut Etcd, stream: &str) -> bool {
    let asking = async {
        Signal::Hurry.raise(standby, stream).await?;
        Signal::Busy.is_raised(standby, stream).await
    };
    Box::pin(asking).await.unwrap_or_else(|failure| {
        tracing::warn!(%failure, "cannot ask the syncer to hurry");
        false
    })
}
