//! Lists when and by whom the selected keys were changed. IO.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::reader::Reader;
use super::replay::{Step, Until};
use super::selection::Selection;
use crate::archive::object::Timeline;
use crate::archive::time::Timestamp;
use crate::etcd::ids::Revision;
use crate::exit::Fatal;
use crate::pipeline::entry::Op;
use crate::text::Message;

/// What one revision did to the selected keys.
#[derive(Clone, Debug)]
pub struct KeyChanges {
    pub timeline: Timeline,
    pub revision: Revision,
    pub time: Timestamp,
    /// The change may have happened long before `time`.
    pub is_late: bool,
    /// Empty without auth.
    pub user: String,
    /// The keys were deleted because their lease expired or was revoked.
    pub is_lease_end: bool,
    pub created: Vec<Bytes>,
    pub updated: Vec<Bytes>,
    pub deleted: Vec<Bytes>,
}

/// Visits the changes from `since` on, oldest first. Returns the problems, each of which hides the
/// changes up to the next base.
pub async fn history(
    reader: &Reader,
    selection: &Selection,
    since: Timestamp,
    visit: &mut dyn FnMut(KeyChanges) -> Result<(), Fatal>,
) -> Result<Vec<Message>, Fatal> {
    let mut problems = Vec::new();
    for range in reader
        .catalog
        .required_ranges()?
        .iter()
        .filter(|it| it.until >= since)
    {
        let first = range
            .bases
            .iter()
            .rposition(|it| it.content.time < since)
            .unwrap_or(0);
        // Starting again at each base bounds the temporary file.
        for (place, base) in range.bases.iter().enumerate().skip(first) {
            let reading = async {
                let mut replay = Box::pin(reader.start(&reader.catalog, base)).await?;
                let keys = replay
                    .past
                    .state
                    .keys()
                    .filter(|it| selection.contains(it.0));
                let mut live = keys.map(|it| Bytes::copy_from_slice(it.0)).collect();
                let note = |step: Step<'_>| {
                    let changes = changes_of(&step, base.timeline, selection, &mut live);
                    changes
                        .filter(|it| it.time >= since)
                        .map_or(Ok(()), &mut *visit)
                };
                let next = range.bases.get(place + 1);
                let until = next.map_or(Until::End, |next| Until::Index(next.content.index));
                let rolled = replay.roll_and_visit(&range.segments, until, note).await;
                rolled.map_err(Fatal::from)
            };
            problems.extend(reading.await.err().map(|it| it.message));
        }
    }
    problems.dedup();
    Ok(problems)
}

/// A change has only the deleted ranges, so `live` tracks the selected keys that exist.
fn changes_of(
    step: &Step<'_>,
    timeline: Timeline,
    selection: &Selection,
    live: &mut BTreeSet<Bytes>,
) -> Option<KeyChanges> {
    let deleted = step
        .change
        .deletes
        .iter()
        .flat_map(|it| live.range::<[u8], _>(it.bounds()));
    let deleted: Vec<Bytes> = deleted.cloned().collect();
    for key in &deleted {
        live.remove(key);
    }
    let puts = step.change.puts.keys().filter(|it| selection.contains(it));
    // The copy does not keep the segment's buffer alive.
    let puts = puts.map(|it| Bytes::copy_from_slice(it));
    let (created, updated): (Vec<_>, Vec<_>) = puts.partition(|it| live.insert(it.clone()));
    (created.len() + updated.len() + deleted.len() > 0).then(|| KeyChanges {
        timeline,
        revision: step.revision,
        time: step.time,
        is_late: step.is_late,
        user: step.entry.header.username.clone(),
        is_lease_end: matches!(step.entry.op, Op::LeaseRevoke(_)),
        created,
        updated,
        deleted,
    })
}
