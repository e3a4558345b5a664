//! Detects that a cluster which is linked as the primary's successor is only a fork, because the
//! primary is still running. IO.

use itertools::Itertools as _;

use crate::note::{Course, Link, Note, Origin};
use crate::read::CONFIRMED_WITHIN;
use crate::write::inventory::Inventory;
use crate::write::recording::Recording;

/// Returns the notes that change the links of the recorded timeline's successors into forks.
/// Returns none unless the recording has recently shown that the primary is running.
pub(crate) fn fork_notes(inventory: &Inventory, recording: &Recording) -> Vec<Note> {
    let confirmed_at = recording.confirmed_at();
    if confirmed_at.is_none_or(|at| at.elapsed() > CONFIRMED_WITHIN) {
        return Vec::new();
    }
    let catalog = inventory.catalog.borrow();
    let timelines = catalog.bases.iter().map(|base| base.timeline).dedup();
    let forks = timelines.filter_map(|timeline| {
        let link = catalog
            .link(timeline)
            .filter(|link| catalog.are_joined(link.predecessor, recording.timeline))?;
        let origin = Origin::Follows(Link { course: Course::Forks, ..link });
        (link.course != Course::Forks).then_some(Note::Link { timeline, origin })
    });
    forks.collect()
}
