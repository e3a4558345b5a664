//! An archive's listing, and lookups in its notes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::note::{Link, Note, Origin, Verdict};
use super::object::{Base, Object, ObjectId, Segment, Tag, Timeline};

#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub bases: BTreeSet<Object<Base>>,
    pub segments: BTreeSet<Object<Segment>>,
    pub notes: BTreeSet<Note>,
    pub tags: BTreeMap<ObjectId, Tag>,
    /// Names that this version does not write. They are never read or deleted.
    pub unknown: Vec<String>,
}

impl Catalog {
    /// Ignores an empty object with an unknown name, which consoles create to show a directory.
    pub fn add(&mut self, name: &str, bytes: u64, tag: Tag) {
        if let Some(segment) = Object::parse(name, bytes) {
            self.segments.insert(segment);
            self.tags.insert(segment.id(), tag);
        } else if let Some(base) = Object::parse(name, bytes) {
            self.bases.insert(base);
            self.tags.insert(base.id(), tag);
        } else if bytes > 0 {
            self.unknown.push(name.to_owned());
        }
    }

    pub(super) fn remove(&mut self, gone: &Self) {
        for base in &gone.bases {
            self.bases.remove(base);
            self.tags.remove(&base.id());
        }
        for segment in &gone.segments {
            self.segments.remove(segment);
            self.tags.remove(&segment.id());
        }
        self.notes.retain(|note| !gone.notes.contains(note));
    }

    pub(super) fn extend(&mut self, more: Self) {
        self.bases.extend(more.bases);
        self.segments.extend(more.segments);
        self.notes.extend(more.notes);
        self.tags.extend(more.tags);
    }

    /// The objects and notes that `other` does not have.
    pub(super) fn without(&self, other: &Self) -> Self {
        Self {
            bases: &self.bases - &other.bases,
            segments: &self.segments - &other.segments,
            notes: &self.notes - &other.notes,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn timelines(&self) -> BTreeSet<Timeline> {
        let of_segments = self.segments.iter().map(|segment| segment.timeline);
        let of_bases = self.bases.iter().map(|base| base.timeline);
        of_segments.chain(of_bases).collect()
    }

    pub(super) fn bases_of(
        &self,
        timeline: Timeline,
    ) -> impl DoubleEndedIterator<Item = &Object<Base>> {
        self.bases
            .iter()
            .filter(move |base| base.timeline == timeline)
    }

    pub(super) fn segments_of(
        &self,
        timeline: Timeline,
    ) -> impl DoubleEndedIterator<Item = &Object<Segment>> {
        self.segments
            .iter()
            .filter(move |segment| segment.timeline == timeline)
    }

    pub(super) fn has_verdict(&self, object: ObjectId, verdict: Verdict) -> bool {
        self.notes.contains(&Note::Verdict { object, verdict })
    }

    /// The verdict that the object, as it is stored now, is damaged.
    pub(super) fn damage_of(&self, object: ObjectId) -> Note {
        let tag = self.tags.get(&object).copied().unwrap_or_default();
        Note::Verdict {
            object,
            verdict: Verdict::Damaged(tag),
        }
    }

    /// The objects at which an instance's verification has failed.
    pub(super) fn unusable(&self) -> BTreeSet<ObjectId> {
        let objects = self.notes.iter().filter_map(|note| {
            let Note::Verdict { object, verdict } = note else {
                return None;
            };
            let is_unusable = match verdict {
                Verdict::Damaged(tag) => self.tags.get(object) == Some(tag),
                Verdict::Undecidable => true,
                Verdict::Matches | Verdict::Differs => false,
            };
            is_unusable.then_some(*object)
        });
        objects.collect()
    }

    /// `None` for a timeline of version 0.3.0 that no later version has examined.
    #[must_use]
    pub fn origin(&self, of: Timeline) -> Option<Origin> {
        let first = Note::Link {
            timeline: of,
            origin: Origin::Pending,
        };
        let origins = self.notes.range(first..).map_while(|note| match note {
            Note::Link { timeline, origin } if *timeline == of => Some(*origin),
            Note::Link { .. } | Note::Verdict { .. } => None,
        });
        origins.max()
    }

    #[must_use]
    pub fn link(&self, of: Timeline) -> Option<Link> {
        match self.origin(of)? {
            Origin::Follows(link) => Some(link),
            Origin::Pending | Origin::Unrelated => None,
        }
    }

    /// The timeline, followed by its predecessors.
    #[must_use]
    pub fn ancestry(&self, of: Timeline) -> Vec<Timeline> {
        let mut ancestry = vec![of];
        while let Some(link) = ancestry.last().and_then(|last| self.link(*last))
            && !ancestry.contains(&link.predecessor)
        {
            ancestry.push(link.predecessor);
        }
        ancestry
    }
}
