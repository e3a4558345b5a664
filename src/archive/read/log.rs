//! Downloads and decodes the segments of a range ahead of their use, and yields each entry once.
//! IO.

use std::future::ready;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::archive::catalog::Range;
use crate::archive::object::{Object, Segment};
use crate::archive::segment;
use crate::archive::store::{Store, damaged};
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::RaftIndex;
use crate::etcd::pb::archivepb::Record;
use crate::exit::Fatal;
use crate::pipeline::VersionRange;
use crate::pipeline::entry::{self, Entry, EntryError};

const DOWNLOADS_MAX: usize = 12;
/// An instance notices a member's new version within this time.
const UPGRADE_NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// A segment, and the etcd versions that may have applied its entries.
type Source = (Object<Segment>, VersionRange);

/// A record, with its entries moved out and decoded.
pub(super) struct Arrival {
    pub(super) record: Record,
    pub(super) entries: Vec<(Fingerprint, Result<Entry, EntryError>)>,
    pub(super) versions: VersionRange,
    segment: Object<Segment>,
}

pub(super) struct Log {
    segments: BoxStream<'static, Result<Vec<Arrival>, Fatal>>,
    current: std::vec::IntoIter<Arrival>,
    /// The last entry that was yielded.
    index: u64,
    fingerprint: Option<Fingerprint>,
}

impl Log {
    pub(super) fn after(store: &Store, range: &Range<'_>, index: RaftIndex) -> Self {
        let all = range
            .segments
            .iter()
            .enumerate()
            .filter(|it| it.1.content.last >= index);
        let sources = all.map(|(place, segment)| {
            let own = segment.content;
            let later = range.segments[place..].iter().map(|it| it.content);
            let soon = later.take_while(|it| it.time.since(own.time) < UPGRADE_NOTICED_WITHIN);
            (
                **segment,
                soon.map(|it| it.versions)
                    .fold(own.versions, VersionRange::union),
            )
        });
        let (sources, store): (Vec<Source>, _) = (sources.collect(), store.clone());
        let downloads = stream::iter(sources).map(move |source| {
            let (store, mut content) = (store.clone(), Vec::new());
            AbortOnDropHandle::new(tokio::spawn(async move {
                store
                    .get(source.0, &mut content)
                    .await
                    .map(|()| (source, content))
            }))
        });
        let downloads = downloads
            .buffered(DOWNLOADS_MAX)
            .map(|it| it.map_err(|_| Fatal::panicked())?);
        Self {
            segments: decode_ahead(downloads.boxed()),
            current: Vec::new().into_iter(),
            index: index.0,
            fingerprint: None,
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Arrival>, Fatal> {
        loop {
            let is_needed = |it: &Arrival| it.record.after + it.entries.len() as u64 >= self.index;
            if let Some(arrival) = self.current.find(is_needed) {
                return self.append(arrival).map(Some);
            }
            let Some(next) = self.segments.try_next().await? else {
                return Ok(None);
            };
            self.current = next.into_iter();
        }
    }

    /// Drops the entries that were yielded before.
    fn append(&mut self, mut arrival: Arrival) -> Result<Arrival, Fatal> {
        let Arrival {
            record, entries, ..
        } = &mut arrival;
        let known =
            usize::try_from(self.index.saturating_sub(record.after)).unwrap_or(entries.len());
        let theirs = entries
            .drain(..known)
            .next_back()
            .map(|it| it.0)
            .or(record.after_fingerprint.map(Fingerprint));
        if record.after > self.index || theirs.zip(self.fingerprint).is_some_and(|it| it.0 != it.1)
        {
            let why = format!("it does not continue the log at entry {}", self.index);
            return Err(damaged(&arrival.segment, &why));
        }
        self.index += entries.len() as u64;
        self.fingerprint = entries.last().map(|it| it.0).or(self.fingerprint);
        Ok(arrival)
    }
}

/// Uses one thread for all segments, because the allocator retains memory for each thread.
fn decode_ahead(
    mut downloads: BoxStream<'static, Result<(Source, Vec<u8>), Fatal>>,
) -> BoxStream<'static, Result<Vec<Arrival>, Fatal>> {
    let (sender, mut receiver) = mpsc::channel(1);
    let decoding = async move {
        while let Ok(permit) = sender.reserve().await {
            let next = tokio::select! {
                next = downloads.next() => next,
                () = sender.closed() => None,
            };
            let Some(next) = next else { return };
            permit.send(next.and_then(|(source, content)| decode(source, &content)));
        }
    };
    let thread = tokio::task::spawn_blocking(|| Handle::current().block_on(decoding));
    // A panic must not pass for the end of the log.
    let panic =
        stream::once(thread).filter_map(|it| ready(it.err().map(|_| Err(Fatal::panicked()))));
    let decoded = stream::poll_fn(move |context| receiver.poll_recv(context));
    decoded.chain(panic).boxed()
}

fn decode((segment, versions): Source, content: &[u8]) -> Result<Vec<Arrival>, Fatal> {
    let records = segment::decode(content).map_err(|error| damaged(&segment, &error))?;
    let arrivals = records.into_iter().map(|mut record| {
        let entries = std::mem::take(&mut record.entries).into_iter();
        let entries = entries.map(|it| (Fingerprint::of(&it.data), entry::decode(&it.into())));
        Arrival {
            record,
            entries: entries.collect(),
            segment,
            versions,
        }
    });
    Ok(arrivals.collect())
}
