//! Lists an archive, or the part of it that is needed. IO.

use std::collections::VecDeque;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_base::time::Timestamp;
use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;
use object_store::path::Path;

use super::key_checks::Agreement;
use super::service::Operation;
use super::{
    LONG_TERM, NOTES, OBJECTS, OF_ENCRYPTED, Store, Tail, WATCHED, directory_of, object_path,
};
use crate::catalog::Catalog;
use crate::note::Note;
use crate::object::{
    Base, Content as _, ENCRYPTED_EXTENSION, Object, Segment, Tag, Timeline, is_object,
};
use crate::restore_point::Target;

/// Bounds the search for other streams in a bucket that has other data too.
const SEARCHED_DIRECTORIES_MAX: usize = 50;
/// By this factor a listing starts further back, until it has the segment with a given index.
const LOOK_BACK_FACTOR: u64 = 64;

/// An archive without its segments and its long-term bases.
struct Outline {
    /// Includes those without a base.
    timelines: Vec<Timeline>,
    catalog: Catalog,
}

/// A part of the archive. Each has all notes, and the bases of the timelines whose segments it has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    All,
    Tail(Tail),
    /// The segments whose names sort after this one's. Those of an idle primary share one index.
    After(Object<Segment>),
}

impl Part {
    pub(crate) fn includes_base(self, base: &Object<Base>) -> bool {
        match self {
            Self::All => true,
            Self::Tail(Tail { timeline, .. }) | Self::After(Object { timeline, .. }) => {
                base.timeline == timeline && !base.is_long_term
            }
        }
    }

    pub(crate) fn includes_segment(self, segment: &Object<Segment>) -> bool {
        match self {
            Self::All => true,
            Self::Tail(tail) => {
                segment.timeline == tail.timeline && segment.content.after >= tail.after
            }
            // Comparing the indexes first spares formatting most names.
            Self::After(offset) => {
                segment.timeline == offset.timeline
                    && segment.content.after >= offset.content.after
                    && object_path(segment) > object_path(&offset)
            }
        }
    }
}

pub(crate) struct Listing {
    pub(crate) catalog: Catalog,
    /// The time of the oldest base that has a log, even if the catalog omits that base.
    pub(crate) log_begins: Option<Timestamp>,
}

impl Listing {
    pub(crate) fn of(catalog: Catalog) -> Self {
        let log_begins = catalog.bases.iter().map(|base| base.content.time).min();
        Self {
            catalog,
            log_begins,
        }
    }
}

impl Store {
    pub async fn list(&self) -> Result<Catalog, Fatal> {
        if matches!(*self.agreement.borrow(), Agreement::IsPlain) {
            return Err(self.not_encrypted());
        }
        let mut catalog = self.list_directory(OBJECTS, None).await?;
        catalog.extend(self.list_watches().await?);
        catalog.extend(self.list_directory(LONG_TERM, None).await?);
        // A timeline's first note is stored before its base, so this order cannot miss the note.
        catalog.extend(self.list_directory(NOTES, None).await?);
        self.note_listing(&catalog);
        self.check_agreement()?;
        Ok(catalog)
    }

    pub(crate) async fn list_part(&self, part: Part) -> Result<Catalog, Fatal> {
        let (timeline, mut catalog) = match part {
            Part::All => return self.list().await,
            Part::Tail(tail) => (tail.timeline, self.list_segments(tail).await?),
            Part::After(segment) => (segment.timeline, self.list_after(&segment).await?),
        };
        catalog.extend(self.list_bases(timeline).await?);
        catalog.extend(self.list_notes().await?);
        Ok(catalog)
    }

    pub(crate) async fn list_bases(&self, timeline: Timeline) -> Result<Catalog, Fatal> {
        let bases = format!("{}/{}", directory_of(timeline), Base::DIRECTORY);
        self.list_directory(&bases, None).await
    }

    pub(crate) async fn list_segments(&self, tail: Tail) -> Result<Catalog, Fatal> {
        let log = format!("{}/{}", directory_of(tail.timeline), Segment::DIRECTORY);
        let offset = Path::from(format!("{log}/{:016}", tail.after.0));
        self.list_directory(&log, Some(&offset)).await
    }

    /// The segments of the same timeline whose names sort after this one's.
    pub(crate) async fn list_after(&self, segment: &Object<Segment>) -> Result<Catalog, Fatal> {
        let log = format!("{}/{}", directory_of(segment.timeline), Segment::DIRECTORY);
        self.list_directory(&log, Some(&object_path(segment))).await
    }

    pub(crate) async fn list_watches(&self) -> Result<Catalog, Fatal> {
        self.list_directory(WATCHED, None).await
    }

    pub(crate) async fn list_notes(&self) -> Result<Catalog, Fatal> {
        self.list_directory(NOTES, None).await
    }

    async fn list_directory(&self, name: &str, offset: Option<&Path>) -> Result<Catalog, Fatal> {
        let prefix = &Path::from(name);
        let listing = self.request(Operation::List, |objects| async move {
            let mut listing = match offset {
                Some(offset) => objects.list_with_offset(Some(prefix), offset),
                None => objects.list(Some(prefix)),
            };
            let mut catalog = Catalog::default();
            while let Some(found) = self.silence.wait(listing.try_next()).await? {
                // Azure's emulator ignores the offset.
                let is_wanted = offset.is_none_or(|offset| found.location > *offset);
                if is_wanted && let Err(error) = self.add_to(&mut catalog, &found) {
                    return Ok(Err(error));
                }
            }
            Ok(Ok(catalog))
        });
        listing
            .await
            .map_err(|error| self.failed("list the archive", &error))?
    }

    /// Without a key file, this fails at any trace of an encrypted archive.
    fn add_to(&self, catalog: &mut Catalog, found: &ObjectMeta) -> Result<(), Fatal> {
        let path = found.location.as_ref();
        let is_encrypted = self.is_encrypted();
        match path.split_once('/') {
            Some((OBJECTS | WATCHED | LONG_TERM, name)) => {
                if name.ends_with(ENCRYPTED_EXTENSION) == is_encrypted || !is_object(name) {
                    let tag = Tag::of(found.e_tag.as_deref(), found.size);
                    catalog.add(name, found.size, tag);
                } else if is_encrypted {
                    catalog.plain.get_or_insert_with(|| path.to_owned());
                } else {
                    return Err(self.note_needs_key(path));
                }
            }
            Some((NOTES, name)) => {
                let of_encrypted = name.strip_prefix(OF_ENCRYPTED);
                // A later version may write other notes.
                let note = Note::parse(of_encrypted.unwrap_or(name));
                if of_encrypted.is_some() == is_encrypted {
                    catalog.notes.extend(note);
                } else if !is_encrypted && note.is_some() {
                    return Err(self.note_needs_key(path));
                }
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    /// The error for a listing without any object. It names the archives that the location has.
    pub(crate) async fn not_found(&self) -> Fatal {
        let location = &self.location;
        let stream = self.stream.in_quotes();
        let mut text = message!["{location} contains no archive of stream {stream}"];
        let streams = self.find_streams().await.unwrap_or_else(|error| {
            tracing::warn!("cannot look for other streams: {}", error.message.cause());
            Vec::new()
        });
        for found in &streams {
            let Some((url, name)) = location.of_stream_at(found.as_ref()) else {
                continue;
            };
            // A bucket with versions may still list the directories of deleted objects.
            if name == self.stream && found.parts().count() == 1 {
                continue;
            }
            text = text.with_hint(format!(
                "it contains one with --archive {} --stream {}",
                url.to_string().in_quotes(),
                name.in_quotes()
            ));
        }
        if streams.is_empty() {
            text = text.with_hint(
                "check --archive and --stream, and the status of the instance that writes the \
                 archive",
            );
        }
        if self.directory.is_none() {
            text = text.with_hint(
                "if a bucket with versions or Object Lock has had the archive, a deletion has only \
                 hidden the objects; remove their delete markers",
            );
        }
        Fatal::new(Cause::Failed, text).with_id("archive-not-found")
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
            let listed = self.list_segments(Tail { timeline, after }).await?;
            let first = listed.segments.first();
            if after.0 == 0 || first.is_some_and(|first| first.content.after < index) {
                return Ok(listed);
            }
            look_back = look_back.saturating_mul(LOOK_BACK_FACTOR);
        }
    }

    async fn list_outline(&self) -> Result<Outline, Fatal> {
        let mut timelines = Vec::new();
        for format in [OBJECTS, WATCHED] {
            let names = self.list_subdirectories(&Path::from(format)).await?;
            timelines.extend(
                names
                    .iter()
                    .filter_map(|name| Timeline::parse(name.filename()?).ok()),
            );
        }
        let mut catalog = Catalog::default();
        for timeline in &timelines {
            catalog.extend(self.list_bases(*timeline).await?);
        }
        catalog.extend(self.list_notes().await?);
        Ok(Outline { timelines, catalog })
    }

    /// Lists enough to show whether the archive is encrypted, and with which keys. The bases show
    /// that, because each new key causes one.
    pub(crate) async fn list_for_key_checks(&self) -> Result<Catalog, Fatal> {
        if self.check_agreement().is_ok() {
            let outline = self.list_outline().await?.catalog;
            // A complete listing may have found a disagreement meanwhile.
            if outline.has_objects() && self.check_agreement().is_ok() {
                self.note_listing(&outline);
                return Ok(outline);
            }
        }
        self.list().await
    }

    /// Lists the notes, and each timeline from its last usable base on. That shows where each
    /// history ends, with as many requests for an old archive as for a new one.
    pub async fn list_ends(&self) -> Result<Catalog, Fatal> {
        let Outline {
            timelines,
            mut catalog,
        } = self.list_outline().await?;
        if !catalog.has_objects() && catalog.plain.is_some() {
            return Err(self.not_encrypted());
        }
        let unusable = catalog.unusable();
        for timeline in timelines {
            let last = catalog
                .bases_of(timeline)
                .rfind(|base| !unusable.contains(&base.id()));
            let index = last.map(|base| base.content.index).unwrap_or_default();
            catalog
                .bases
                .retain(|base| base.timeline != timeline || base.content.index >= index);
            catalog.extend(self.list_from(timeline, index).await?);
        }
        Ok(catalog)
    }

    /// Omits the older part of a long history, which `target` and the states after it do not need.
    pub(crate) async fn list_for(&self, target: Target) -> Result<Listing, Fatal> {
        let Outline {
            timelines,
            catalog: outline,
        } = self.list_outline().await?;
        let mut listing = Listing::of(outline.clone());
        for timeline in timelines {
            if let Some(needed) = outline.needed_for(timeline, target) {
                let after = needed.list_after;
                let log = self.list_segments(Tail { timeline, after }).await?;
                let first = log.segments.first();
                if first.is_some_and(|first| first.content.after <= needed.first_base.content.index)
                {
                    let bases = &mut listing.catalog.bases;
                    bases.retain(|base| base.timeline != timeline || *base >= needed.first_base);
                    listing.catalog.extend(log);
                    continue;
                }
            }
            let after = RaftIndex(0);
            listing
                .catalog
                .extend(self.list_segments(Tail { timeline, after }).await?);
        }
        listing
            .catalog
            .extend(self.list_directory(LONG_TERM, None).await?);
        Ok(listing)
    }

    async fn list_subdirectories(&self, parent: &Path) -> Result<Vec<Path>, Fatal> {
        let listing = self.request(Operation::List, |objects| async move {
            self.silence
                .wait(objects.list_with_delimiter(Some(parent)))
                .await
        });
        let listed = listing
            .await
            .map_err(|error| self.failed("list the archive", &error))?;
        Ok(listed.common_prefixes)
    }

    /// The directories below the location that contain the archive of a stream.
    async fn find_streams(&self) -> Result<Vec<Path>, Fatal> {
        let root = Self::open(&self.location, "").map_err(|why| Fatal::new(Cause::Failed, why))?;
        let mut unsearched = VecDeque::from([Path::default()]);
        let mut streams = Vec::new();
        for _ in 0..SEARCHED_DIRECTORIES_MAX {
            let Some(directory) = unsearched.pop_front() else {
                break;
            };
            let children = root.list_subdirectories(&directory).await?;
            let is_format =
                |child: &Path| matches!(child.filename(), Some(OBJECTS | WATCHED | LONG_TERM));
            if children.iter().any(is_format) {
                streams.push(directory);
            } else {
                unsearched.extend(children);
            }
        }
        Ok(streams)
    }
}
