//! Words the answer to "is the standby in sync?", with its evidence, and with a warning if the
//! scope matches no key. Pure.

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::pipeline::scope::Prefixes;

use crate::page::json_schema::Page;
use crate::page::phase::PhaseName;

impl Page {
    /// States in one sentence whether the standby is in sync, and why.
    pub fn sync_summary(&self) -> String {
        match &self.not_in_sync {
            Some(why) => format!("no: {why}"),
            None => format!("yes{}", self.sync_evidence_with_warning(true)),
        }
    }

    /// What follows "yes" in [`Self::sync_summary`], with a warning if the scope matches no key.
    pub fn sync_evidence_with_warning(&self, has_index: bool) -> Message {
        let evidence = self.sync_evidence(has_index);
        let Some(warning) = self.empty_scope_warning() else {
            return evidence;
        };
        let both = message![evidence.without_hints(), ", but ", warning];
        evidence.hints().fold(both, Message::with_hint)
    }

    fn sync_evidence(&self, has_index: bool) -> Message {
        if self.phase == PhaseName::Waiting {
            message![", according to the active instance"]
        } else if self.only_archive().is_some() {
            message![": archiving, without a standby"]
        } else if !self.source.traits().has_learner {
            message![": ", self.source.evidence]
        } else if let Some(proof) = self.proof.as_ref().filter(|_| !has_index) {
            Message::plain(format!(
                ": the primary had the same revision {:.1} s ago",
                proof.seconds_ago
            ))
        } else if let Some(proof) = &self.proof {
            Message::plain(format!(
                ": at index {} member {} had the standby's revision {} (verified {:.1} s ago)",
                proof.index, proof.member, proof.revision, proof.seconds_ago
            ))
        } else {
            message![
                ", according to the leader (revisions are not verified)",
                hint = "set --primary-endpoints, with a user that may read the members' status"
            ]
        }
    }

    /// The note shown beside "in sync" if the scope matches no key.
    pub(crate) fn empty_scope_warning(&self) -> Option<Message> {
        let scope = &self.scope;
        let is_empty = self.not_in_sync.is_none() && self.scope_keys.is_empty_scope();
        // Without prefixes, the primary is simply empty.
        (is_empty && *scope != Prefixes::default().to_string()).then(|| {
            message![
                "no key is in scope ({scope}), so nothing is replicated",
                hint = "compare the prefixes with the primary's keys"
            ]
        })
    }
}
