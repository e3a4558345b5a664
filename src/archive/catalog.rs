//! An archive's listing, and lookups in its notes. Pure.
//!
//! Timelines that are joined form one *group*, which the least of them represents. Links connect
//! groups, whichever of their timelines a note names.
//!
//! The rules that read a [`Catalog`] are its methods too, each in the file of its subject:
//!
//! | question | files |
//! | --- | --- |
//! | which states can be restored? | `range`, `holes`, `coverage`, `dispute` |
//! | which members and bases are trusted? | `trust`, `standing` |
//! | which history is the latest? | `lineage` |
//! | what does a restore read? | `restore_point`, `needed_objects` |
//! | what is due, or has expired? | `base_schedule`, `retention` |
//! | how is the listing kept small? | `fold`, `summary` |
//! | which keys encrypt the objects? | `key_use`, `store::key_checks` |

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools as _;

use super::note::{Link, Note, Origin, SummaryName, Verdict};
use super::object::{Base, Object, ObjectId, Segment, Tag, Timeline, are_known};
use super::run::Run;

#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub bases: BTreeSet<Object<Base>>,
    /// A listing has a run for each segment, until it is folded.
    pub segments: BTreeSet<Object<Run>>,
    /// The copies of bases that outlast the retention. They belong to no range.
    pub long_term: BTreeSet<Object<Base>>,
    pub notes: BTreeSet<Note>,
    /// The objects that an instance has found in a storage class that does not permit reading.
    pub cold: BTreeSet<ObjectId>,
    pub tags: BTreeMap<ObjectId, Tag>,
    /// Names that this version does not write. They are never read or deleted.
    pub unknown: Vec<String>,
    /// One of the unencrypted objects in an encrypted archive. They are never read or deleted.
    pub plain: Option<String>,
    pub read_summaries: BTreeMap<Timeline, ReadSummary>,
}

/// The stored summary from which a catalog's runs of a timeline derive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadSummary {
    pub(super) name: SummaryName,
    /// False if the timeline was listed completely, because the summary could not be read.
    pub(super) is_intact: bool,
}

impl Catalog {
    /// Ignores an empty object with an unknown name, which consoles create to show a directory.
    pub fn add(&mut self, name: &str, bytes: u64, tag: Tag) {
        if let Some(segment) = Object::<Segment>::parse(name, bytes) {
            self.segments.insert(segment.into());
            self.tags.insert(segment.id(), tag);
        } else if let Some(base) = Object::<Base>::parse(name, bytes) {
            if base.is_long_term {
                self.long_term.insert(base);
            } else {
                self.bases.insert(base);
            }
            self.tags.insert(base.id(), tag);
        } else if bytes > 0 {
            self.unknown.push(name.to_owned());
        }
    }

    pub(super) fn remove(&mut self, gone: &Self) {
        for base in gone.bases.iter().chain(&gone.long_term) {
            self.bases.remove(base);
            self.long_term.remove(base);
            self.tags.remove(&base.id());
        }
        for segment in &gone.segments {
            self.segments.remove(segment);
            self.tags.remove(&segment.id());
        }
        self.notes.retain(|note| !gone.notes.contains(note));
        self.cold.retain(|object| self.tags.contains_key(object));
    }

    pub(super) fn has_objects(&self) -> bool {
        !(self.bases.is_empty() && self.segments.is_empty() && self.long_term.is_empty())
    }

    pub(super) fn extend(&mut self, more: Self) {
        self.bases.extend(more.bases);
        self.segments.extend(more.segments);
        self.long_term.extend(more.long_term);
        self.notes.extend(more.notes);
        self.tags.extend(more.tags);
        self.read_summaries.extend(more.read_summaries);
        self.plain = self.plain.take().or(more.plain);
    }

    /// The objects and notes that `other` does not have.
    pub(super) fn without(&self, other: &Self) -> Self {
        Self {
            bases: &self.bases - &other.bases,
            segments: &self.segments - &other.segments,
            long_term: &self.long_term - &other.long_term,
            notes: &self.notes - &other.notes,
            ..Self::default()
        }
    }

    pub fn timelines(&self) -> BTreeSet<Timeline> {
        let of_segments = self.segments.iter().map(|segment| segment.timeline);
        let of_bases = self.bases.iter().map(|base| base.timeline);
        of_segments.chain(of_bases).collect()
    }

    pub(super) fn bases_of(
        &self,
        timeline: Timeline,
    ) -> impl DoubleEndedIterator<Item = &Object<Base>> {
        self.bases.iter().filter(move |base| base.timeline == timeline)
    }

    pub(super) fn segments_of(
        &self,
        timeline: Timeline,
    ) -> impl DoubleEndedIterator<Item = &Object<Run>> {
        self.segments.iter().filter(move |segment| segment.timeline == timeline)
    }

    pub(super) fn has_base(&self, timeline: Timeline) -> bool {
        self.bases_of(timeline).next().is_some()
    }

    /// Each verdict, with the object that it is about.
    pub(super) fn verdicts(&self) -> impl Iterator<Item = (ObjectId, Verdict)> {
        self.notes.iter().filter_map(|note| match note {
            Note::Verdict { object, verdict } => Some((*object, *verdict)),
            Note::Link { .. }
            | Note::Join { .. }
            | Note::Retention { .. }
            | Note::Summary { .. } => None,
        })
    }

    pub(super) fn has_verdict(&self, object: ObjectId, verdict: Verdict) -> bool {
        self.notes.contains(&Note::Verdict { object, verdict })
    }

    /// The verdict that the object, as it is stored now, is damaged.
    pub(super) fn damage_of(&self, object: ObjectId) -> Note {
        Note::Verdict { object, verdict: Verdict::Damaged(self.tag_of(object)) }
    }

    pub(super) fn tag_of(&self, object: ObjectId) -> Tag {
        self.tags.get(&object).copied().unwrap_or_default()
    }

    /// True if the base differs from the log, and no other member has confirmed it.
    pub(super) fn is_doubted(&self, base: ObjectId) -> bool {
        self.has_verdict(base, Verdict::Differs) && !self.has_verdict(base, Verdict::Confirmed)
    }

    pub(super) fn is_damaged(&self, object: ObjectId) -> bool {
        self.notes.contains(&self.damage_of(object))
    }

    pub(super) fn is_readable(&self, object: ObjectId) -> bool {
        !self.is_damaged(object) && !self.cold.contains(&object)
    }

    /// The objects from which no state can be restored now.
    pub(super) fn unusable(&self) -> BTreeSet<ObjectId> {
        &self.defective() | &self.cold
    }

    /// The objects at which an instance's verification has failed, or would fail.
    pub(super) fn defective(&self) -> BTreeSet<ObjectId> {
        let objects = self.verdicts().filter_map(|(object, verdict)| {
            let is_unusable = match verdict {
                Verdict::Damaged(tag) => self.tags.get(&object) == Some(&tag),
                Verdict::Undecidable => true,
                Verdict::Differs => self.is_doubted(object),
                Verdict::Matches
                | Verdict::Confirmed
                | Verdict::Contradicted
                | Verdict::Unconfirmed
                | Verdict::Rotated
                | Verdict::Distrusted(_)
                | Verdict::Cleared(_)
                | Verdict::TakenFrom(_) => false,
            };
            is_unusable.then_some(object)
        });
        // Long runs of segments have the same versions.
        let mut known = None;
        let unknown = self.segments.iter().filter(|segment| {
            let versions = segment.content.versions;
            if versions != known && versions.is_none_or(are_known) {
                known = versions;
            }
            versions != known
        });
        objects.chain(unknown.map(Object::id)).collect()
    }

    /// The notes that join timelines, from those of `first` on.
    fn joins_from(&self, first: Timeline) -> impl Iterator<Item = (Timeline, Timeline)> {
        let start = Note::Join { timeline: first, lesser: Timeline::LEAST };
        self.notes.range(start..).map_while(|note| match note {
            Note::Join { timeline, lesser } => Some((*timeline, *lesser)),
            Note::Link { .. }
            | Note::Verdict { .. }
            | Note::Retention { .. }
            | Note::Summary { .. } => None,
        })
    }

    /// The timeline that represents the group of `member`.
    pub fn group_of(&self, mut member: Timeline) -> Timeline {
        while let Some((timeline, lesser)) = self.joins_from(member).next()
            && timeline == member
        {
            member = lesser;
        }
        member
    }

    pub fn are_joined(&self, one: Timeline, other: Timeline) -> bool {
        self.group_of(one) == self.group_of(other)
    }

    /// All timelines of the group that `member` belongs to.
    pub(super) fn members_of(&self, member: Timeline) -> Vec<Timeline> {
        let group = self.group_of(member);
        let joined = self.joins_from(group).map(|(timeline, _)| timeline).dedup();
        let others = joined.filter(|timeline| self.group_of(*timeline) == group);
        [group].into_iter().chain(others).collect()
    }

    /// The note that joins the groups of two timelines.
    pub(super) fn join_of(&self, one: Timeline, other: Timeline) -> Note {
        let groups = [self.group_of(one), self.group_of(other)];
        Note::Join { timeline: groups[0].max(groups[1]), lesser: groups[0].min(groups[1]) }
    }

    /// Where the timeline's group comes from. `None` for a timeline of version 0.3.0 that no later
    /// version has examined.
    pub fn origin(&self, of: Timeline) -> Option<Origin> {
        let members = self.members_of(of);
        let noted = members.iter().flat_map(|member| self.noted_origins(*member));
        let origins = noted.map(|origin| match origin {
            Origin::Follows(link) if members.contains(&link.predecessor) => Origin::Pending,
            Origin::Follows(link) => {
                Origin::Follows(Link { predecessor: self.group_of(link.predecessor), ..link })
            }
            Origin::Pending | Origin::Unrelated => origin,
        });
        origins.max()
    }

    fn noted_origins(&self, of: Timeline) -> impl Iterator<Item = Origin> {
        let first = Note::Link { timeline: of, origin: Origin::Pending };
        self.notes.range(first..).map_while(move |note| match note {
            Note::Link { timeline, origin } if *timeline == of => Some(*origin),
            Note::Link { .. }
            | Note::Join { .. }
            | Note::Verdict { .. }
            | Note::Retention { .. }
            | Note::Summary { .. } => None,
        })
    }

    pub fn link(&self, of: Timeline) -> Option<Link> {
        self.origin(of)?.try_as_follows()
    }

    /// The timeline's group, followed by its predecessors.
    pub(super) fn lineage(&self, of: Timeline) -> Vec<Timeline> {
        let mut lineage = vec![self.group_of(of)];
        while let Some(link) = lineage.last().and_then(|last| self.link(*last))
            && !lineage.contains(&link.predecessor)
        {
            lineage.push(link.predecessor);
        }
        lineage
    }

    /// All timelines of the groups in the lineage.
    pub fn ancestry(&self, of: Timeline) -> Vec<Timeline> {
        let groups = self.lineage(of).into_iter();
        groups.flat_map(|group| self.members_of(group)).collect()
    }

    /// The segments of all timelines in the group of `member`.
    pub(super) fn segments_of_group(&self, member: Timeline) -> impl Iterator<Item = &Object<Run>> {
        let members = self.members_of(member).into_iter();
        members.flat_map(|timeline| self.segments_of(timeline))
    }
}
