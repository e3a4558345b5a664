//! Answers commands through the standby: a watch does not see their questions in the log. IO.

use std::convert::Infallible;
use std::time::Duration;

use super::Stream;
use crate::replica::Signal;
use crate::standby::{Etcd, Failure, Standby as _};

const LOOK_EVERY: Duration = Duration::from_millis(300);

impl Stream<'_> {
    /// `was_raft`: the stored checkpoint is a learner's. It stays so until the next batch, since a
    /// write of its own would cost an aligned standby a revision.
    pub(super) async fn answer_commands(&self, mut was_raft: bool) -> Infallible {
        let (mut standby, mut is_polling) = (self.turn.standby(), false);
        loop {
            let answering = async {
                was_raft = was_raft && self.announce(&mut standby).await?;
                is_polling = self.answer_poll(&mut standby, is_polling).await?;
                Ok::<_, Failure>(())
            };
            if let Err(failure) = answering.await {
                // The replica reports a standby that is in trouble.
                tracing::debug!(%failure, "cannot look for commands, retrying");
                standby.try_another_endpoint();
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// False once the checkpoint names the watch.
    async fn announce(&self, standby: &mut Etcd) -> Result<bool, Failure> {
        let stream = &self.turn.config.replica.stream;
        if self.turn.board.replica.follow.borrow().batches > 0 {
            return Signal::Watching
                .lower(standby, stream)
                .await
                .map(|()| false);
        }
        Signal::Watching.raise(standby, stream).await.map(|()| true)
    }

    /// True while a poll is under way for a command.
    async fn answer_poll(&self, standby: &mut Etcd, is_polling: bool) -> Result<bool, Failure> {
        let (stream, progress) = (&self.turn.config.replica.stream, &self.primary.progress);
        if !is_polling {
            let is_asked = Signal::Poll.is_raised(standby, stream).await?;
            progress.send_modify(|progress| progress.is_poll_asked = is_asked);
            return Ok(is_asked);
        }
        if progress.borrow().is_poll_asked || self.lacks_users(&progress.borrow()) {
            return Ok(true);
        }
        Signal::Poll.lower(standby, stream).await.map(|()| false)
    }
}
