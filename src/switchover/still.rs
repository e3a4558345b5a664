//! Lets a running syncer write all that it holds of a lost primary, before a promotion. IO.

use std::time::{Duration, Instant};

use super::stream::checkpoint;
use super::survey::Survey;
use crate::etcd::ids::RaftIndex;
use crate::exit::{Exit, Fatal};
use crate::replica::Signal;
use crate::replica::standby::Etcd;

/// A checkpoint that does not move for so long has all that a running process holds.
const STILL: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A stream that moves for so long has a living primary, unless that is known to be lost.
const MOVES_MAX: Duration = Duration::from_secs(10);
/// The backlog of a lost primary is written within this time.
const HELD_MAX: Duration = Duration::from_secs(600);

/// Has the syncer hurry, and waits until the checkpoint stands still; its index then.
pub(super) async fn wait(
    standby: &mut Etcd,
    stream: &str,
    primary: &Survey,
    force: bool,
) -> Result<RaftIndex, Fatal> {
    let started = Instant::now();
    let is_lost = !primary.members.is_empty() && !primary.takes_writes();
    let (mut written, mut moved, mut installed) = (0, started, started);
    loop {
        let is_installing = hurry(standby, stream).await;
        let (checkpoint, revision) = checkpoint(standby, stream).await?;
        if is_installing {
            installed = Instant::now();
        }
        if is_installing || revision != written {
            (written, moved) = (revision, Instant::now());
        }
        if moved.elapsed() >= STILL || (force && started.elapsed() >= MOVES_MAX) {
            return Ok(checkpoint.index);
        }
        if started.elapsed() >= HELD_MAX || (!is_lost && installed.elapsed() >= MOVES_MAX) {
            let message = "the stream is still moving: its primary takes writes, or the syncer still \
                           writes what it holds. Name the members of a lost primary with \
                           --primary-endpoints, and that is waited for; or use --force, and what \
                           comes from now on is lost";
            return Err(Fatal::new(Exit::Failed, message));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Asks the syncer to merge its backlog; true if it answers that it installs a snapshot. A failure
/// does not end a promotion: the caller asks again.
pub(super) async fn hurry(standby: &mut Etcd, stream: &str) -> bool {
    let asking = async {
        Signal::Hurry.raise(standby, stream).await?;
        Signal::Installing.is_raised(standby, stream).await
    };
    Box::pin(asking).await.unwrap_or_else(|failure| {
        tracing::warn!(%failure, "cannot ask the syncer to hurry");
        false
    })
}
