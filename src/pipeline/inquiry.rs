//! Asks the primary about an entry that its releases may apply in two ways. Pure.

use super::entry::{self, Entry};
use super::releases::AHEAD_BYTES_MAX;
use super::resolve::{self, Change, Evidence, PrimaryState, Resolution, Settled};
use super::{PipelineError, Resolver};

#[derive(Debug, Default)]
pub(super) struct Inquiry {
    /// Why the primary cannot be asked.
    failure: Option<String>,
    /// The write that is to be looked for at the next revision.
    pub(super) open: Option<Box<Change>>,
    /// About the next entry.
    pub(super) evidence: Vec<Evidence>,
}

impl Resolver {
    /// Answers [`Polled::Ask`](super::Polled::Ask). Without evidence the entry halts the stream.
    pub fn answer(&mut self, evidence: Result<Evidence, String>) {
        self.inquiry.open = None;
        match evidence {
            Ok(evidence) => self.inquiry.evidence.push(evidence),
            Err(why) => self.inquiry.failure = Some(why),
        }
    }

    /// None while an answer or later entries are awaited.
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
