//! One turn of the watch source: follow, and compare where a watch cannot catch up. IO.

mod control;
mod discover_urls;
mod status;

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

pub(super) use self::discover_urls::follow_members;
use super::claim::Claimed;
use super::data_dir::copy_file;
use super::turn::{Turn, with_discovered};
use crate::config::{Client, OnNewHistory, Watching};
use crate::etcd::backoff::Backoff;
use crate::etcd::ids::RaftIndex;
use crate::exit::{Exit, Fatal, Halt};
use crate::ledger::checkpoint::{self, RecordedSource};
use crate::pipeline::resolve::Rules;
use crate::pipeline::{self, Judge};
use crate::replica::{End, Input, Replica, Revisions};
use crate::source::watch::{
    Attempt, Follower, Interruption, Mirror, Reader, Users, WatchedPrimary, adopt, target,
};
use crate::standby::Etcd;
use crate::status::Phase;
use crate::text::{Message, ToMessage as _, message};

const FIRST_WAIT: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(3);
/// Comparisons that follow each other closely are spaced out, up to this.
const COMPARE_WAIT_MAX: Duration = Duration::from_secs(30);
/// After so many failed snapshots, a copy is read in pages.
const SNAPSHOT_ATTEMPTS: u32 = 3;

enum Ending {
    Stopped,
    Halted(Halt),
    NewHistory(Message),
    /// The endpoints show only a namespace, which is followed like a prefix.
    Namespace(String),
    /// The members at the endpoints were replaced by others.
    Moved,
}

struct Stream<'a> {
    turn: &'a Turn,
    primary: WatchedPrimary,
    options: Watching,
    hurry: Arc<Notify>,
}

pub(super) async fn live(mut turn: Turn, client: Client, options: Watching) -> Result<Exit, Fatal> {
    let mut is_namespace = false;
    loop {
        let Some(mut primary) = turn.unless_stopped(Box::pin(meet(&turn, &client))).await else {
            return Ok(Exit::Ok);
        };
        primary.held_bytes_max = turn.config.receive_bytes_max;
        primary.snapshot_bytes_max = turn.config.snapshot_bytes_max;
        primary.is_namespace = is_namespace;
        if !primary.sees_all_keys() {
            turn.config.replica.revisions = Revisions::Any;
        }
        let stream = Stream {
            turn: &turn,
            primary,
            options,
            hurry: Arc::default(),
        };
        let Some(mut replica) = turn.claim(|| stream.claim()).await? else {
            return Ok(Exit::Ok);
        };
        let was_raft =
            replica.checkpoint().source == RecordedSource::Raft && replica.checkpoint().index.0 > 0;
        let ending = tokio::select! {
            ending = Box::pin(stream.replicate(&mut replica)) => ending,
            never = Box::pin(stream.primary.keep_contact()) => match never {},
            never = Box::pin(stream.show()) => match never {},
            never = Box::pin(stream.answer_commands(was_raft)) => match never {},
            never = Box::pin(turn.answer_promotions()) => match never {},
            never = Box::pin(turn.signal_leader_contact()) => match never {},
        };
        let dumped = turn.dump_state(&replica);
        let halt = match &ending {
            Ending::Stopped => return dumped.map(|()| Exit::Ok),
            Ending::Halted(halt) => halt.clone(),
            Ending::NewHistory(why) => Halt::new(Exit::Halted, why),
            Ending::Namespace(why) => {
                tracing::warn!("{why}; following that part, without snapshots");
                is_namespace = true;
                turn.board.clear();
                continue;
            }
            Ending::Moved => {
                turn.board.clear();
                continue;
            }
        };
        if let Some(halt) = turn.superseded(&mut replica, &halt).await {
            return Ok(turn.halted(halt).await);
        }
        if let Ending::NewHistory(why) = ending {
            if turn.config.on_new_history == OnNewHistory::Copy {
                turn.copy_from_now_on(&why).await?;
                turn.board.clear();
                continue;
            }
            if !replica.checkpoint().is_disowned() {
                turn.disown().await;
            }
        }
        return Ok(turn.halted(halt).await);
    }
}

/// Waits until the primary answers and lets us read.
async fn meet(turn: &Turn, client: &Client) -> WatchedPrimary {
    let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
    turn.board
        .phase
        .send_replace(Phase::Joining("asking the primary".into()));
    loop {
        let client = with_discovered(client.clone(), &turn.board);
        let why = match WatchedPrimary::meet(&client, &turn.config.replica.scope).await {
            Ok(primary) => return primary,
            Err(why) => why,
        };
        let phase = Phase::Joining(why.to_message());
        if turn.board.phase.send_replace(phase.clone()) != phase {
            tracing::warn!("{why}");
        }
        sleep(backoff.next_wait()).await;
    }
}

impl Stream<'_> {
    async fn claim(&self) -> Claimed {
        match self.turn.search(self.primary.id, Rules::newest()).await? {
            Some(found) => Box::pin(self.turn.take(found)).await,
            None => Ok(None),
        }
    }

    fn lacks_any(&self, discovered: &[String]) -> bool {
        let endpoints = self.primary.cluster.endpoints();
        discovered.iter().any(|url| !endpoints.contains(url))
    }

    /// Returns when members were found at other URLs than those of this stream.
    async fn moved(&self) {
        let mut discovered = self.turn.board.discovered_endpoints.subscribe();
        // The board keeps the sender.
        drop(discovered.wait_for(|urls| self.lacks_any(urls)).await);
    }

    async fn replicate(&self, replica: &mut Replica<Etcd>) -> Ending {
        let checkpoint = replica.checkpoint_mut();
        if checkpoint.is_disowned() && !checkpoint.is_by_content() {
            return Ending::NewHistory(
                Interruption::NewHistory("an earlier process found that out".to_owned())
                    .to_message(),
            );
        }
        adopt(checkpoint);
        self.primary.expect_history_of(checkpoint);
        // Each watch and each copy checks again, and reports a failure.
        if let Some(Err(error)) = self.turn.unless_stopped(self.primary.check_history()).await {
            tracing::debug!(%error, "the primary's history is not confirmed yet");
        }
        let Break(ending) = Box::pin(self.follow_and_compare(replica)).await;
        ending
    }

    async fn follow_and_compare(
        &self,
        replica: &mut Replica<Etcd>,
    ) -> ControlFlow<Ending, std::convert::Infallible> {
        let mut users = Users::new(self.turn.config.data_dir.clone());
        let (mut reader, mut backoff) = (None, Backoff::new(FIRST_WAIT, COMPARE_WAIT_MAX));
        loop {
            let began = Instant::now();
            replica.checkpoint_mut().source =
                RecordedSource::Watch(self.primary.progress.borrow().index_lead);
            let why = match replica.checkpoint().phase == checkpoint::Phase::Streaming {
                true => Box::pin(self.follow(replica, reader, &mut users)).await?,
                false => "a comparison was asked for, or not finished".to_owned(),
            };
            if began.elapsed() > COMPARE_WAIT_MAX {
                backoff.reset();
            }
            tracing::warn!(
                reason = why,
                "comparing the standby with a copy of the primary"
            );
            self.primary.progress.send_modify(|progress| {
                progress.comparisons += 1;
                progress.users_changed = RaftIndex(0);
                progress.verified = None;
            });
            let comparing = Box::pin(self.compare(replica, why, backoff.next_wait()));
            reader = Some(
                self.turn
                    .unless_stopped(comparing)
                    .await
                    .unwrap_or(Break(Ending::Stopped))?,
            );
        }
    }

    /// Goes on with the reason for a comparison.
    async fn follow(
        &self,
        replica: &mut Replica<Etcd>,
        reader: Option<Reader>,
        users: &mut Users,
    ) -> ControlFlow<Ending, String> {
        // No event ends a freeze, and a switch-over marks its own.
        replica.checkpoint_mut().frozen = None;
        let mirror = Mirror::new(replica.state(), replica.checkpoint().fingerprint);
        let (updates, entries) = mpsc::unbounded_channel();
        let follower = Follower::new(&self.primary, self.options, mirror, updates);
        let (_judging, judge) = watch::channel(Ok(Judge::Rules(Rules::newest())));
        let input = Input {
            entries,
            durable: watch::Sender::default(),
            primary: self.turn.primary(),
            judge,
            hurry: Some(Arc::clone(&self.hurry)),
        };
        self.turn.board.phase.send_replace(Phase::Streaming);
        let mut following = Box::pin(replica.follow(input, &self.turn.stop));
        let (end, interruption) = tokio::select! {
            end = &mut following => (end, None),
            why = Box::pin(follower.run(reader, users)) => {
                let error = Some(why.to_string());
                self.primary.progress.send_modify(|progress| progress.error = error);
                (following.await, Some(why))
            }
            () = self.moved() => {
                let end = following.await;
                if matches!(end, End::Closed) {
                    return Break(Ending::Moved);
                }
                (end, None)
            }
        };
        match (end, interruption) {
            (End::Closed, Some(why @ Interruption::NewHistory(_))) => {
                Break(Ending::NewHistory(why.to_message()))
            }
            (End::Closed, Some(why @ Interruption::Namespace(_))) => {
                Break(Ending::Namespace(why.to_string()))
            }
            (End::Closed, Some(why @ Interruption::OtherCluster { .. })) => {
                Break(Ending::Halted(Halt::new(Exit::ClusterMismatch, &why)))
            }
            (End::Closed, Some(why)) => Continue(why.to_string()),
            (End::Pipeline(gap @ pipeline::PipelineError::Gap { .. }), _) => {
                Continue(gap.to_string())
            }
            (end, _) => Break(end.halt().map_or(Ending::Stopped, Ending::Halted)),
        }
    }

    /// Installs a copy of the primary. Goes on with the watch that has the revisions after it.
    async fn compare(
        &self,
        replica: &mut Replica<Etcd>,
        mut why: String,
        mut wait: Duration,
    ) -> ControlFlow<Ending, Reader> {
        let (phase, folder) = (&self.turn.board.phase, &self.turn.config.data_dir);
        let (index, mut backoff) = (
            replica.checkpoint().index,
            Backoff::new(FIRST_WAIT, COMPARE_WAIT_MAX),
        );
        let (held, mut failed_snapshots) = (replica.checkpoint().revision, 0);
        let (_file, reader, target) = loop {
            phase.send_replace(Phase::Installing(Some(message![
                "copying the primary: {why}"
            ])));
            sleep(wait).await;
            let copying = async {
                let file = copy_file(folder)?;
                let attempt = Attempt {
                    folder,
                    held,
                    is_last: failed_snapshots + 1 >= SNAPSHOT_ATTEMPTS,
                    on_received: &|| drop(phase.send_replace(Phase::Installing(None))),
                };
                let copied = Box::pin(self.primary.copy(file.as_file(), attempt)).await?;
                if let Some(reason) = &copied.no_snapshot {
                    tracing::warn!(
                        reason,
                        "no snapshot: the keys were read in pages, without history"
                    );
                }
                let target = target(file.path(), index)?;
                Ok::<_, Interruption>((file, copied.reader, target))
            };
            match Box::pin(copying).await {
                Ok(copied) => break copied,
                Err(error @ Interruption::NewHistory(_)) => {
                    return Break(Ending::NewHistory(error.to_message()));
                }
                Err(error @ Interruption::Namespace(_)) => {
                    return Break(Ending::Namespace(error.to_string()));
                }
                Err(error) => {
                    failed_snapshots += u32::from(matches!(error, Interruption::Snapshot(_)));
                    why = error.to_string();
                }
            }
            if self.lacks_any(&self.turn.board.discovered_endpoints.borrow()) {
                return Break(Ending::Moved);
            }
            tracing::warn!(reason = why, "cannot copy the primary, retrying");
            self.primary.cluster.leave_endpoint();
            wait = backoff.next_wait();
        };
        match Box::pin(replica.install(target, Rules::newest())).await {
            Ok(()) => Continue(reader),
            Err(error) if error.is_new_history() => Break(Ending::NewHistory(error.to_message())),
            Err(error) => Break(Ending::Halted(error.halt())),
        }
    }
}
