//! Lists an archive, or the part of it that is needed. IO.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_base::time::Timestamp;
use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;
use object_store::path::Path;

use super::key_checks::Agreement;
use super::service::Operation;
use super::{LONG_TERM, NOTES, OBJECTS, OF_ENCRYPTED, Store, WATCHED, directory_of};
use crate::catalog::{Catalog, ReadSummary};
use crate::note::Note;
use crate::object::{Base, Content as _, ENCRYPTED_EXTENSION, Object, Tag, Timeline, is_object};
use crate::restore_point::Target;
use crate::run::Run;
use crate::span::Span;

/// Bounds the search for other streams in a bucket that has other data too.
const SEARCHED_DIRECTORIES_MAX: usize = 50;

/// An archive without its segments.
struct Outline {
    /// Includes those without a base.
    timelines: Vec<Timeline>,
    catalog: Catalog,
}

pub(crate) struct Listing {
    pub(crate) catalog: Catalog,
    /// The time of the oldest base that has a log, even if the catalog omits that base.
    pub(crate) log_begins: Option<Timestamp>,
}

impl Listing {
    pub(crate) fn of(catalog: Catalog) -> Self {
        let log_begins = catalog.bases.iter().map(|base| base.content.time).min();
        Self { catalog, log_begins }
    }
}

impl Store {
    /// Lists every object. For an old archive, that takes minutes and much memory.
    pub async fn list(&self) -> Result<Catalog, Fatal> {
        self.check_is_not_plain()?;
        let mut catalog = self.list_directory(OBJECTS).await?;
        catalog.extend(self.list_watches().await?);
        catalog.extend(self.list_directory(LONG_TERM).await?);
        // A timeline's first note is stored before its base, so this order cannot miss the note.
        catalog.extend(self.list_notes().await?);
        self.accept(catalog)
    }

    fn check_is_not_plain(&self) -> Result<(), Fatal> {
        match *self.agreement.borrow() {
            Agreement::IsPlain => Err(self.not_encrypted()),
            Agreement::Unknown | Agreement::Agrees | Agreement::NeedsKey(_) => Ok(()),
        }
    }

    /// Fails if a listing of all timelines disagrees with this store about encryption.
    fn accept(&self, catalog: Catalog) -> Result<Catalog, Fatal> {
        self.note_listing(&catalog);
        self.check_agreement()?;
        Ok(catalog)
    }

    pub(crate) async fn list_bases(&self, timeline: Timeline) -> Result<Catalog, Fatal> {
        let bases = format!("{}/{}", directory_of(timeline), Base::DIRECTORY);
        self.list_directory(&bases).await
    }

    pub(crate) async fn list_watches(&self) -> Result<Catalog, Fatal> {
        self.list_directory(WATCHED).await
    }

    pub(crate) async fn list_notes(&self) -> Result<Catalog, Fatal> {
        self.list_directory(NOTES).await
    }

    /// See [`Catalog::distrusted_members`].
    pub async fn distrusted_members(&self) -> Result<BTreeSet<MemberId>, Fatal> {
        Ok(self.list_notes().await?.distrusted_members())
    }

    async fn list_directory(&self, name: &str) -> Result<Catalog, Fatal> {
        let prefix = &Path::from(name);
        let listing = self.request(Operation::List, |objects| async move {
            let mut listing = objects.list(Some(prefix));
            let mut catalog = Catalog::default();
            while let Some(found) = self.silence.wait(listing.try_next()).await? {
                if let Err(error) = self.add_to(&mut catalog, &found) {
                    return Ok(Err(error));
                }
            }
            Ok(Ok(catalog))
        });
        listing.await.map_err(|error| self.listing_failed(&error))?
    }

    pub(super) fn listing_failed(&self, error: &io::Error) -> Fatal {
        self.failed("list the archive", error)
    }

    /// Without a key file, this fails at any trace of an encrypted archive.
    pub(super) fn add_to(&self, catalog: &mut Catalog, found: &ObjectMeta) -> Result<(), Fatal> {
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

    /// Omits the long-term bases.
    async fn list_outline(&self) -> Result<Outline, Fatal> {
        let mut timelines = Vec::new();
        for format in [OBJECTS, WATCHED] {
            let names = self.list_subdirectories(&Path::from(format)).await?;
            timelines
                .extend(names.iter().filter_map(|name| Timeline::parse(name.filename()?).ok()));
        }
        let mut catalog = Catalog::default();
        // A timeline's first note is stored before its base, so this order cannot miss the note.
        for timeline in &timelines {
            catalog.extend(self.list_bases(*timeline).await?);
        }
        catalog.extend(self.list_notes().await?);
        Ok(Outline { timelines, catalog })
    }

    /// The outline with the long-term bases.
    async fn list_without_segments(&self) -> Result<Outline, Fatal> {
        self.check_is_not_plain()?;
        let mut outline = self.list_outline().await?;
        let long_term = self.list_directory(LONG_TERM).await?;
        outline.catalog.extend(long_term);
        Ok(outline)
    }

    /// True if no timeline has a base.
    pub(crate) async fn has_no_base(&self) -> Result<bool, Fatal> {
        Ok(self.list_outline().await?.catalog.bases.is_empty())
    }

    /// Lists enough to show whether the archive is encrypted, and with which keys. The bases show
    /// that, because each new key causes one.
    pub(crate) async fn list_for_key_checks(&self) -> Result<Catalog, Fatal> {
        if self.check_agreement().is_ok() {
            let outline = self.list_outline().await?.catalog;
            // A listing of the segments may have found a disagreement meanwhile.
            if outline.has_objects() && self.check_agreement().is_ok() {
                self.note_listing(&outline);
                return Ok(outline);
            }
        }
        self.list_summarised(&Catalog::default()).await
    }

    /// Describes the whole archive, but takes its long chains of runs from the stored summaries, or
    /// from `known` if that has already read them.
    pub(crate) async fn list_summarised(&self, known: &Catalog) -> Result<Catalog, Fatal> {
        let Outline { timelines, mut catalog } = self.list_without_segments().await?;
        for timeline in timelines {
            let mut summary = None;
            if let Some(name) = catalog.unread_summary(timeline, known) {
                summary = self.read_summary(timeline, name).await;
                let is_intact = summary.is_some();
                let read = ReadSummary { name, is_intact };
                catalog.read_summaries.insert(timeline, read);
            }
            let source = summary.as_ref().unwrap_or(known);
            for span in catalog.take_chains(timeline, source, |_| false) {
                self.list_and_fold(span, &mut catalog).await?;
            }
        }
        self.accept(catalog)
    }

    /// Lists the bases and notes, and each timeline at least from its last usable base on. That
    /// shows where each history ends, but may omit the log between earlier bases.
    pub async fn list_ends(&self) -> Result<Catalog, Fatal> {
        let Outline { timelines, mut catalog } = self.list_without_segments().await?;
        let unusable = catalog.unusable();
        for timeline in timelines {
            if self.add_summarised(&mut catalog, timeline, |_| false).await? {
                continue;
            }
            let last = catalog.bases_of(timeline).rfind(|base| !unusable.contains(&base.id()));
            let index = last.map(|base| base.content.index).unwrap_or_default();
            catalog.extend(self.list_from(timeline, index).await?);
        }
        self.accept(catalog)
    }

    /// Has each segment around the time of `target` on its own. Of a long timeline without a
    /// summary, this omits the older part, which `target` and the states after it do not need.
    pub(crate) async fn list_for(&self, target: Target) -> Result<Listing, Fatal> {
        let Outline { timelines, catalog: outline } = self.list_outline().await?;
        let has_target = |run: &Object<Run>| match target {
            Target::Time(time) => (run.content.first_time..=run.content.time).contains(&time),
            Target::Latest | Target::Revision(_) => false,
        };
        let mut listing = Listing::of(outline.clone());
        let catalog = &mut listing.catalog;
        for timeline in timelines {
            if self.add_summarised(catalog, timeline, has_target).await? {
                continue;
            }
            if let Some(needed) = outline.needed_for(timeline, target, |base| self.has_key_of(base))
            {
                let span = Span::after_index(timeline, needed.list_after);
                let log = self.list_span(span).await?;
                let first = log.segments.first();
                if first.is_some_and(|first| first.content.after <= needed.first_base.content.index)
                {
                    let bases = &mut catalog.bases;
                    bases.retain(|base| base.timeline != timeline || *base >= needed.first_base);
                    catalog.extend(log);
                    continue;
                }
            }
            catalog.extend(self.list_span(Span::whole(timeline)).await?);
        }
        catalog.extend(self.list_directory(LONG_TERM).await?);
        Ok(listing)
    }

    /// Adds the timeline's whole log. Returns false, and adds nothing, if it has no summary.
    async fn add_summarised(
        &self,
        catalog: &mut Catalog,
        timeline: Timeline,
        must_be_listed: impl Fn(&Object<Run>) -> bool,
    ) -> Result<bool, Fatal> {
        let Some(name) = catalog.summaries_of(timeline).last() else {
            return Ok(false);
        };
        let Some(summary) = self.read_summary(timeline, name).await else {
            return Ok(false);
        };
        for span in catalog.take_chains(timeline, &summary, must_be_listed) {
            catalog.extend(self.list_span(span).await?);
        }
        Ok(true)
    }

    async fn list_subdirectories(&self, parent: &Path) -> Result<Vec<Path>, Fatal> {
        let listing = self.request(Operation::List, |objects| async move {
            self.silence.wait(objects.list_with_delimiter(Some(parent))).await
        });
        let listed = listing.await.map_err(|error| self.listing_failed(&error))?;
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
