//! Makes a stream begin with a snapshot of the primary again, regardless of its checkpoint.

use std::time::Duration;

use crate::etcd::backoff::Backoff;
use crate::ledger::checkpoint::{self, Checkpoint, Holder};
use crate::pipeline::reserved;
use crate::pipeline::scope::Mode;
use crate::replica::if_unreadable;
use crate::replica::standby::{Etcd, Failure, Guard, Standby, Transaction, TxnAnswer};
use crate::text::{Message, ToMessage, message};

#[derive(Debug, thiserror::Error)]
pub enum ResyncError {
    #[error("{}", self.to_message())]
    Standby(#[from] Failure),
    #[error(
        "the standby has no checkpoint of stream {0:?}: there is nothing to be taken back; name the \
         stream with --stream"
    )]
    NoStream(String),
    #[error("this cluster was promoted, and stream {0:?} has ended: there is nothing to resync")]
    Promoted(String),
    #[error("read the checkpoint of stream {stream:?}: {why}; {}", if_unreadable(.stream))]
    Unreadable {
        stream: String,
        why: checkpoint::CheckpointError,
    },
    /// A process writes faster than we ask.
    #[error(
        "the checkpoint moved {0} times meanwhile: stop the process of this stream, and repeat"
    )]
    Busy(u32),
    #[error(
        "stream {0:?} follows ZooKeeper, which has no snapshots: use `etcd-syncer check --repair`"
    )]
    NoSnapshots(String),
}

impl ToMessage for ResyncError {
    fn to_message(&self) -> Message {
        if let Self::Standby(failure) = self {
            return message!["ask the standby: ", failure];
        }
        Message::plain(self)
    }
}

/// How often it is tried while a process moves the checkpoint.
const ATTEMPTS_MAX: u32 = 50;
const FIRST_WAIT: Duration = Duration::from_millis(5);
const LONGEST_WAIT: Duration = Duration::from_millis(200);

/// Marks the stream: the next process compares a snapshot of the primary with the standby's own
/// keys. A running one is fenced by it. Until then the standby can be promoted as it is. Returns
/// the checkpoint that was taken back.
///
/// # Errors
/// [`ResyncError`]. Nothing is changed then, unless an answer was lost; doing it again does no
/// harm.
pub async fn resync(mut standby: Etcd, stream: &str) -> Result<Checkpoint, ResyncError> {
    standby.cluster().reach().await?;
    mark(&mut standby, stream, None).await
}

/// The same in a standby of any kind, perhaps by the replica that has the lock.
pub async fn mark<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: Option<&Holder>,
) -> Result<Checkpoint, ResyncError> {
    change(standby, stream, holder, Checkpoint::wants_resync).await
}

/// Notes that the primary has another history than the standby, which is to stay as it is until
/// an operator calls [`resync`].
pub async fn disown<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: &Holder,
) -> Result<Checkpoint, ResyncError> {
    change(standby, stream, Some(holder), Checkpoint::disown).await
}

/// Ends a process that writes the stream without the lock, as release 61993ad and a replay do. A
/// checkpoint that it moves all the time leaves no time to load the standby's state.
pub async fn supersede<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: &Holder,
) -> Result<Checkpoint, ResyncError> {
    change(standby, stream, Some(holder), |_| {}).await
}

async fn change<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: Option<&Holder>,
    apply: impl Fn(&mut Checkpoint),
) -> Result<Checkpoint, ResyncError> {
    let key = reserved::checkpoint_key(stream);
    let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
    for _ in 0..ATTEMPTS_MAX {
        let stored = standby.read(&key).await?;
        let stored = stored.ok_or_else(|| ResyncError::NoStream(stream.to_owned()))?;
        let found = Checkpoint::decode(&stored.value).map_err(|why| {
            let stream = stream.to_owned();
            match why == checkpoint::CheckpointError::Promoted {
                true => ResyncError::Promoted(stream),
                false => ResyncError::Unreadable { stream, why },
            }
        })?;
        let mut marked = found.clone();
        apply(&mut marked);
        if marked.resync && found.scope.mode == Mode::ZooKeeper {
            return Err(ResyncError::NoSnapshots(stream.to_owned()));
        }
        marked.writer = fastrand::u64(1..);
        marked.batch = 0;
        marked.holder = holder.cloned();
        let transaction = Transaction {
            links: Vec::new(),
            guard: Guard::WrittenAt(stored.mod_revision),
            checkpoint_key: key.clone(),
            checkpoint: marked.encode().into(),
            writes: Vec::new(),
        };
        match standby.write(&transaction).await? {
            TxnAnswer::Applied(_) => return Ok(found),
            TxnAnswer::GuardFailed | TxnAnswer::Partial { .. } | TxnAnswer::Unconfirmed => {
                tokio::time::sleep(backoff.next_wait()).await;
            }
        }
    }
    Err(ResyncError::Busy(ATTEMPTS_MAX))
}
