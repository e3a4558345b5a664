//! Turns the runs that a replay needs into segments, and lists each run only when it is next. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, fatal};
use etcd_syncer_model::pipeline::VersionRange;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};

use crate::object::{Object, Segment};
use crate::read_error::{Obstacle, ReadError};
use crate::run::Run;
use crate::store::Store;

/// An instance notices a member's new version within this time.
const UPGRADE_NOTICED_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) segment: Object<Segment>,
    /// The position of the segment's run in its log.
    pub(super) place: usize,
    /// The etcd versions that may have applied its entries. `None` for a watch.
    pub(super) versions: Option<VersionRange>,
}

/// The part of a log that is to be read.
pub(super) struct Wanted {
    /// In log order.
    pub(super) log: Vec<Object<Run>>,
    /// Positions in `log`.
    pub(super) places: Vec<usize>,
    /// The segments that end before this index are not needed.
    pub(super) from: RaftIndex,
}

impl Wanted {
    /// Ends with an error at the first entry of a run that the store no longer has.
    pub(super) fn into_sources(
        mut self,
        store: Arc<Store>,
    ) -> BoxStream<'static, Result<Source, ReadError>> {
        let places = std::mem::take(&mut self.places);
        let wanted = Arc::new(self);
        let of_runs = stream::iter(places).then(move |place| {
            let wanted = Arc::clone(&wanted);
            let store = Arc::clone(&store);
            async move {
                stream::iter(match store.list_run(&wanted.log[place]).await {
                    Ok(segments) => wanted.sources_at(place, segments),
                    Err(error) => vec![Err(ReadError::new(Obstacle::Unavailable, error))],
                })
            }
        });
        of_runs.flatten().boxed()
    }

    fn sources_at(
        &self,
        place: usize,
        segments: Vec<Object<Segment>>,
    ) -> Vec<Result<Source, ReadError>> {
        let run = &self.log[place];
        let mut reached = run.content.after.max(self.from);
        let mut sources = Vec::new();
        for segment in segments {
            if segment.content.after > reached {
                break;
            }
            if segment.content.last >= self.from {
                reached = reached.max(segment.content.last);
                let versions = self.versions_of(segment.content, place);
                sources.push(Ok(Source { segment, place, versions }));
            }
        }
        if reached < run.content.last {
            sources.push(Err(missing(run, reached.next())));
        }
        sources
    }

    fn versions_of(&self, own: Segment, place: usize) -> Option<VersionRange> {
        let later = self.log[place + 1..].iter().map(|run| run.content);
        let soon = later.take_while(|later| {
            later.first_time.since(own.time) < UPGRADE_NOTICED_WITHIN
                && !later.first_time.is_step_back_from(own.time)
        });
        let versions = soon.filter_map(|later| later.versions).chain(own.versions);
        versions.reduce(VersionRange::union)
    }
}

fn missing(run: &Object<Run>, entry: RaftIndex) -> ReadError {
    let timeline = run.timeline;
    let error = fatal![
        Cause::Failed,
        "the archive no longer has the segment with entry {entry} of timeline {timeline}",
        hint = "`etcd-syncer archive --verify` lists the states that can still be restored"
    ]
    .with_id("archive-object-missing");
    ReadError::new(Obstacle::Missing, error).in_run(run)
}
