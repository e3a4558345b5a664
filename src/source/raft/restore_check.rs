//! Checks that the primary still has the standby's history when the learner's member id differs
//! from the checkpoint's: either the learner was added again, or the primary was restored. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_model::ledger::checkpoint::{self, Checkpoint, RecordedLearner};
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_net::peer::member_lookup::{Enrollment, Lookup};
use etcd_syncer_net::peer::removed_member::{self, MemberHistory};

use super::join::look_up;
use super::shared_state::ActiveLearner;
use crate::raft::learner::{self, NewHistory};
use crate::{Event, Stop};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_WAIT: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

impl ActiveLearner<'_> {
    pub(super) async fn find_new_history(
        &self,
        joined: &Enrollment,
        checkpoint: &Checkpoint,
    ) -> Result<Option<crate::NewHistory>, Stop> {
        let us = joined.identity.us;
        let index = checkpoint.index;
        let is_empty = index == RaftIndex(0) && checkpoint.phase == checkpoint::Phase::Streaming;
        if is_empty || checkpoint.is_by_content() {
            return Ok(None);
        }
        let evidence = match checkpoint.member {
            // A stream that was replayed from files has no member id.
            RecordedLearner::None => None,
            RecordedLearner::Member(former) if former == us => None,
            RecordedLearner::Member(former) => {
                let query = self.query_former_member(joined, former);
                let history = self.context.unless_stopped(query).await.ok_or(Stop::Cancelled)??;
                self.context.contacting("contacting the standby");
                learner::check_member_history(us, former, index, history)
            }
            RecordedLearner::Diverged => Some(NewHistory::FoundBefore { index }),
        };
        Ok(evidence.map(|evidence| crate::NewHistory {
            evidence: evidence.to_string(),
            halt: Halt::new(Cause::ForeignCheckpoint, &learner::LearnerError::from(evidence)),
            needs_restart: false,
        }))
    }

    async fn query_former_member(
        &self,
        joined: &Enrollment,
        former: MemberId,
    ) -> Result<MemberHistory, Stop> {
        let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        let tls = self.peers.tls.as_ref();
        loop {
            if let Some(known) =
                removed_member::query_member_history(tls, joined, former, RESPONSE_TIMEOUT).await
            {
                return Ok(known);
            }
            // Only a member that lists the learner gives a conclusive response.
            match look_up(self.peers).await {
                Ok(Lookup::Found(found)) if found.identity == joined.identity => {}
                Ok(Lookup::Found(_) | Lookup::NotListed { .. }) => {
                    tracing::info!("the primary no longer lists this learner, joining again");
                    return Err(Stop::Yield);
                }
                Err(error) => tracing::debug!(%error, "cannot look up the learner"),
            }
            // Another instance may be able to reach members that know the former member id.
            let step = "checking whether the primary still has the standby's history";
            self.context.control.report(Event::WaitsForPrimary(step.into()));
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }
}
