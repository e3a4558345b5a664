//! Reads when a watch received the revisions that a log has too. After an outage of the standby,
//! the log has only the time at which it caught up. IO.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::time::Timestamp;
use futures_util::TryStreamExt as _;
use itertools::Itertools as _;

use super::log;
use super::read_order::Stretch;
use super::reader::Reader;
use super::replay::Step;
use super::sources::Wanted;

/// By the last revision of each record.
#[derive(Default)]
pub(super) struct WatchedTimes(BTreeMap<u64, Received>);

struct Received {
    after: u64,
    time: Timestamp,
    is_backlog: bool,
}

impl WatchedTimes {
    pub(super) async fn beside(reader: &Reader, stretch: &Stretch<'_, '_>) -> Self {
        let mut times = Self::default();
        let timeline = stretch.range.timeline();
        if timeline.is_watch() {
            return times;
        }
        let first = stretch.first_revision().0.unsigned_abs();
        let last = stretch.revision_bound().0.unsigned_abs();
        let group = reader.whole_catalog().segments_of_group(timeline);
        let overlapping = group.filter(|segment| segment.timeline.is_watch()).filter(|segment| {
            segment.content.after.0.max(first) < segment.content.last.0.min(last)
        });
        let log = overlapping.copied().collect_vec();
        let wanted = Wanted { places: (0..log.len()).collect(), log, from: RaftIndex(first) };
        let reading = log::read(&reader.store, wanted).try_for_each(|decoded| {
            for arrival in decoded.arrivals {
                let record = arrival.record;
                if arrival.last > record.after {
                    times.0.entry(arrival.last).or_insert(Received {
                        after: record.after,
                        time: Timestamp(record.time),
                        is_backlog: record.is_backlog,
                    });
                }
            }
            std::future::ready(Ok(()))
        });
        if let Err(failure) = reading.await {
            tracing::warn!(error = %failure.error, "some changes are listed with a later time");
        }
        times
    }

    /// Gives a step of the log the watch's time, if that is the earlier one.
    pub(super) fn correct(&self, step: &mut Step<'_>) {
        let revision = step.past.state.position().revision.0.unsigned_abs();
        if let Some((_, received)) = self.0.range(revision..).next()
            && received.after < revision
            && received.time < step.time
        {
            step.time = received.time;
            step.is_late &= received.is_backlog;
        }
    }
}
