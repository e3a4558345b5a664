//! Classifies the keys whose revisions in an aligned standby differ from the primary's. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;

use crate::standby::KeyRevisions;

#[derive(Debug, Default)]
pub(crate) struct RevisionDiff {
    /// The standby names of unleased keys with a different mod revision.
    pub(crate) keys: Vec<Bytes>,
    /// The number of unleased keys that have the primary's mod revision, but another create
    /// revision or version. No write can correct those.
    pub(crate) with_other_history: u64,
    /// The leased keys with a different create revision. etcd's locks and elections are ordered by
    /// create revision.
    pub(crate) misaligned_leased_keys: Vec<Bytes>,
}

impl RevisionDiff {
    /// Compares `copies`, under their names on the primary, with `state`. A mod revision above
    /// `last` is ignored, because no client has seen it.
    pub(super) fn of<'a>(
        copies: impl Iterator<Item = (&'a Bytes, KeyRevisions)>,
        scope: &Scope,
        state: &PrimaryState,
        last: Revision,
    ) -> Self {
        let mut diff = Self::default();
        for (key, copy) in copies {
            let Some(known) = state.key(key) else {
                continue;
            };
            if state.lease(known.lease).is_some() {
                let is_misaligned = copy.created != known.created;
                diff.misaligned_leased_keys.extend(is_misaligned.then(|| key.clone()));
            } else if copy.modified <= last && copy.modified != known.modified {
                diff.keys.extend(scope.to_standby(key));
            } else if copy.modified <= last {
                let is_same = (copy.created, copy.version) == (known.created, known.version);
                diff.with_other_history += u64::from(!is_same);
            }
        }
        diff
    }
}
