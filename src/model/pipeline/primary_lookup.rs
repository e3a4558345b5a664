//! Queries the primary about an entry that the possible etcd versions would apply differently. The
//! resolver makes the request through `Polled::LookUp`, and the replica performs the lookup. Pure.

use std::collections::VecDeque;

use etcd_syncer_base::text::Message;

use super::entry::{self, Entry};
use super::resolve::{self, Change, Evidence, LookupVerdict, PrimaryState, Resolution, Values};
use super::version_tracking::LOOK_AHEAD_BYTES_MAX;
use super::{CommittedEntry, PipelineError};

#[derive(Debug, Default)]
pub(super) struct PrimaryLookup {
    /// Why the primary cannot be queried.
    failure: Option<Message>,
    /// The write to look up at the primary's next revision.
    pub(super) pending_write: Option<Box<Change>>,
    /// The results of the lookups for the next entry.
    pub(super) evidence: Vec<Evidence>,
}

impl PrimaryLookup {
    pub(super) fn provide_evidence(&mut self, evidence: Result<Evidence, Message>) {
        self.pending_write = None;
        match evidence {
            Ok(evidence) => self.evidence.push(evidence),
            Err(why) => self.failure = Some(why),
        }
    }

    /// Resolves `entry`, the first of `queue`. Returns `None` while waiting for a lookup or for
    /// later entries.
    pub(super) fn resolve(
        &mut self,
        state: &mut PrimaryState,
        entry: &Entry,
        queue: &VecDeque<CommittedEntry>,
        values: &Values,
        halt: resolve::ResolveError,
    ) -> Result<Option<Resolution>, PipelineError> {
        let halt = |why: Message| Err(PipelineError::Ambiguous(halt, Box::new(why)));
        if let Some(why) = &self.failure {
            return halt(why.clone());
        }
        let mut bytes = 0;
        let later = queue.iter().skip(1).map(|next| {
            bytes += next.entry.data.len();
            let decoded = entry::decode(&next.entry).ok()?;
            let keeps_rules = next.members.is_none() && decoded.op.started_member().is_none();
            (keeps_rules && bytes <= LOOK_AHEAD_BYTES_MAX).then_some(decoded)
        });
        Ok(
            match state.infer_rules(entry, later, values, &self.evidence) {
                LookupVerdict::By(rules) => Some(state.resolve_by(rules, entry, values)?),
                LookupVerdict::NeedsValues(keys) => Some(Resolution::NeedsValues(keys)),
                LookupVerdict::NeedsEvidence(write) => {
                    self.pending_write = Some(write);
                    None
                }
                LookupVerdict::NeedsEntries => None,
                LookupVerdict::Inconclusive => {
                    return halt("its history does not distinguish this entry from others".into());
                }
            },
        )
    }
}
