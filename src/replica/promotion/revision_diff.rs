//! Finds the keys whose revisions in an aligned standby differ from the primary's. Used before a
//! switchover and during a promotion.

use bytes::Bytes;

use crate::etcd::ids::Revision;
use crate::pipeline::resolve::PrimaryState;
use crate::pipeline::scope::Scope;
use crate::replica::key_diff;
use crate::standby::{Failure, KeyRevisions, Standby, read_all_revisions};

#[derive(Debug, Default)]
pub(in crate::replica) struct RevisionDiff {
    /// The standby names of unleased keys with a different mod revision.
    pub(in crate::replica) keys: Vec<Bytes>,
    /// The number of unleased keys that have the primary's mod revision, but another create
    /// revision or version. No write can correct those.
    pub(in crate::replica) with_other_past: u64,
    /// The number of leased keys with a different create revision. etcd's locks and elections are
    /// ordered by create revision.
    pub(in crate::replica) misaligned_leased_keys: u64,
}

impl RevisionDiff {
    /// Compares the standby with `state`. A mod revision above `last` is ignored, because no client
    /// has seen it.
    pub(in crate::replica) async fn find<S: Standby>(
        standby: &mut S,
        scope: &Scope,
        state: &PrimaryState,
        last: Revision,
    ) -> Result<Self, Failure> {
        let mut moved = Self::default();
        let note = |name: Bytes, copy: KeyRevisions| {
            let Some(known) = scope.to_primary(&name).and_then(|key| state.key(&key)) else {
                return;
            };
            if state.lease(known.lease).is_some() {
                moved.misaligned_leased_keys += u64::from(copy.created != known.created);
            } else if copy.modified <= last && copy.modified != known.modified {
                moved.keys.push(name);
            } else if copy.modified <= last {
                let is_same = (copy.created, copy.version) == (known.created, known.version);
                moved.with_other_past += u64::from(!is_same);
            }
        };
        let landmarks = key_diff::landmarks(scope, state);
        read_all_revisions(standby, scope.standby_ranges(), &landmarks, note).await?;
        Ok(moved)
    }
}
