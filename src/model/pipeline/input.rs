//! The two kinds of input that `Pipeline::push` accepts: raft entries, and updates from a source
//! that already knows their effects, such as a watch. Pure.

use etcd_syncer_base::etcd::range::KeyRange;
use raft::eraftpb::ConfState;

use super::entry::Committed;
use super::plan::Update;
use super::resolve::{DisplayKey, PrimaryState};
use super::{Pipeline, PipelineError};

#[derive(Clone, Debug)]
pub struct CommittedEntry {
    pub entry: Committed,
    /// The voters and learners after the entry, if it changed the membership.
    pub members: Option<ConfState>,
}

/// An input of the pipeline. A stream uses only one of the two implementations.
pub trait Feed {
    fn feed(self, pipeline: &mut Pipeline);
}

impl Feed for CommittedEntry {
    fn feed(self, pipeline: &mut Pipeline) {
        pipeline.resolver.queue.push_back(self);
    }
}

impl Feed for Update {
    fn feed(self, pipeline: &mut Pipeline) {
        pipeline.updates.push_back(self);
    }
}

/// Applies the events of one etcd revision to `state`, or fails if they reveal that an earlier
/// event was lost. Deletes of adjacent keys are combined into one range.
pub(super) fn apply_update(
    state: &mut PrimaryState,
    mut update: Update,
) -> Result<Update, PipelineError> {
    let change = &mut update.change;
    let revision = update.position.revision;
    if let Some(key) = state.first_discontinuous_put(change) {
        let key = DisplayKey(key.clone());
        return Err(PipelineError::Gap { revision, key });
    }
    let deleted = change.deletes.iter().flat_map(|range| state.keys_in(range));
    change.deletes = state.ranges_of(deleted.map(|(key, _)| key));
    for key in change.puts.keys() {
        change.deletes.remove(&KeyRange::single(key));
    }
    state.apply(change);
    state.restore_position(update.position);
    Ok(update)
}
