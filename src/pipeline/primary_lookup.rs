//! Queries the primary about an entry that the possible etcd versions would apply differently. The
//! resolver makes the request through `Polled::Ask`, and the replica performs the lookup. Pure.

use super::entry::{self, Entry};
use super::resolve::{self, Change, Evidence, PrimaryState, Resolution, Settled};
use super::version_tracking::AHEAD_BYTES_MAX;
use super::{PipelineError, Resolver};

#[derive(Debug, Default)]
pub(super) struct Inquiry {
    /// Why the primary cannot be queried.
    failure: Option<String>,
    /// The write to look up at the primary's next revision.
    pub(super) open: Option<Box<Change>>,
    /// The results of the lookups for the next entry.
    pub(super) evidence: Vec<Evidence>,
}

impl Resolver {
    /// Provides the result of [`Polled::Ask`](super::Polled::Ask). After an error, the entry halts
    /// the stream.
    pub fn answer(&mut self, evidence: Result<Evidence, String>) {
        self.inquiry.open = None;
        match evidence {
            Ok(evidence) => self.inquiry.evidence.push(evidence),
            Err(why) => self.inquiry.failure = Some(why),
        }
    }

    /// Returns `None` while waiting for a lookup or for later entries.
    pub(super) fn ask_primary(
        &mut self,
        state: &mut PrimaryState,
        entry: &Entry,
        halt: resolve::ResolveError,
    ) -> Result<Option<Resolution>, PipelineError> {
        let halt = |why: &str| Err(PipelineError::Unsettled(halt, why.to_owned()));
        if let Some(why) = &self.inquiry.failure {
            return halt(why);
        }
        let mut bytes = 0;
        let later = self.queue.iter().skip(1).map(|next| {
            bytes += next.entry.data.len();
            let decoded = entry::decode(&next.entry).ok()?;
            let keeps_rules = next.members.is_none() && decoded.op.started_member().is_none();
            (keeps_rules && bytes <= AHEAD_BYTES_MAX).then_some(decoded)
        });
        Ok(
            match state.settle(entry, later, &self.values, &self.inquiry.evidence) {
                Settled::By(rules) => Some(state.resolve_by(rules, entry, &self.values)?),
                Settled::NeedsValues(keys) => Some(Resolution::NeedsValues(keys)),
                Settled::NeedsEvidence(write) => {
                    self.inquiry.open = Some(write);
                    None
                }
                Settled::NeedsEntries => None,
                Settled::Never => {
                    return halt("its history does not show this entry apart from others");
                }
            },
        )
    }
}
