//! The part of the learner's task that sends responses to the primary, decides when to withhold
//! them, and cancels snapshot requests that stay open too long. IO.
//!
//! A leader sends almost nothing to a member that does not respond, and compacts its log regardless
//! of that member's progress. So the learner stops responding while the standby accepts no writes.
//! Only an open snapshot request makes a leader retain its log; see `OpenSnapshotRequest` for that
//! limit.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_net::peer::ReceivedSnapshot;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_net::peer::stats::Channel;
use tokio::time::Instant;

use super::snapshot_deadline::{self, OpenSnapshotRequest};
use super::task::{Learner, LearnerState};

/// How long to withhold responses from a leader whose msgapp stream is not connected. After a
/// response the leader would POST its backlog, overflow its pipeline queue of 64 messages, and
/// start over.
const STREAM_WAIT_MAX: Duration = Duration::from_secs(3);

/// How often open snapshot requests are checked.
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Learner {
    pub(super) fn send_responses(&mut self, now: Instant) {
        let LearnerState::Following(buffer) = &mut self.state else {
            return;
        };
        let responses: Vec<_> = std::iter::from_fn(|| buffer.node.poll_message()).collect();
        if responses.is_empty() {
            return;
        }
        let streams = self.transport.streams();
        let is_voter = self.is_voter();
        for message in responses {
            let to = MemberId(message.to);
            let is_connected = streams.iter().any(|link| link.member == to && link.msgapp_dialled);
            if is_connected || is_voter {
                self.detached.remove(&to);
            } else if now - *self.detached.entry(to).or_insert(now) < STREAM_WAIT_MAX {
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
                self.ack_loss.note_sent(Instant::now(), message);
            }
            Ok(()) => {}
            Err(refused) => {
                tracing::debug!(member = %to, %refused, "cannot send a response");
            }
        }
    }

    /// Returns false while the leader's heartbeats show that acknowledgements are not reaching it,
    /// and then switches to a new connection.
    pub(super) fn check_ack_delivery(&mut self, now: Instant, message: &Message) -> bool {
        let is_heartbeat = message.r#type == MessageKind::Heartbeat.number();
        if is_heartbeat && self.ack_loss.note_heartbeat(now, message) {
            let leader = MemberId(message.from);
            tracing::warn!(
                event = "acks-lost",
                %leader,
                "the leader is not receiving this learner's responses, trying another connection"
            );
            self.transport.close_message_stream(leader);
        }
        !self.ack_loss.is_late()
    }

    /// Completes a covered snapshot's request once its index is durable. Any earlier, the leader
    /// would continue from the durable index, which it has compacted, and send the snapshot again.
    pub(super) fn complete_covered_snapshot(&mut self) {
        let LearnerState::Following(buffer) = &self.state else {
            return;
        };
        let durable = buffer.node.durable();
        let is_durable = |snapshot: &mut ReceivedSnapshot| snapshot.offer().index <= durable;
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

    /// If this member is a voter, keeps the primary's writes from waiting for the standby.
    /// Acknowledges immediately while the buffer keeps up; otherwise stops replicating, and lets
    /// the transport acknowledge and discard everything.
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
        if !keeps_up && !self.is_discarding {
            self.is_discarding = true;
            tracing::error!(
                "replication has stopped: the primary counts this learner as a voter and cannot \
                 wait for the standby, so further entries are acknowledged and discarded"
            );
            self.transport.set_muted(true);
        }
    }

    /// Tracks whether the standby is stuck, and cancels snapshot requests that last too long.
    pub(super) fn watch_standby(&mut self, now: Instant) {
        let is_stuck = self.channels.standby_error.borrow_and_update().is_some();
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        let stuck = self.stuck_since.map(|since| now - since);
        let bytes_per_second = self.bytes_per_second(now);
        for snapshot in self.open_snapshots() {
            let request = OpenSnapshotRequest {
                lasted: now.saturating_duration_since(snapshot.began()),
                database_bytes: snapshot.database.bytes(),
                // A leader that receives responses would resend a cancelled snapshot immediately.
                is_answered: self.covered.as_ref() == Some(snapshot),
            };
            if let Some(why) = snapshot_deadline::cancel_reason(request, stuck, bytes_per_second) {
                snapshot.cancel(why);
            }
        }
    }

    /// When to check the open snapshot requests next, if there are any.
    pub(super) fn next_snapshot_check(&self) -> Option<Instant> {
        let mut snapshots = self.open_snapshots();
        snapshots.next().map(|_| Instant::now() + SNAPSHOT_CHECK_INTERVAL)
    }

    /// The snapshots whose leaders are still waiting for a response.
    fn open_snapshots(&self) -> impl Iterator<Item = &ReceivedSnapshot> {
        let installing = match &self.state {
            LearnerState::Installing(installing) => [&installing.snapshot, &installing.newer],
            LearnerState::Following(_) | LearnerState::Waiting(_) => [&None, &None],
        };
        let all = installing.into_iter().chain([&self.covered]).flatten();
        all.filter(|snapshot| snapshot.cancelled().is_none())
    }

    /// The average receive rate, as an estimate of the primary's write rate.
    fn bytes_per_second(&self, now: Instant) -> u64 {
        let stats = self.transport.stats();
        let bytes = stats.bytes_received(Channel::MsgApp) + stats.bytes_received(Channel::Post);
        bytes / (now - self.started).as_secs().max(1)
    }
}
