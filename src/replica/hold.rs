//! Entries that wait for the next revision, since an aligned standby would get one of its own for
//! them. IO.
//!
//! A lease without keys, a compaction, a member's start or a login shows in no key, so the standby
//! is as good as up to date without them. They are written with the next revision, or once a
//! command needs them there.

use super::Replica;
use super::standby::{Auth, Failure, Leases, Standby};
use crate::etcd::ids::MemberId;
use crate::pipeline::question;

/// How long an answer can be found, in seconds. It must outlive the patience of a switch-over.
const ANSWER_TTL: i64 = 15;
/// An endpoint that has just failed is left for another one.
const ATTEMPTS: usize = 3;

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Says that nothing is missing but such entries, to all who want to know.
    pub(super) async fn cover(&mut self) {
        let open = self.pipeline.open();
        let covered = open
            .last()
            .map(|update| update.position.index)
            .unwrap_or_default();
        if show_news(&self.shown.covered, covered) {
            self.shown.history.send_modify(|history| {
                for update in open {
                    history.push(update.position.index, update.position.revision);
                }
            });
            self.show();
        }
        for question in std::mem::take(&mut self.pipeline.resolver.questions) {
            self.answer(question).await;
        }
    }

    /// Answers a switch-over without a revision.
    async fn answer(&mut self, question: MemberId) {
        let answer = [(question::answer(question), ANSWER_TTL)];
        for _ in 0..ATTEMPTS {
            let standby = self.writer.standby();
            match standby.grant(&answer).await.pop() {
                Some(Err(Failure::Already(_)) | Ok(())) | None => return,
                Some(Err(failure)) => {
                    tracing::warn!(error = %failure, "cannot answer a switch-over");
                    standby.try_another_endpoint();
                }
            }
        }
    }

    /// Publishes the members that must be asked for their release.
    pub(super) fn show_unknown(&self) {
        let unknown = self.pipeline.resolver.unknown_members();
        show_news(&self.shown.unknown, unknown);
    }
}

/// Wakes the receivers only if the value is another one, and returns whether it is.
fn show_news<T: PartialEq>(shown: &tokio::sync::watch::Sender<T>, value: T) -> bool {
    shown.send_if_modified(|known| std::mem::replace(known, value) != *known)
}
