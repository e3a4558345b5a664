//! Runs a stream: writes the learner's deliveries to the standby.

use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::ConfState;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::{App, join};
use crate::config::OnNewHistory;
use crate::daemon::panicked;
use crate::etcd::ids::{MemberId, RaftIndex};
use crate::exit::{Exit, Fatal, Halt};
use crate::ledger::checkpoint::{self, Checkpoint};
use crate::peer::Inbound;
use crate::pipeline::resolve::UnknownVersion;
use crate::pipeline::{CommittedEntry, Judge};
use crate::replica::{self, Replica};
use crate::source::raft::capture::Capture;
use crate::source::raft::learner::{self, Cut, Delivery, Learner};
use crate::standby::Etcd;
use crate::status::{Phase, TOLD_AFTER};

/// The values that stay the same for the life of the process.
pub(super) struct StreamContext {
    pub(super) us: MemberId,
    pub(super) judge: watch::Receiver<Result<Judge, UnknownVersion>>,
    /// Records the entries, once the first one is due.
    pub(super) capture: Option<Capture>,
    /// A snapshot showed that the primary has another history than the standby.
    pub(super) found_new_history: bool,
    /// Why --dump-state was not written. It ends the process only if nothing has halted.
    pub(super) dump_failure: Option<Fatal>,
}

/// Time between two looks at whether a leader waits for the standby.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A leader that was not heard for so long may be lost: an election hardly takes longer.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// The learner's end of the way to the standby.
pub(super) struct LearnerChannels {
    pub(super) deliveries: mpsc::UnboundedReceiver<Delivery>,
    pub(super) durable: watch::Sender<RaftIndex>,
}

impl App {
    pub(super) async fn stream(
        &self,
        session: &mut StreamContext,
        mut replica: Replica<Etcd>,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<Exit, Fatal> {
        super::saved_snapshot::discard(&self.turn.config.data_dir).await;
        let (learner, mut source) = self.learner(session, replica.checkpoint(), inbox)?;
        let current_from = &self.turn.board.replica.current_from;
        current_from.send_replace(RaftIndex(u64::MAX));
        let stop = CancellationToken::new();
        let learner = tokio::spawn(learner.run(stop.clone()));
        let halt = tokio::select! {
            halt = Box::pin(self.replicate(session, &mut replica, &mut source)) => halt?,
            never = Box::pin(self.turn.answer_promotions()) => match never {},
            never = Box::pin(self.turn.signal_leader_contact()) => match never {},
            never = Box::pin(self.mark_old_entries()) => match never {},
            never = Box::pin(self.release_stalled_leaders()) => match never {},
        };
        if halt.is_some() {
            self.transport.set_muted(true);
        }
        stop.cancel();
        let end = learner.await.map_err(|_| panicked())?;
        let Some(halt) = halt.or_else(|| end.halt()) else {
            tracing::info!(index = %replica.checkpoint().index, "stopped replicating");
            return session.dump_failure.take().map_or(Ok(Exit::Ok), Err);
        };
        if let Some(why) = self.turn.superseded(&mut replica, &halt).await {
            return Ok(self.halted(why).await);
        }
        if let learner::LearnerEnd::Raft(learner::LearnerError::NewHistory(why)) = end {
            if self.turn.config.on_new_history == OnNewHistory::Copy {
                return Err(self.turn.copy_from_next_start_on(&why).await);
            }
            session.found_new_history = true;
        }
        if session.found_new_history {
            self.turn.disown().await;
        }
        tokio::select! {
            exit = Box::pin(self.halted(halt)) => Ok(exit),
            never = Box::pin(replica.answer_while_halted()) => match never {},
        }
    }

    fn learner(
        &self,
        session: &StreamContext,
        checkpoint: &Checkpoint,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<(Learner, LearnerChannels), Fatal> {
        let (deliveries_in, deliveries) = mpsc::unbounded_channel();
        let (durable, durable_out) = watch::channel(checkpoint.index);
        let channels = learner::Channels {
            inbox,
            deliveries: deliveries_in,
            durable: durable_out,
            trouble: self.turn.board.replica.trouble.subscribe(),
            covered: self.turn.board.replica.covered.subscribe(),
            view: self.turn.board.learner.clone(),
        };
        let (limit, transport) = (self.turn.config.receive_bytes_max, self.transport.clone());
        let mut learner = Learner::new(session.us, limit, transport, channels);
        if checkpoint.phase == checkpoint::Phase::Streaming {
            let cut = Cut {
                index: checkpoint.index,
                term: checkpoint.term,
                fingerprint: checkpoint.fingerprint,
                members: members(checkpoint),
            };
            let following = learner.follow(cut);
            following.map_err(|error| Fatal::new(Exit::Failed, error))?;
        }
        let source = LearnerChannels {
            deliveries,
            durable,
        };
        Ok((learner, source))
    }

    /// Brings everything that is delivered to the standby; a halt if it cannot go on.
    async fn replicate(
        &self,
        session: &mut StreamContext,
        replica: &mut Replica<Etcd>,
        source: &mut LearnerChannels,
    ) -> Result<Option<Halt>, Fatal> {
        loop {
            let delivery = if replica.checkpoint().phase == checkpoint::Phase::Streaming {
                match Box::pin(self.follow(session, replica, source)).await? {
                    Continue(delivery) => Some(delivery),
                    Break(halt) => return Ok(halt),
                }
            } else {
                self.await_snapshot(source).await
            };
            let (done, installed) = match delivery {
                Some(Delivery::Snapshot {
                    database,
                    at,
                    installed,
                }) => {
                    let installing = self.install(session, replica, (database, at), source);
                    (Box::pin(installing).await?, installed)
                }
                Some(Delivery::Beginning(installed)) => (self.empty(replica).await, installed),
                Some(Delivery::Entries(_)) | None => return Ok(None),
            };
            match done {
                Continue(()) => installed.tell(),
                Break(halt) => return Ok(halt),
            }
        }
    }

    /// Applies entries until something else is delivered, or the end.
    async fn follow(
        &self,
        session: &mut StreamContext,
        replica: &mut Replica<Etcd>,
        source: &mut LearnerChannels,
    ) -> Result<ControlFlow<Option<Halt>, Delivery>, Fatal> {
        self.start_capture(session, replica.checkpoint())?;
        let (entries_in, entries) = mpsc::unbounded_channel();
        let hurry = Arc::<Notify>::default();
        let input = replica::Input {
            entries,
            durable: source.durable.clone(),
            primary: self.turn.primary(),
            judge: session.judge.clone(),
            hurry: Some(Arc::clone(&hurry)),
        };
        self.turn.board.phase.send_replace(Phase::Streaming);
        let stop = CancellationToken::new();
        let mut following = Box::pin(replica.follow(input, &stop));
        let (mut delivery, mut end, mut differs) = (None, None, None);
        tokio::select! {
            () = self.turn.stop.cancelled() => {}
            halt = self.differs() => differs = Some(halt),
            () = self.hurry(&hurry) => {}
            ended = &mut following => end = Some(ended),
            next = self.forward(session, &mut source.deliveries, entries_in) => {
                delivery = next;
                // Earlier entries still go to the standby; then following ends by itself.
                end = self.turn.unless_stopped(&mut following).await;
            }
        }
        // Told to stop, it finishes the batch in flight and no more: the rest is for the next
        // process.
        stop.cancel();
        let end = match end {
            Some(end) => end,
            None => following.as_mut().await,
        };
        drop(following);
        if let (replica::End::Closed, Some(delivery)) = (&end, delivery) {
            return Ok(Continue(delivery));
        }
        session.dump_failure = self.turn.dump_state(replica).err();
        Ok(Break(end.halt().or(differs)))
    }

    /// Lets nothing wait for the next revision while a leader waits for the standby, or when the
    /// primary may be lost, and the standby be promoted.
    async fn hurry(&self, hurry: &Notify) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let learner = self.turn.board.learner.borrow();
            let silent = learner.last_heard.map(|last| last.elapsed());
            if learner.is_waited_for || silent.is_some_and(|silent| silent > SILENT_AFTER) {
                hurry.notify_waiters();
            }
        }
    }

    /// Tells the replica how far the primary has committed, once that is known.
    async fn mark_old_entries(&self) -> Infallible {
        let board = &self.turn.board;
        loop {
            let is_polled =
                (board.proof.borrow().as_ref()).is_some_and(|it| it.committed.is_some());
            let times = {
                let learner = board.learner.borrow();
                learner.following_since.zip(learner.last_heard)
            };
            if is_polled || times.is_some_and(|(since, heard)| heard >= since + TOLD_AFTER) {
                let committed = RaftIndex(board.committed());
                board.replica.current_from.send_replace(committed);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Passes entries on until something else is delivered.
    async fn forward(
        &self,
        session: &mut StreamContext,
        deliveries: &mut mpsc::UnboundedReceiver<Delivery>,
        entries: mpsc::UnboundedSender<Vec<CommittedEntry>>,
    ) -> Option<Delivery> {
        loop {
            match deliveries.recv().await {
                Some(Delivery::Entries(committed)) => {
                    self.record(session, &committed).await;
                    // The task that takes them says itself why it has ended.
                    let _ended = entries.send(committed);
                }
                other => return other,
            }
        }
    }

    async fn halted(&self, mut halt: Halt) -> Exit {
        if halt.exit == Exit::Removed {
            let connections = join::connections(&self.turn.config, &self.transport).await;
            halt.reason = connections.complete(&halt.reason);
        }
        self.turn.halted(halt).await
    }
}

fn members(checkpoint: &Checkpoint) -> ConfState {
    let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect::<Vec<_>>();
    ConfState::from((ids(&checkpoint.voters), ids(&checkpoint.learners)))
}
