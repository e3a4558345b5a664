//! The runs of a timeline that a listing may omit, and their stored form. Pure.
//!
//! A summary is only a cache of an earlier listing. Whatever lies before, between and after its
//! chains is listed each time, so an expiry, a late upload into a gap and new segments need no new
//! summary.

use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::note::{Note, SummaryName};
use super::object::{Base, Object, Segment, Tag, Timeline, hexadecimal};
use super::run::{Run, count_segments};
use super::span::Span;

/// One request lists so many objects, so omitting fewer saves none.
pub(super) const PAGE_OBJECTS: usize = 1000;

/// Runs that follow each other without a gap, of which the first and the last are folded.
#[derive(Clone, Debug)]
pub(super) struct Chain {
    pub(super) span: Span,
    pub(super) runs: Vec<Object<Run>>,
}

impl Chain {
    /// `None` unless omitting the runs saves a request.
    fn of(unbroken: &[Object<Run>]) -> Option<Self> {
        let first = unbroken.iter().position(Object::is_folded)?;
        let last = unbroken.iter().rposition(Object::is_folded)?;
        let runs = &unbroken[first..=last];
        (count_segments(runs) >= PAGE_OBJECTS).then(|| Self {
            span: unbroken[first].span_through(&unbroken[last]),
            runs: runs.to_vec(),
        })
    }
}

/// The chains in the runs of one timeline. None begins before the timeline's first base, because an
/// earlier version or a bucket's rule may have deleted those segments.
fn chains<'a>(runs: impl Iterator<Item = &'a Object<Run>>, first_base: Option<Base>) -> Vec<Chain> {
    let Some(base) = first_base else {
        return Vec::new();
    };
    let has_expired = |run: &&Object<Run>| run.content.after < base.index || run.ends_before(base);
    let runs = runs.skip_while(has_expired).copied().collect_vec();
    let unbroken = runs.chunk_by(Object::is_followed_by);
    unbroken.filter_map(Chain::of).collect()
}

#[derive(Serialize, Deserialize)]
struct Stored {
    runs: Vec<StoredRun>,
}

#[derive(Serialize, Deserialize)]
struct StoredRun {
    /// Like the name of a segment with all of the run's entries, and the checksum of its last one.
    name: String,
    first_time: u64,
    segments: u32,
    bytes: u64,
    tag: String,
}

impl Catalog {
    pub(super) fn first_base_of(&self, timeline: Timeline) -> Option<Base> {
        self.bases_of(timeline).next().map(|base| base.content)
    }

    /// Adds the timeline's chains that `source` has. Returns the spans that remain to be listed.
    pub(super) fn take_chains(
        &mut self,
        timeline: Timeline,
        source: &Self,
        must_be_listed: impl Fn(&Object<Run>) -> bool,
    ) -> Vec<Span> {
        let runs = source.segments_of(timeline).filter(|run| !must_be_listed(run));
        let chains = chains(runs, self.first_base_of(timeline));
        for run in source.runs_within(timeline, &chains) {
            self.segments.insert(*run);
            self.tags.insert(run.id(), source.tag_of(run.id()));
        }
        Span::whole(timeline).around(chains.iter().map(|chain| chain.span))
    }

    /// Includes any segment that overlaps a chain, because no listing would show it.
    fn runs_within(
        &self,
        timeline: Timeline,
        chains: &[Chain],
    ) -> impl Iterator<Item = &Object<Run>> {
        self.segments_of(timeline).filter(|run| {
            let span = run.span();
            chains.iter().any(|chain| chain.span.encloses(&span))
        })
    }

    /// In order.
    pub(super) fn all_chains(&self) -> Vec<Chain> {
        let timelines = self.timelines().into_iter();
        timelines
            .flat_map(|timeline| chains(self.segments_of(timeline), self.first_base_of(timeline)))
            .collect()
    }

    /// The chains for a stored summary. If the timeline is being recorded, they end before its last
    /// base. They then change only around a base, and the latest state never rests on them.
    pub(super) fn chains_to_store(&self, timeline: Timeline, is_recorded: bool) -> Vec<Chain> {
        let last_base = self.bases_of(timeline).next_back().map(|base| base.content);
        let is_settled = |run: &&Object<Run>| {
            last_base.filter(|_| is_recorded).is_none_or(|base| run.ends_before(base))
        };
        let settled = self.segments_of(timeline).take_while(is_settled);
        chains(settled, self.first_base_of(timeline))
    }

    /// The timeline's stored summaries, the oldest first.
    pub(super) fn summaries_of(&self, of: Timeline) -> impl Iterator<Item = SummaryName> {
        self.notes.iter().filter_map(move |note| match note {
            Note::Summary { timeline, name } => (*timeline == of).then_some(*name),
            Note::Link { .. }
            | Note::Join { .. }
            | Note::Verdict { .. }
            | Note::Retention { .. } => None,
        })
    }

    /// The timeline's newest summary, unless the runs in `known` already derive from it.
    pub(super) fn unread_summary(&self, timeline: Timeline, known: &Self) -> Option<SummaryName> {
        let newest = self.summaries_of(timeline).last()?;
        let read = known.read_summaries.get(&timeline);
        read.is_none_or(|read| read.name != newest).then_some(newest)
    }

    pub(super) fn encode_summary(
        &self,
        timeline: Timeline,
        chains: &[Chain],
    ) -> serde_json::Result<Vec<u8>> {
        let runs = self.runs_within(timeline, chains).map(|run| StoredRun {
            name: run.with_content(run.content.as_one_segment()).to_string(),
            first_time: run.content.first_time.0,
            segments: run.content.segments,
            bytes: run.bytes,
            tag: format!("{:016x}", self.tag_of(run.id()).0),
        });
        serde_json::to_vec(&Stored { runs: runs.collect() })
    }

    /// `None` if the content is damaged.
    pub(super) fn decode_summary(
        timeline: Timeline,
        name: SummaryName,
        content: &[u8],
    ) -> Option<Self> {
        let stored: Stored = serde_json::from_slice(content).ok()?;
        let mut summary = Self::default();
        for stored in stored.runs {
            let mut run =
                Object::<Run>::from(Object::<Segment>::parse(&stored.name, stored.bytes)?);
            run.content.first_time = Timestamp(stored.first_time);
            run.content.segments = stored.segments;
            let is_possible = run.timeline == timeline
                && run.content.after <= run.content.last
                && run.content.first_time <= run.content.time
                && run.content.segments > 0;
            if !is_possible {
                return None;
            }
            summary.segments.insert(run);
            summary.tags.insert(run.id(), Tag(hexadecimal(&stored.tag)?));
        }
        name.is_of(content).then_some(summary)
    }
}
