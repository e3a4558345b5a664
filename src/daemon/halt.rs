//! The ends of a stream that need a person, and the notes that they leave in the standby. IO.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::timeout;

use super::promotion_watch::check_as_promoted_user;
use super::turn::Turn;
use crate::exit::{Exit, Fatal, Halt};
use crate::replica::{ContactError, Replica, dump_state, resync};
use crate::standby::Etcd;
use crate::status::Phase;
use crate::text::Command;

/// How long a halt may wait for the standby to say whose the stream is.
const FENCE_PATIENCE: Duration = Duration::from_secs(5);

impl Turn {
    /// Writes --dump-state. A failure is logged here, since a halt takes precedence over it.
    pub(super) fn dump_state(&self, replica: &Replica<Etcd>) -> Result<(), Fatal> {
        let Some(path) = &self.config.dump_state else {
            return Ok(());
        };
        dump_state::write(path, replica.state())
            .inspect_err(|error| tracing::error!(%error, "cannot dump the state"))
    }

    /// The real cause of a halt, if another process took the stream or the standby was promoted.
    pub(super) async fn superseded(
        &self,
        replica: &mut Replica<Etcd>,
        halt: &Halt,
    ) -> Option<Halt> {
        match taken_over(replica, halt).await {
            Some(taken_over) => Some(taken_over),
            None => Box::pin(self.promoted(halt)).await,
        }
    }

    /// Why the standby does not let us in any more, if it was promoted: that ends our user, and
    /// leaves another one with our password.
    async fn promoted(&self, halt: &Halt) -> Option<Halt> {
        if halt.exit != Exit::StandbyRefuses {
            return None;
        }
        let looked = timeout(FENCE_PATIENCE, check_as_promoted_user(&self.config));
        let why = looked.await.ok()?.err()?;
        matches!(why, ContactError::Promoted { .. }).then(|| Halt::new(Exit::Fenced, &why))
    }

    /// Shows why the stream halted until a person ends the process.
    pub(super) async fn halted(&self, mut halt: Halt) -> Exit {
        if halt.exit == Exit::TakenOver {
            tracing::warn!("{}", halt.reason);
            return halt.exit;
        }
        halt.reason = self.board.connections.complete(&halt.reason);
        // The guard finds out whether that is a promotion, and so no error.
        if halt.exit == Exit::Fenced {
            tracing::info!(reason = %halt.reason, "replication has ended");
            return halt.exit;
        }
        tracing::error!(reason = %halt.reason, "the stream has halted");
        let exit = halt.exit;
        let waits = !halt.ends_process();
        self.board.phase.send_replace(Phase::Halted(halt));
        if waits {
            self.quit.cancelled().await;
        }
        exit
    }

    /// Notes in the standby that it is to stay as it is: another process may find the primary in a
    /// state that no longer shows it.
    pub(super) async fn disown(&self) {
        let (mut standby, stream) = (self.standby(), &self.config.replica.stream);
        if let Err(error) = resync::disown(&mut standby, stream, &self.holder).await {
            let resync = self.board.connections.complete(&Command::syncer("resync"));
            tracing::error!(
                %error,
                "cannot note in the standby that the primary has another history: start no other \
                 process of this stream before {resync}"
            );
        }
    }

    /// Has the next process make the standby the copy of the new history; the end of this one.
    pub(super) async fn copy_from_next_start_on(&self, why: &(dyn Display + Sync)) -> Fatal {
        let message = "the next process makes the standby the copy of the new history: start it";
        let failed = self.copy_from_now_on(why).await.err();
        failed.unwrap_or_else(|| Fatal::new(Exit::Halted, message))
    }

    /// Notes in the standby that its keys must be compared with a snapshot.
    pub(super) async fn copy_from_now_on(&self, why: &(dyn Display + Sync)) -> Result<(), Fatal> {
        tracing::warn!(reason = %why, "the standby becomes the copy of the primary's new history");
        let (mut standby, stream) = (self.standby(), &self.config.replica.stream);
        let marked = resync::mark(&mut standby, stream, Some(&self.holder)).await;
        marked.map_err(|error| Fatal::new(Exit::Failed, error))?;
        Ok(())
    }
}

/// Why there is nothing wrong after all: another process writes the stream, and the standby is not
/// as we know it.
async fn taken_over(replica: &mut Replica<Etcd>, halt: &Halt) -> Option<Halt> {
    if halt.ends_process() {
        return None;
    }
    let checked = timeout(FENCE_PATIENCE, replica.check_fence()).await;
    let error = checked.ok()?.err()?;
    let halt = Halt::new(error.exit(), &error);
    halt.ends_process().then_some(halt)
}
