//! Tells a promotion to wait while this process has more of a lost primary to write. IO.
//!
//! A promotion takes a checkpoint that stands still for the end of the stream. It also stands still
//! while a snapshot is read, revisions are padded, passwords are hashed, or a write waits for its
//! deadline. So this runs beside the replica, on a connection of its own.

use std::convert::Infallible;
use std::time::Duration;

use super::turn::Turn;
use crate::replica::Signal;
use crate::standby::{Etcd, Failure, Standby as _};
use crate::status::Phase;

const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Turn {
    pub(super) async fn answer_promotions(&self) -> Infallible {
        let (mut standby, mut is_raised) = (self.standby(), false);
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            match self.answer(&mut standby, is_raised).await {
                Ok(now) => is_raised = now,
                // The replica reports a standby that is in trouble.
                Err(failure) => {
                    tracing::debug!(%failure, "cannot look for a promotion, retrying");
                    standby.try_another_endpoint();
                }
            }
        }
    }

    /// Raises or lowers the signal; whether it is raised then.
    async fn answer(&self, standby: &mut Etcd, is_raised: bool) -> Result<bool, Failure> {
        let stream = &self.config.replica.stream;
        if self.has_more() && Signal::Hurry.is_raised(standby, stream).await? {
            Signal::Busy.raise(standby, stream).await?;
            return Ok(true);
        }
        if is_raised {
            Signal::Busy.lower(standby, stream).await?;
        }
        Ok(false)
    }

    /// Entries of a leader that is still heard do not count: they would never end.
    fn has_more(&self) -> bool {
        let heard = self.board.last_heard();
        let is_silent = heard.is_none_or(|heard| heard.elapsed() > LOOK_EVERY);
        let installs = matches!(*self.board.phase.borrow(), Phase::Installing(None));
        installs || is_silent && *self.board.replica.is_busy.borrow()
    }
}
