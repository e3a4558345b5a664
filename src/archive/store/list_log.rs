//! Lists the segments of one timeline, and omits those that a summary describes. IO.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Fatal;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;

use super::service::Operation;
use super::{Store, directory, directory_of};
use crate::catalog::Catalog;
use crate::note::{Note, SummaryName};
use crate::object::{Content as _, Object, Segment, Timeline};
use crate::run::{RUN_SEGMENTS_MAX, Run};
use crate::span::{Place, Span};

/// By this factor a listing starts further back, until it has the segment with a given index.
const LOOK_BACK_FACTOR: u64 = 64;
/// The summary of ten years has about 3 MiB.
const SUMMARY_BYTES_MAX: u64 = 64 << 20;
const FILE_REQUESTS_MAX: usize = 8;

/// The first segments of a span.
struct Batch {
    catalog: Catalog,
    rest: Option<Span>,
}

impl Store {
    pub(crate) async fn list_span(&self, span: Span) -> Result<Catalog, Fatal> {
        Ok(self.list_batch(span, usize::MAX).await?.catalog)
    }

    /// The segments that the store now has in place of the run, in log order.
    pub(crate) async fn list_run(&self, run: &Object<Run>) -> Result<Vec<Object<Segment>>, Fatal> {
        if let Some(segment) = run.segment() {
            return Ok(vec![segment]);
        }
        let listed = self.list_span(run.span()).await?;
        let segments = listed.unfolded_segments();
        Ok(segments.filter(|segment| segment.content.last <= run.content.last).collect())
    }

    /// The segments from the one that contains `index` on, and some before that one.
    pub(crate) async fn list_from(
        &self,
        timeline: Timeline,
        index: RaftIndex,
    ) -> Result<Catalog, Fatal> {
        let mut look_back = LOOK_BACK_FACTOR;
        loop {
            let after = RaftIndex(index.0.saturating_sub(look_back));
            let listed = self.list_span(Span::after_index(timeline, after)).await?;
            let first = listed.segments.first();
            if after.0 == 0 || first.is_some_and(|first| first.content.after < index) {
                return Ok(listed);
            }
            look_back = look_back.saturating_mul(LOOK_BACK_FACTOR);
        }
    }

    /// Adds a long span in batches, and folds each, so that its segments never fill the memory.
    pub(super) async fn list_and_fold(&self, span: Span, into: &mut Catalog) -> Result<(), Fatal> {
        let mut unlisted = Some(span);
        while let Some(span) = unlisted {
            let batch = self.list_batch(span, RUN_SEGMENTS_MAX as usize).await?;
            let is_long = batch.catalog.segments.len() >= RUN_SEGMENTS_MAX as usize;
            into.extend(batch.catalog);
            if is_long {
                into.fold();
            }
            unlisted = batch.rest;
        }
        Ok(())
    }

    /// A bucket lists its names in order, so its listing can end early. A directory's cannot.
    async fn list_batch(&self, span: Span, segments_max: usize) -> Result<Batch, Fatal> {
        let log = &Path::from(format!("{}/{}", directory_of(span.timeline), Segment::DIRECTORY));
        if let Some((root, until)) = self.directory.as_ref().zip(span.until) {
            let catalog = self.list_files(root, log, span.from..until).await?;
            let rest = None;
            return Ok(Batch { catalog, rest });
        }
        let path_of = |place: Place| Path::from(format!("{log}/{place}"));
        let offset = &path_of(span.from);
        let end = &span.until.map(path_of);
        let is_ordered = self.directory.is_none();
        let listing = self.request(Operation::List, |objects| async move {
            let mut listing = objects.list_with_offset(Some(log), offset);
            let mut batch = Batch { catalog: Catalog::default(), rest: None };
            while let Some(found) = self.silence.wait(listing.try_next()).await? {
                // Azure's emulator ignores the offset.
                if found.location <= *offset {
                    continue;
                }
                if end.as_ref().is_some_and(|end| found.location >= *end) {
                    break;
                }
                if is_ordered && batch.catalog.segments.len() >= segments_max {
                    let name = found.location.as_ref().split_once('/');
                    let next = name.and_then(|(_, name)| Object::<Segment>::parse(name, 0));
                    if let Some(from) = next.map(|next| Place::of(next.content)) {
                        batch.rest = Some(Span { from, ..span });
                        break;
                    }
                }
                if let Err(error) = self.add_to(&mut batch.catalog, &found) {
                    return Ok(Err(error));
                }
            }
            Ok(Ok(batch))
        });
        listing.await.map_err(|error| self.listing_failed(&error))?
    }

    /// Reads all names in the directory, but the attributes only of the wanted files.
    async fn list_files(
        &self,
        root: &std::path::Path,
        log: &Path,
        places: std::ops::Range<Place>,
    ) -> Result<Catalog, Fatal> {
        let path = root.join(log.as_ref());
        let wanted = places.start.to_string()..places.end.to_string();
        let reading = tokio::task::spawn_blocking(move || directory::names_in(&path, &wanted));
        let names = reading.await.map_err(|_| Fatal::panicked())?;
        let names = &names.map_err(|error| self.listing_failed(&error))?;
        let listing = self.request(Operation::List, |objects| async move {
            let requests = names.iter().map(|name| {
                let objects = objects.clone();
                let path = Path::from(format!("{log}/{name}"));
                async move {
                    match objects.head(&path).await {
                        Err(object_store::Error::NotFound { .. }) => Ok(None),
                        found => found.map(Some),
                    }
                }
            });
            let found = stream::iter(requests.collect_vec()).buffer_unordered(FILE_REQUESTS_MAX);
            Ok(found.try_collect::<Vec<_>>().await?)
        });
        let found = listing.await.map_err(|error| self.listing_failed(&error))?;
        let mut catalog = Catalog::default();
        for found in found.iter().flatten() {
            self.add_to(&mut catalog, found)?;
        }
        Ok(catalog)
    }

    /// `None` if the summary is damaged, cold, unavailable or has just been replaced. The runs that
    /// are known already, and a listing of all others, then stand in.
    pub(crate) async fn read_summary(
        &self,
        timeline: Timeline,
        name: SummaryName,
    ) -> Option<Catalog> {
        let path = &self.note_path(&Note::Summary { timeline, name });
        let reading = self.request(Operation::Other, |objects| async move {
            let found = self.silence.wait(objects.get(path)).await?;
            if found.meta.size > SUMMARY_BYTES_MAX {
                return Ok(None);
            }
            self.silence.wait(found.bytes()).await.map(Some)
        });
        let why = match reading.await {
            Ok(content) => {
                let summary =
                    content.and_then(|content| Catalog::decode_summary(timeline, name, &content));
                if summary.is_some() {
                    return summary;
                }
                "it is damaged".to_owned()
            }
            Err(error) => self.failed("read it", &error).message.cause().to_string(),
        };
        tracing::warn!("not using the summary of timeline {timeline}: {why}");
        None
    }
}
