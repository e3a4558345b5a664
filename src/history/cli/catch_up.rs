//! Waits for the archive to have the primary's latest writes, among which the accident may be.

use std::time::Duration;

use etcd_syncer_archive::read::Reader;
use etcd_syncer_archive::{Head, Origin, Range, Target, Timeline};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_net::client::{Cluster, log_if_slow};
use tokio::time::{Instant, sleep, timeout};

use super::options::ReaderArgs;

const RESPONSE_WITHIN: Duration = Duration::from_secs(3);
/// Twice the time within which a write is stored.
pub(super) const STORED_WITHIN: Duration = Duration::from_secs(10);
/// An archive that has ended this recently may be about to continue with a promoted standby.
const MOVED_WITHIN: Duration = Duration::from_secs(60);
pub(super) const LIST_EVERY: Duration = Duration::from_millis(500);

pub(super) struct Opened {
    pub(super) reader: Reader,
    pub(super) coverage: Coverage,
    /// The last timeline with the primary's cluster ID.
    pub(super) timeline: Option<Timeline>,
}

/// Whether the archive has the primary's latest writes, and if not, why.
pub(super) enum Coverage {
    Reaches(Head),
    MayBeBehind(String),
    /// The primary may also lack writes that the archive has.
    OtherHistory(String),
}

impl Coverage {
    /// True if the archive had every write, and the primary has logged nothing since.
    pub(super) async fn still_reaches(&self, primary: &Cluster) -> bool {
        match self {
            Self::Reaches(head) => read_head(primary).await == Ok(*head),
            Self::MayBeBehind(_) | Self::OtherHistory(_) => false,
        }
    }

    pub(super) fn doubt(&self) -> Option<&str> {
        match self {
            Self::Reaches(_) => None,
            Self::MayBeBehind(why) | Self::OtherHistory(why) => Some(why),
        }
    }
}

/// The reader may omit the states before `since`.
pub(super) async fn open(
    args: &ReaderArgs,
    since: Target,
    primary: Option<&Cluster>,
) -> Result<Opened, Fatal> {
    let committed = match primary {
        Some(primary) => read_head(primary).await.map(|head| (primary, head)),
        None => Err("--primary-endpoints is not set".to_owned()),
    };
    match committed {
        Ok((primary, committed)) => {
            log_if_slow(
                "waiting for the archive to have the latest writes",
                wait(args, since, primary, committed),
            )
            .await
        }
        Err(why) => Ok(Opened {
            reader: args.open_for(since).await?,
            timeline: None,
            coverage: Coverage::MayBeBehind(format!(
                "the archive was not compared with the primary: {why}"
            )),
        }),
    }
}

async fn read_head(primary: &Cluster) -> Result<Head, String> {
    let time_limit = RESPONSE_WITHIN * u32::try_from(primary.endpoints().len()).unwrap_or(1);
    match log_if_slow("connecting to the primary", timeout(time_limit, Head::read(primary))).await {
        Ok(response) => response.map_err(|error| error.message.cause().to_string()),
        Err(_) => Err("the primary does not respond".to_owned()),
    }
}

async fn wait(
    args: &ReaderArgs,
    since: Target,
    primary: &Cluster,
    committed: Head,
) -> Result<Opened, Fatal> {
    let deadline = Instant::now() + STORED_WITHIN;
    loop {
        let is_last_attempt = Instant::now() >= deadline;
        let reader = args.open_for(since).await?;
        let catalog = reader.whole_catalog();
        let ranges = catalog.ranges();
        let of_primary =
            ranges.iter().filter(|range| range.timeline().cluster == committed.cluster);
        let last = of_primary.clone().next_back().map(Range::timeline);
        let group = of_primary
            .filter(|range| last.is_some_and(|last| catalog.are_joined(last, range.timeline())));
        let newest = group.max_by_key(|range| (range.compare_with(committed).is_ge(), range.until));
        let is_recent = |range: &Range<'_>| Timestamp::now().since(range.until) < MOVED_WITHIN;
        let coverage = match newest {
            None => Coverage::OtherHistory(format!(
                "the primary, cluster {}, is not being archived",
                committed.cluster
            )),
            // A busy primary has advanced since `committed` was read.
            Some(range)
                if range.compare_with(committed).is_gt()
                    && read_head(primary)
                        .await
                        .is_ok_and(|head| range.compare_with(head).is_gt()) =>
            {
                let why = "the primary is behind the archive, so it was emptied or restored";
                Coverage::OtherHistory(why.to_owned())
            }
            Some(range) if range.compare_with(committed).is_lt() => Coverage::MayBeBehind(format!(
                "the archive ends at {}, {} behind the primary",
                range.until,
                distance(range, committed)
            )),
            Some(range)
                if ranges.len() > 1
                    && catalog.origin(range.timeline()) == Some(Origin::Pending) =>
            {
                let why = "the primary's timeline is not linked with the earlier ones yet";
                Coverage::MayBeBehind(why.to_owned())
            }
            Some(_) => Coverage::Reaches(committed),
        };
        let may_catch_up = matches!(coverage, Coverage::MayBeBehind(_))
            || newest.is_none() && ranges.iter().any(is_recent);
        drop(ranges);
        if is_last_attempt || !may_catch_up {
            return Ok(Opened { reader, coverage, timeline: last });
        }
        sleep(LIST_EVERY).await;
    }
}

fn distance(range: &Range<'_>, head: Head) -> String {
    if range.timeline().is_watch() {
        pluralize(head.revision.0.abs_diff(range.revision_bound().0), "revision")
    } else {
        pluralize(range.last.distance_to(head.index), "log entry")
    }
}
