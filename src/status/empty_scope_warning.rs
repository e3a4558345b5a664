//! Warns about a scope that matches no key, and would still be reported as in sync. Pure.

use super::json_schema::Page;
use crate::pipeline::scope::Prefixes;
use crate::text::with_detail;

impl Page {
    /// What follows "yes" in [`Self::sync_summary`], with a warning if the scope matches no key.
    #[must_use]
    pub fn sync_evidence_with_warning(&self) -> String {
        let evidence = self.sync_evidence();
        match self.empty_scope_warning() {
            Some(warning) => with_detail(&evidence, &format!(", but {warning}")),
            None => evidence,
        }
    }

    /// The note shown beside "in sync" if the scope matches no key.
    pub(super) fn empty_scope_warning(&self) -> Option<String> {
        let is_empty = self.not_in_sync.is_none() && self.scope_keys.is_empty_scope();
        // Without prefixes, the primary is simply empty.
        (is_empty && self.scope != Prefixes::default().to_string()).then(|| {
            format!(
                "no key is in scope ({}), so nothing is replicated; hint: compare the prefixes \
                 with the primary's keys",
                self.scope
            )
        })
    }
}
