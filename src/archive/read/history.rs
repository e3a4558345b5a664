//! Follows the selected keys through the log. IO.

use std::time::Duration;

use bytes::Bytes;

use super::deletion_mark::{DeletionMark, namespace_of};
use super::key_changes::{KeyChange, KeyChanges, KeyVersions, RequestKind, Resumption, Vanished};
use super::past_state::PastState;
use super::reader::Reader;
use super::replay::{Reached, Replay, Step, Until};
use super::selection::Selection;
use crate::archive::note::Relation;
use crate::archive::object::{Base, Object, Timeline};
use crate::archive::range::Range;
use crate::archive::target::Target;
use crate::archive::time::Timestamp;
use crate::etcd::ids::Revision;
use crate::etcd::pb::etcdpb::request_op::Request;
use crate::etcd::revision_range::RevisionRange;
use crate::exit::{Cause, Fatal};
use crate::pipeline::entry::Op;
use crate::text::Message;

/// An accident may have begun this long before the time that is asked for.
const LOOK_BACK: Duration = Duration::from_secs(600);

/// Receives the changes, oldest first.
pub trait Observer {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal>;

    /// A client has tried to delete a key that is absent, or not selected.
    fn observe_futile_deletion(&mut self, _key: &Bytes) {}

    fn resume(&mut self, resumption: &Resumption<'_>);
}

/// Reads from a base before `since`. Returns the problems, each of which hides the changes
/// up to the next base.
pub async fn history(
    reader: &Reader,
    selection: &Selection,
    since: Timestamp,
    observer: &mut dyn Observer,
) -> Result<Vec<Message>, Fatal> {
    let mut walk = Walk::new(reader, selection, observer);
    for range in reader.catalog.required_ranges()? {
        if range.until >= since {
            let first = range
                .bases
                .iter()
                .rposition(|base| base.content.time < since.minus(LOOK_BACK));
            walk.read_bases(&range, first.unwrap_or(0)).await;
        }
    }
    walk.problems.dedup();
    Ok(walk.problems)
}

pub struct Aftermath {
    /// Has every value that a key had during the revisions, or just before them.
    pub past: PastState,
    pub before: Reached,
    /// Each hides some of the changes after the revisions.
    pub problems: Vec<Message>,
}

/// Reads the revisions, and all that followed them in the cluster and in its successors.
pub async fn aftermath(
    reader: &Reader,
    selection: &Selection,
    revisions: RevisionRange,
    observer: &mut dyn Observer,
) -> Result<Aftermath, Fatal> {
    let start = Target::Revision(Revision(revisions.first.0 - 1));
    let (mut replay, before) = Box::pin(reader.replay_to(start)).await?;
    let range = reader.catalog.choose(start)?.range;
    let mut walk = Walk::new(reader, selection, observer);
    let next = range
        .bases
        .partition_point(|base| base.content.revision < revisions.last);
    let keys = replay.past.versions(selection)?;
    let followed = walk
        .follow(&mut replay, keys, &range, range.bases.get(next).copied())
        .await;
    let reached = replay.past.state.position().revision;
    if reached < revisions.last {
        followed?;
        let text = format!(
            "the log of timeline {} ends or is interrupted after revision {reached}; hint: end the \
             range there, and undo any later revisions with a second command",
            range.timeline()
        );
        return Err(Fatal::new(Cause::Failed, text).with_id("not-restorable"));
    }
    walk.problems
        .extend(followed.err().map(|error| error.message));
    walk.read_bases(&range, next).await;
    let catalog = reader.whole_catalog();
    for other in catalog.ranges() {
        let is_later = other.timeline() == range.timeline() && other.last > range.last;
        if is_later || catalog.replaces(other.timeline(), range.timeline()) {
            walk.read_bases(&other, 0).await;
        }
    }
    for gap in catalog.gaps().iter().filter(|gap| gap.until > before.time) {
        walk.problems
            .push(format!("the archive has a gap from {} to {}", gap.from, gap.until).into());
    }
    Ok(Aftermath {
        past: replay.past,
        before,
        problems: walk.problems,
    })
}

struct Walk<'a> {
    reader: &'a Reader,
    selection: &'a Selection,
    observer: &'a mut dyn Observer,
    problems: Vec<Message>,
    end: Option<End>,
}

/// The last state that was observed.
struct End {
    keys: KeyVersions,
    timeline: Timeline,
    revision: Revision,
}

impl End {
    fn vanished_from(self, later: &KeyVersions) -> Option<Vanished> {
        let permanent = self.keys.iter().filter(|(_, version)| version.lease.0 == 0);
        let keys = permanent
            .filter(|(key, _)| !later.contains_key(*key))
            .count();
        (keys > 0).then_some(Vanished {
            keys,
            timeline: self.timeline,
            revision: self.revision,
        })
    }
}

impl<'a> Walk<'a> {
    fn new(reader: &'a Reader, selection: &'a Selection, observer: &'a mut dyn Observer) -> Self {
        Self {
            reader,
            selection,
            observer,
            problems: Vec::new(),
            end: None,
        }
    }

    /// Starting again at each base bounds the temporary file.
    async fn read_bases(&mut self, range: &Range<'_>, first: usize) {
        let mut is_continuous = false;
        for (place, base) in range.bases.iter().enumerate().skip(first) {
            let reading = async {
                let mut replay = self.reader.start(self.reader.whole_catalog(), base).await?;
                let keys = replay.past.versions(self.selection)?;
                let end = self.end.take();
                if !is_continuous {
                    let link = self.reader.whole_catalog().link(base.timeline);
                    let is_new = end
                        .as_ref()
                        .is_some_and(|end| end.timeline != base.timeline);
                    self.observer.resume(&Resumption {
                        keys: &keys,
                        time: base.content.time,
                        is_restored: is_new
                            && link.is_some_and(|link| link.relation == Relation::Restored),
                        vanished: end.and_then(|end| end.vanished_from(&keys)),
                    });
                }
                self.follow(
                    &mut replay,
                    keys,
                    range,
                    range.bases.get(place + 1).copied(),
                )
                .await
            };
            let result = Box::pin(reading).await;
            is_continuous = result.is_ok();
            self.problems
                .extend(result.err().map(|error| error.message));
        }
    }

    async fn follow(
        &mut self,
        replay: &mut Replay,
        mut keys: KeyVersions,
        range: &Range<'_>,
        next: Option<&Object<Base>>,
    ) -> Result<(), Fatal> {
        let until = next.map_or(Until::End, |next| Until::Index(next.content.index));
        let visit = |step: Step<'_>| {
            for key in keys_to_delete(&step.entry.op) {
                if !keys.contains_key(key) {
                    self.observer.observe_futile_deletion(key);
                }
            }
            let changes = changes_of(&step, range.timeline(), self.selection, &mut keys)?;
            changes.map_or(Ok(()), |changes| self.observer.observe(&changes))
        };
        let rolled = replay.roll_and_visit(&range.segments, until, visit).await;
        let revision = replay.past.state.position().revision;
        self.end = Some(End {
            keys,
            timeline: range.timeline(),
            revision,
        });
        Ok(rolled.map(drop)?)
    }
}

/// A change has only the deleted ranges, so `live` tracks the selected keys that exist.
fn changes_of(
    step: &Step<'_>,
    timeline: Timeline,
    selection: &Selection,
    live: &mut KeyVersions,
) -> Result<Option<KeyChanges>, Fatal> {
    let mut keys = Vec::new();
    for range in step.change.deletes.iter() {
        keys.extend(
            live.range::<[u8], _>(range.bounds())
                .map(|(key, before)| KeyChange {
                    key: key.clone(),
                    before: Some(*before),
                    after: None,
                }),
        );
    }
    for deleted in &keys {
        live.remove(&deleted.key);
    }
    for (key, row) in &step.change.puts {
        if selection.contains(key) {
            // The copy does not keep the segment's buffer alive.
            let key = Bytes::copy_from_slice(key);
            let mut after = step.past.version(&row.meta)?;
            if live.contains_key(&key) && is_in_marked_namespace(&key, step.past)? {
                after.mark = DeletionMark::Present;
            }
            let before = live.insert(key.clone(), after);
            keys.push(KeyChange {
                key,
                before,
                after: Some(after),
            });
        }
    }
    if keys.is_empty() {
        return Ok(None);
    }
    let request = if matches!(step.entry.op, Op::LeaseRevoke(_)) {
        RequestKind::LeaseEnd
    } else if step
        .change
        .deletes
        .iter()
        .all(|range| range.as_single().is_some())
    {
        RequestKind::Keys
    } else {
        RequestKind::RangeDeletion
    };
    Ok(Some(KeyChanges {
        timeline,
        revision: step.past.state.position().revision,
        time: step.time,
        is_late: step.is_late,
        user: step.entry.header.username.clone(),
        request,
        keys,
    }))
}

/// An update there is a part of the deletion: it marks an encrypted object, or fails a Job.
fn is_in_marked_namespace(key: &[u8], past: &PastState) -> Result<bool, Fatal> {
    let namespace = namespace_of(key).and_then(|namespace| past.state.key(&namespace));
    namespace.map_or(Ok(false), |namespace| {
        Ok(past.version(namespace)?.is_marked())
    })
}

/// The single keys that a request deletes if its conditions hold.
fn keys_to_delete(request: &Op) -> Vec<&Bytes> {
    let mut deletions = Vec::new();
    if let Op::DeleteRange(deletion) = request {
        deletions.push(deletion);
    } else if let Op::Txn(transaction) = request {
        for operation in &transaction.success {
            if let Some(Request::RequestDeleteRange(deletion)) = &operation.request {
                deletions.push(deletion);
            }
        }
    }
    deletions.retain(|deletion| deletion.range_end.is_empty());
    deletions
        .into_iter()
        .map(|deletion| &deletion.key)
        .collect()
}
