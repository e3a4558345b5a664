//! One turn of a source that is only a client of its primary, and so has no peer port. IO.

use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::presence::Presence;
use super::process::{Over, Process, finish};
use super::turn::Turn;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::{Checkpoint, Holder};
use crate::pipeline::reserved;
use crate::replica::lock::{Lock, Lost, Shortcut};
use crate::standby::{Etcd, Standby as _};
use crate::status::Phase;

const LOOK_EVERY: Duration = Duration::from_millis(250);

impl Process {
    /// Waits for the lock, and runs `stream`, which must end with [`Exit::Ok`] on [`Turn::stop`].
    pub(super) async fn portless_turn<F>(
        &self,
        is_first: bool,
        stream: impl FnOnce(Turn) -> F,
    ) -> Result<Over, Fatal>
    where
        F: Future<Output = Result<Exit, Fatal>> + Send + 'static,
    {
        let mut lock = match Box::pin(self.lock(is_first, self.shortcut(), pending())).await? {
            Ok(lock) => lock,
            Err(over) => return Ok(over),
        };
        let turn = self.begin(&lock);
        let (stop, quit) = (turn.stop.clone(), turn.quit.clone());
        let mut living = Box::pin(self.live(quit, Box::pin(stream(turn))));
        let (ended, over) = tokio::select! {
            ended = &mut living => (Some(ended), None),
            lost = Box::pin(self.keep(&mut lock)) => {
                tracing::warn!("the lock is lost: {lost}");
                (None, Some(Over::Lost))
            }
            () = Box::pin(self.cut_off()) => (None, Some(Over::CutOff)),
        };
        self.folder.note_held(false);
        stop.cancel();
        let ended = match ended {
            Some(ended) => ended,
            None => living.await,
        };
        finish(&mut lock, ended, over).await
    }

    /// A lock is renewed after a third of its TTL, so it outlives its holder by more than half.
    fn shortcut(&self) -> Shortcut {
        let ago = self.folder.held_ago();
        let left = ago.and_then(|ago| (self.config.lock_ttl / 2).checked_sub(ago));
        left.map_or(Shortcut::None, |left| {
            Shortcut::OursUntil(Instant::now() + left)
        })
    }

    /// Renews the lock until another replica has written the stream. An outage of the standby does
    /// not end the turn: buffered changes would be lost, and each write is guarded anyway.
    async fn keep(&self, lock: &mut Lock<Etcd>) -> Lost {
        loop {
            let lost = tokio::select! {
                lost = lock.keep() => lost,
                never = self.note_held() => match never {},
            };
            tracing::warn!(reason = %lost, "the lock has expired, taking it again");
            loop {
                let is_ours = lock.try_regain().await;
                if self.has_successor(lock).await {
                    return lost;
                }
                if is_ours {
                    break;
                }
                sleep(LOOK_EVERY).await;
            }
            tracing::info!("the lock is ours again");
        }
    }

    async fn note_held(&self) -> Infallible {
        loop {
            self.folder.note_held(true);
            sleep(LOOK_EVERY).await;
        }
    }

    /// False also if the checkpoint cannot be read: the guard of the next write decides then.
    async fn has_successor(&self, lock: &Lock<Etcd>) -> bool {
        let endpoint = lock.standby().endpoint().to_owned();
        let key = reserved::checkpoint_key(&self.config.replica.stream);
        let Ok(Some(stored)) = self.config.standby_client(Some(&endpoint)).read(&key).await else {
            return false;
        };
        let us = lock.holder();
        let is_later = |holder: Holder| holder.replica != us.replica && holder.since > us.since;
        Checkpoint::decode(&stored.value).is_ok_and(|found| found.holder.is_some_and(is_later))
    }

    /// Returns once the source has been silent for long, and another replica waits to try.
    async fn cut_off(&self) {
        let (mut occupied, others) = (Instant::now(), Presence::new(&self.config));
        loop {
            sleep(LOOK_EVERY).await;
            // A copy or a backlog would end with the turn, and a lost source cannot send it again.
            let is_occupied = matches!(
                *self.board.phase.borrow(),
                Phase::Halted(_) | Phase::Contacting(_) | Phase::Installing(None)
            ) || *self.board.replica.is_busy.borrow();
            if is_occupied {
                occupied = Instant::now();
            }
            let since = self
                .board
                .last_heard()
                .map_or(occupied, |heard| heard.max(occupied));
            if since.elapsed() > self.config.lock_ttl * 2 && others.is_shown().await {
                tracing::warn!("the source is out of reach, leaving the lock to another replica");
                return;
            }
        }
    }
}
