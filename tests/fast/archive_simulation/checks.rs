//! Compares the status, the listing and real restores with what happened.

use bytes::Bytes;
use etcd_syncer_archive::read::{ArchivedState, Reached, Reader};
use etcd_syncer_archive::{Catalog, Range, Target, Timeline};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::time::Timestamp;

use super::bucket::Bucket;
use super::primary::State;
use super::world::{MINUTE, Observation, World};

const SAMPLES: usize = 6;

fn has_state(ranges: &[Range<'_>], seen: &Observation) -> bool {
    ranges.iter().any(|range| {
        range.timeline() == seen.timeline
            && (range.first.content.index..=range.last).contains(&seen.index)
    })
}

pub(super) async fn restore(
    bucket: &Bucket,
    timeline: Option<Timeline>,
    target: Target,
) -> Result<(State, Reached), Fatal> {
    let reader = Reader::open_for(target, bucket.open(), timeline, None).await?;
    let ArchivedState { past, reached } = Box::pin(reader.state_at(target)).await?;
    let keys = past.state.keys().map(|(key, meta)| KeyValue {
        key: Bytes::copy_from_slice(key),
        create_revision: meta.created.0,
        mod_revision: meta.modified.0,
        version: meta.version,
        value: past.value(meta).unwrap(),
        lease: meta.lease.0,
    });
    let state = State {
        revision: reached.revision.0,
        keys: keys.map(|stored| (stored.key.clone(), stored)).collect(),
    };
    Ok((state, reached))
}

impl World {
    pub(super) async fn restore(
        &self,
        timeline: Option<Timeline>,
        target: Target,
    ) -> Result<(State, Reached), Fatal> {
        restore(&self.bucket, timeline, target).await
    }

    /// The time must restore a state that the primary had while the clock showed that time.
    async fn check_time(&self, timeline: Timeline, time: Timestamp) {
        let restored = self.restore(Some(timeline), Target::Time(time)).await;
        let (state, reached) = restored.unwrap_or_else(|error| panic!("{time}: {error}"));
        let is_right = self.observations.iter().enumerate().rev().any(|(place, seen)| {
            let next = self.observations.get(place + 1);
            let lasted = next.map_or(seen.at.elapsed(), |next| next.at - seen.at);
            // A base can have the time of the write itself, which is not rounded up.
            let is_current = seen.time.0 <= time.0 + 1 && time.since(seen.time) < lasted;
            seen.timeline == timeline && is_current && seen.state == state
        });
        assert!(is_right, "{time}: {reached:?}");
    }

    /// Holds a minute after any fault.
    pub(super) async fn check_reported_time(&self) {
        if let Some(reported) = self.site.status().restorable {
            self.check_time(reported.timeline, reported.until).await;
        }
    }

    /// Holds once the instance has had time to recover.
    pub(super) async fn check_recovered(&mut self) {
        let status = self.site.status();
        assert!(status.errors.is_empty() && !status.needs_base, "{status:?}");
        let reported = status.restorable.unwrap();
        let now = self.site.clock.now();
        assert!(
            now.since(reported.until) < MINUTE && reported.until.since(now) < MINUTE,
            "{now}: {status:?}"
        );
        self.check_time(reported.timeline, reported.until).await;
        self.check_time(reported.timeline, reported.from).await;
        assert_eq!(!status.rivals.is_empty(), self.has_other_history, "{status:?}");
        match self.restore(None, Target::Latest).await {
            Ok((state, _)) => {
                let mut recent =
                    self.observations.iter().rev().take_while(|seen| seen.at.elapsed() < MINUTE);
                assert!(!self.has_other_history && recent.any(|seen| seen.state == state));
            }
            Err(error) => assert!(
                self.has_other_history && error.message.id() == Some("timeline-ambiguous"),
                "{error}"
            ),
        }
        self.check_listing().await;
        self.check_deletions().await;
    }

    fn retained(&self) -> impl Iterator<Item = &Observation> {
        let newest_first = self.observations.iter().rev();
        newest_first.take_while(|seen| seen.at.elapsed() < self.site.retention)
    }

    /// Each state after the first restorable one is restorable too, or lies in a listed gap.
    async fn check_listing(&mut self) {
        let mut random = self.random.fork();
        let catalog = self.catalog().await;
        let ranges = catalog.usable_ranges();
        let gaps = catalog.gaps();
        let mut observations: Vec<_> =
            self.retained().filter(|seen| seen.at.elapsed() > MINUTE).collect();
        observations.retain(|seen| self.site.timelines.contains(&seen.timeline));
        observations.reverse();
        let runs: Vec<_> = observations
            .chunk_by(|one, next| has_state(&ranges, one) == has_state(&ranges, next))
            .collect();
        for lost in runs.iter().skip(1).filter(|run| !has_state(&ranges, run[0])) {
            let first = lost[0].time;
            let last = lost[lost.len() - 1].time;
            // The clock may have been stepped at one end of the gap, or within it.
            let is_listed = gaps.iter().any(|gap| {
                gap.from <= first && last <= gap.until
                    || gap.from.0.abs_diff(first.0) < 60_000
                    || gap.until.0.abs_diff(last.0) < 60_000
            });
            assert!(is_listed, "{first} to {last} is not in {gaps:?}");
        }
        observations.retain(|seen| {
            let mut listed =
                ranges.iter().filter(|range| (range.from()..=range.until).contains(&seen.time));
            listed.any(|range| has_state(std::slice::from_ref(range), seen))
        });
        for seen in random.choose_multiple(observations, SAMPLES) {
            let restored = self.restore(Some(seen.timeline), Target::Time(seen.time)).await;
            let (state, reached) =
                restored.unwrap_or_else(|error| panic!("{}: {error}", seen.time));
            assert!(
                state == seen.state || reached.is_time_ambiguous,
                "{}: {reached:?}",
                seen.index
            );
        }
    }

    /// Returns how many objects the instance has deleted since the last call.
    pub(super) async fn check_deletions(&self) -> usize {
        let deleted = std::mem::take(&mut *self.site.store.deleted.lock().unwrap());
        let catalog = self.catalog().await;
        let mut without_expiry: Catalog = catalog.clone();
        for name in &deleted {
            let mut own = self.site.timelines.iter();
            assert!(own.any(|timeline| name.contains(&timeline.to_string())), "{name} is foreign");
            if let Some(name) = name.strip_prefix("v1/") {
                without_expiry.add(name, 1, Default::default());
            }
        }
        let kept = catalog.ranges();
        let all = without_expiry.ranges();
        for seen in self.retained().filter(|seen| has_state(&all, seen)) {
            assert!(has_state(&kept, seen), "{} at {} has expired", seen.index, seen.time);
        }
        deleted.len()
    }
}
