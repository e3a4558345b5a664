//! Sends the learner's answers to the primary, and decides when to stay silent. IO.
//!
//! A leader sends almost nothing to a silent member, and compacts its log regardless of it. So we
//! stay silent while the standby is stuck. Only an open snapshot request makes a leader keep its
//! log; module `patience` limits that.

use std::time::{Duration, Instant};

use super::patience::{self, LeaderWait};
use super::task::{Learner, LearnerState};
use crate::etcd::ids::MemberId;
use crate::etcd::pb::raftpb::Message;
use crate::peer::Received;
use crate::peer::kind::MessageKind;
use crate::peer::stats::Channel;

/// How long answers are withheld from a leader whose stream we do not read yet. Once answered, it
/// POSTs its backlog, drops all but 64 messages, and starts over.
const DETACHED_PATIENCE: Duration = Duration::from_secs(3);

/// How often open snapshot requests are checked.
const LOOK_PERIOD: Duration = Duration::from_secs(1);

impl Learner {
    pub(super) fn answer(&mut self, now: Instant) {
        let LearnerState::Following(buffer) = &mut self.state else {
            return;
        };
        let answers: Vec<_> = std::iter::from_fn(|| buffer.node.poll_message()).collect();
        if answers.is_empty() {
            return;
        }
        let (streams, is_voter) = (self.transport.streams(), self.is_voter());
        for message in answers {
            let to = MemberId(message.to);
            let is_read = streams
                .iter()
                .any(|link| link.member == to && link.msgapp_dialled);
            if is_read || is_voter {
                self.detached.remove(&to);
            } else if now - *self.detached.entry(to).or_insert(now) < DETACHED_PATIENCE {
                continue;
            }
            self.send(&message);
        }
    }

    pub(super) fn send(&mut self, message: &Message) {
        if self.is_silent() {
            return;
        }
        let to = MemberId(message.to);
        match self.transport.send(to, message) {
            Ok(()) if message.r#type == MessageKind::AppResp.number() && !message.reject => {
                self.unheard.note_sent(Instant::now(), message);
            }
            Ok(()) => {}
            Err(refused) => {
                tracing::debug!(member = %to, %refused, "cannot send an answer");
            }
        }
    }

    /// False while a leader's heartbeats show that it does not get our answers. They go by another
    /// connection then.
    pub(super) fn is_heard(&mut self, now: Instant, message: &Message) -> bool {
        let is_heartbeat = message.r#type == MessageKind::Heartbeat.number();
        if is_heartbeat && self.unheard.note_heartbeat(now, message) {
            let leader = MemberId(message.from);
            tracing::warn!(%leader, "the leader does not get our answers, trying another connection");
            self.transport.change_connection(leader);
        }
        !self.unheard.is_late()
    }

    /// Answers a covered snapshot once it is durable. Before that, the leader would continue from
    /// the durable index, which its log no longer holds, and send the snapshot again.
    pub(super) fn answer_covered(&mut self) {
        let LearnerState::Following(buffer) = &self.state else {
            return;
        };
        let durable = buffer.node.durable();
        let is_durable = |snapshot: &mut Received| snapshot.offer().index <= durable;
        if let Some(snapshot) = self.covered.take_if(is_durable) {
            snapshot.installed();
        }
    }

    fn is_silent(&self) -> bool {
        self.stuck_since.is_some() && !self.is_voter()
    }

    fn is_voter(&self) -> bool {
        *self.is_voter.borrow()
    }

    /// If we are a voter, keeps the primary's writes from waiting for the standby.
    pub(super) fn serve_as_voter(&mut self) {
        if !*self.is_voter.borrow_and_update() {
            return;
        }
        let keeps_up = match &mut self.state {
            LearnerState::Following(buffer) => {
                buffer.node.acknowledge_at_once();
                let dropped = buffer.counts().dropped;
                dropped <= *self.dropped_before.get_or_insert(dropped)
            }
            LearnerState::Waiting(_) | LearnerState::Installing(_) => false,
        };
        if !keeps_up && !self.is_given_up {
            self.is_given_up = true;
            tracing::error!(
                "the standby gets no more entries from this member: the primary counts it as a voter \
                 and cannot wait, so the rest is acknowledged and dropped"
            );
            self.transport.set_muted(true);
        }
    }

    /// Tracks whether the standby is stuck, and cancels snapshot requests that last too long.
    pub(super) fn watch_standby(&mut self, now: Instant) {
        let is_stuck = self.channels.trouble.borrow_and_update().is_some();
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        let stuck = self.stuck_since.map(|since| now - since);
        let bytes_per_second = self.bytes_per_second(now);
        for snapshot in self.waits() {
            let wait = LeaderWait {
                lasted: now.saturating_duration_since(snapshot.began()),
                database_bytes: snapshot.database.bytes(),
                // A leader that is answered would send it again at once.
                is_answered: self.covered.as_ref() == Some(snapshot),
            };
            if let Some(why) = patience::end(wait, stuck, bytes_per_second) {
                snapshot.cancel(why);
            }
        }
    }

    /// When to look again.
    pub(super) fn poll_waits(&self) -> Option<Instant> {
        let mut waits = self.waits();
        waits.next().map(|_| Instant::now() + LOOK_PERIOD)
    }

    /// Snapshots whose leaders wait for an answer.
    fn waits(&self) -> impl Iterator<Item = &Received> {
        let installing = match &self.state {
            LearnerState::Installing(installing) => [&installing.snapshot, &installing.newer],
            LearnerState::Following(_) | LearnerState::Waiting(_) => [&None, &None],
        };
        let all = installing.into_iter().chain([&self.covered]).flatten();
        all.filter(|snapshot| snapshot.cancelled().is_none())
    }

    /// Our average receive rate, as an estimate of the primary's write rate.
    fn bytes_per_second(&self, now: Instant) -> u64 {
        let stats = self.transport.stats();
        let bytes = stats.bytes_received(Channel::MsgApp) + stats.bytes_received(Channel::Post);
        bytes / (now - self.started).as_secs().max(1)
    }
}
