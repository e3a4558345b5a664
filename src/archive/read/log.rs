//! Downloads the segments of a range ahead of their use, and yields each entry once. IO.

use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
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

const DOWNLOADS_MAX: usize = 12;
/// An instance notices a member's new version within this time.
const UPGRADE_NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// A segment, and the etcd versions that may have applied its entries.
type Source = (Object<Segment>, VersionRange);

pub(super) struct Log {
    downloads: BoxStream<'static, Result<(Source, Vec<u8>), Fatal>>,
    current: Option<(Source, std::vec::IntoIter<Record>)>,
    /// The last entry that was yielded.
    index: u64,
    fingerprint: Option<u64>,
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
        let downloads = downloads.buffered(DOWNLOADS_MAX);
        Self {
            downloads: downloads
                .map(|it| it.map_err(|_| Fatal::panicked())?)
                .boxed(),
            current: None,
            index: index.0,
            fingerprint: None,
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<(Record, VersionRange)>, Fatal> {
        loop {
            if let Some((source, records)) = &mut self.current
                && let Some(mut record) = records.find(|it| it.last() >= self.index)
            {
                let (segment, versions) = *source;
                if !self.continues_with(&record) {
                    let why = format!("it does not continue the log at entry {}", self.index);
                    return Err(damaged(&segment, &why));
                }
                record.entries.retain(|it| it.index > self.index);
                if let Some(last) = record.entries.last() {
                    (self.index, self.fingerprint) =
                        (last.index, Some(Fingerprint::of(&last.data).0));
                }
                return Ok(Some((record, versions)));
            }
            let Some((source, content)) = self.downloads.try_next().await? else {
                return Ok(None);
            };
            let records = segment::decode(&content).map_err(|error| damaged(&source.0, &error))?;
            self.current = Some((source, records.into_iter()));
        }
    }

    fn continues_with(&self, record: &Record) -> bool {
        let repeated = record.entries.iter().find(|it| it.index == self.index);
        let theirs = repeated
            .map(|it| Fingerprint::of(&it.data).0)
            .or(record.after_fingerprint);
        record.after <= self.index && theirs.zip(self.fingerprint).is_none_or(|it| it.0 == it.1)
    }
}
