//! Prevents split brain when only the link between the sites has failed: an instance beside the
//! primary then keeps archiving its writes.
//!
//! Only a growing archive is evidence. One that is merely ahead of the standby may be that of a
//! lost primary, and so may one that receives an old spool.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;
use tokio::time::{Instant, sleep};

use super::open_archive::{ArchiveFindings, read_last_arrival};
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;

/// An archive whose last write is older does not delay the failover. The margin is for the clocks.
const RECENT: Duration = Duration::from_secs(60);
/// An instance stores a write within five seconds.
const QUIET_FOR: Duration = Duration::from_secs(6);
/// An archive that receives recent writes for this long is growing, whatever their exact times.
const OBSERVED_MAX: Duration = Duration::from_secs(20);
/// A segment has the time of its last record. An instance still confirms a primary's last entries
/// for half a second after it has lost that primary.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);
const LIST_EVERY: Duration = Duration::from_secs(1);

/// Fails while new writes of the primary arrive in the archive. Returns a warning if they have only
/// just ended, or if the archive stops responding.
pub(crate) async fn check(
    clusters: &Clusters,
    assessment: &Assessment,
    archive: &ArchiveFindings,
) -> Result<Option<Message>, Fatal> {
    let now = clusters.clock.now();
    let last = archive.last_arrival.filter(|last| now.since(*last) < RECENT);
    let is_in_doubt = !clusters.force && !assessment.primary.writability().is_known();
    let Some(last) = last.filter(|_| is_in_doubt) else {
        return Ok(None);
    };
    let read = async || read_last_arrival(clusters, &assessment.checkpoint).await;
    let doubt = message![
        "the archive has a write of the primary from {last}, which the standby lacks, so perhaps \
         only the link between the sites has failed (runbook link-down.md)"
    ];
    match is_growing(now, last, read).await {
        Ok(false) => Ok(Some(doubt)),
        Err(error) => Ok(Some(message![doubt, "; cannot look for later writes: ", error])),
        Ok(true) => Err(fatal![
            Cause::Failed,
            "the primary accepts writes: they are still arriving in the archive. Clients would \
                 write to both clusters (split brain)",
            hint = "if only the link between the sites has failed, repair it (runbook \
                        link-down.md)",
            hint = "for a failover, stop the primary's members, or pass --force and lose all \
                        later writes to the primary"
        ]
        .with_id("archive-growing")),
    }
}

/// True once further writes are stored, of a primary that has run after `began`.
async fn is_growing(
    began: Timestamp,
    mut last: Timestamp,
    read_last: impl AsyncFn() -> Result<Option<Timestamp>, Fatal>,
) -> Result<bool, Fatal> {
    let started = Instant::now();
    let mut grown_at = started;
    while grown_at.elapsed() < QUIET_FOR {
        sleep(LIST_EVERY).await;
        if let Some(later) = read_last().await?.filter(|found| *found > last) {
            if later.since(began) > CONFIRMED_WITHIN || started.elapsed() > OBSERVED_MAX {
                return Ok(true);
            }
            last = later;
            grown_at = Instant::now();
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_new_writes_show_a_running_primary() {
        let end = Timestamp(1 << 50);
        let at = |second: u64| end.minus(Duration::from_secs(1_000 - second));
        // The command begins at second 100. The archive advances from `first` to `last`.
        for (situation, first, last, expected) in [
            ("a running primary", 97, 999, true),
            ("a running primary with a slow clock", 50, 999, true),
            ("a lost primary", 97, 97, false),
            ("a primary that was lost just before the command", 97, 101, false),
            ("a primary with a single further write", 98, 102, true),
            ("a lost primary with a fast clock", 130, 130, false),
            ("the upload of a spool", 85, 99, false),
        ] {
            let started = Instant::now();
            let read = async || {
                let uploaded = first + started.elapsed().as_secs() / 4 * 4;
                Ok(Some(at(uploaded.min(last))))
            };
            let found = is_growing(at(100), at(first), read).await.unwrap();
            assert_eq!(found, expected, "{situation}");
            assert!(started.elapsed() <= OBSERVED_MAX + QUIET_FOR, "{situation}");
        }
    }
}
