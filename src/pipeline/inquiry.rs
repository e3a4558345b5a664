//! Asks the primary about an entry that its releases may apply in two ways. Pure.

use super::entry::{self, Entry};
use super::releases::AHEAD_BYTES_MAX;
use super::resolve::{self, Change, Evidence, PrimaryState, Resolution, Settled};
use super::{PipelineError, Resolver};

#[derive(Debug, Default)]
pub(super) struct Inquiry {
    /// The primary's client URLs are known, and have not failed to answer.
    is_possible: bool,
    /// The write that is to be looked for at the next revision.
    pub(super) open: Option<Box<Change>>,
    /// About the next entry.
    pub(super) evidence: Vec<Evidence>,
}

impl Resolver {
    pub fn may_ask_primary(&mut self, is_possible: bool) {
        self.inquiry.is_possible = is_possible;
    }

    /// Answers [`Polled::Ask`](super::Polled::Ask). Without evidence the entry halts the stream.
    pub fn answer(&mut self, evidence: Option<Evidence>) {
        self.inquiry.open = None;
        self.inquiry.is_possible = evidence.is_some();
        self.inquiry.evidence.extend(evidence);
    }

    /// None while an answer or later entries are awaited.
    pub(super) fn ask_primary(
        &mut self,
        state: &mut PrimaryState,
        entry: &Entry,
        halt: resolve::ResolveError,
    ) -> Result<Option<Resolution>, PipelineError> {
        if !self.inquiry.is_possible {
            return Err(halt.into());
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
                Settled::Never => return Err(halt.into()),
            },
        )
    }
}
