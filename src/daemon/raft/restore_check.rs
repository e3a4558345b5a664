//! Checks that the primary still has the standby's history when the learner's member id differs
//! from the checkpoint's: either the learner was added again, or the primary was restored. IO.

use std::time::Duration;

use super::App;
use crate::config::OnNewHistory;
use crate::etcd::backoff::Backoff;
use crate::etcd::ids::{MemberId, RaftIndex};
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::{self, Checkpoint};
use crate::peer::member_lookup::Enrollment;
use crate::peer::removed_member::{self, MemberHistory};
use crate::source::raft::learner::{self, NewHistory};
use crate::status::Phase;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_WAIT: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

impl App {
    /// Returns true if the primary has a new history and the standby's checkpoint is now marked for
    /// a full copy. Returns `None` on shutdown.
    ///
    /// # Errors
    /// If the primary has a new history and `--on-new-history` is `halt`.
    pub(super) async fn has_new_history(
        &self,
        joined: &Enrollment,
        checkpoint: &Checkpoint,
    ) -> Result<Option<bool>, Fatal> {
        let (us, before) = (joined.identity.us, checkpoint.member);
        let holds_nothing =
            checkpoint.index == RaftIndex(0) && checkpoint.phase == checkpoint::Phase::Streaming;
        // A stream that was replayed from files has no member id.
        if before == us || before == MemberId(0) || holds_nothing || checkpoint.is_by_content() {
            return Ok(Some(false));
        }
        let index = checkpoint.index;
        let why = if checkpoint.is_disowned() {
            Some(NewHistory::FoundBefore { index })
        } else {
            let Some(known) = self
                .turn
                .unless_stopped(self.ask_about(joined, before))
                .await
            else {
                return Ok(None);
            };
            self.turn.contacting("asking the standby");
            learner::of_members(us, (before, index), known)
        };
        match why {
            None => Ok(Some(false)),
            Some(why) if self.turn.config.on_new_history == OnNewHistory::Halt => {
                let message = learner::LearnerError::from(why);
                Err(Fatal::new(Exit::ForeignCheckpoint, message))
            }
            Some(why) => self.turn.copy_from_now_on(&why).await.map(|()| Some(true)),
        }
    }

    async fn ask_about(&self, joined: &Enrollment, former: MemberId) -> MemberHistory {
        let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        let tls = self.peers.tls.as_ref();
        loop {
            if let Some(known) = removed_member::ask(tls, joined, former, ANSWER_TIMEOUT).await {
                return known;
            }
            // Another instance may be able to reach members that know the former member id.
            let what = "asking the primary whether it still has the history of the standby";
            let phase = Phase::Joining(what.into());
            self.turn.board.phase.send_replace(phase);
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }
}
