//! Waits for the archive to have the primary's latest writes, among which the accident may be.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::options::ReaderArgs;
use crate::archive::read::Reader;
use crate::client::{Cluster, log_if_slow};
use crate::etcd::ids::{ClusterId, RaftIndex};
use crate::etcd::plural::pluralize;
use crate::exit::Fatal;

const RESPONSE_WITHIN: Duration = Duration::from_secs(3);
/// Twice the time within which a write is stored.
const STORED_WITHIN: Duration = Duration::from_secs(10);
const LIST_EVERY: Duration = Duration::from_millis(500);

pub(super) struct Opened {
    pub(super) reader: Reader,
    /// Why the latest writes may be missing.
    pub(super) doubt: Option<String>,
}

#[derive(Clone, Copy)]
struct Committed {
    cluster: ClusterId,
    index: RaftIndex,
}

pub(super) async fn open(args: &ReaderArgs, primary: Option<&Cluster>) -> Result<Opened, Fatal> {
    let committed = match primary {
        Some(primary) => committed(primary).await,
        None => Err("--primary-endpoints is not set".to_owned()),
    };
    match committed {
        Ok(committed) => {
            let waiting = Box::pin(wait(args, committed));
            log_if_slow("waiting for the archive to have the latest writes", waiting).await
        }
        Err(why) => Ok(Opened {
            reader: args.open().await?,
            doubt: Some(format!(
                "the archive was not compared with the primary: {why}"
            )),
        }),
    }
}

async fn committed(primary: &Cluster) -> Result<Committed, String> {
    let reading = async {
        // After this linearizable read, the member has every acknowledged write.
        let cluster = primary.find_reachable_endpoint().await?.cluster;
        let status = primary.try_status().await;
        status.map(|status| Committed {
            cluster,
            index: RaftIndex(status.raft_index()),
        })
    };
    let patience = RESPONSE_WITHIN * u32::try_from(primary.endpoints().len()).unwrap_or(1);
    match log_if_slow(
        "connecting to the primary",
        timeout(patience, Box::pin(reading)),
    )
    .await
    {
        Ok(response) => response.map_err(|failure| failure.reason().to_owned()),
        Err(_) => Err("the primary does not respond".to_owned()),
    }
}

async fn wait(args: &ReaderArgs, committed: Committed) -> Result<Opened, Fatal> {
    let deadline = Instant::now() + STORED_WITHIN;
    loop {
        let is_last_attempt = Instant::now() >= deadline;
        let reader = args.open().await?;
        let mut ranges = reader.whole_catalog().ranges().into_iter();
        let newest = ranges.rfind(|range| range.timeline().cluster == committed.cluster);
        drop(ranges);
        let doubt = match newest {
            None => Some(format!(
                "the primary, cluster {}, is not being archived",
                committed.cluster
            )),
            Some(range) if range.last >= committed.index => None,
            Some(range) if is_last_attempt => Some(format!(
                "the archive ends at {}, {} behind the primary",
                range.until,
                pluralize(range.last.distance_to(committed.index), "log entry")
            )),
            Some(_) => {
                sleep(LIST_EVERY).await;
                continue;
            }
        };
        return Ok(Opened { reader, doubt });
    }
}
