//! Sends each batch until the standby has it, and never twice.
//!
//! Every transaction compares the revision that last wrote the checkpoint with the one that we
//! know, and writes the checkpoint. So of any number of copies of one transaction, sent again or
//! delayed in the network, at most one can be applied. An answer that was lost is settled by
//! reading the checkpoint: it names the process and the batch that wrote it.
//!
//! ```text
//!              applied ----------------------------------------------> done
//!   send -->   guard failed --> read: ours --------------------------> done
//!     ^                         read: another's ----------------------> fenced, stop
//!     |        not applied --> wait -----------------------------------> send
//!     |        unknown ------> wait, read: ours -----------------------> done
//!     +------------------------------------ read: unchanged ----> send
//! ```

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::standby::{
    Failure, Guard, KeyValue, Leases, Link, Pages, Standby, Stored, Transaction, TxnAnswer, request,
};
use crate::etcd::backoff::Backoff;
use crate::etcd::ids::{LeaseId, Revision};
use crate::etcd::range::KeyRange;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::{self, Checkpoint};
use crate::pipeline::plan::{Nested, Write};
use crate::pipeline::reserved;
use crate::text::{Escape as _, Message, ToMessage};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Another process moved the checkpoint. Nothing of the batch was written.
    #[error(
        "another process writes this stream: the checkpoint {} is {found}; two processes must \
         not replicate one stream, stop one of them. A promotion begins in this way, too",
        .key.escaped()
    )]
    Fenced { key: Bytes, found: String },
    #[error("the standby was promoted, and this stream has ended")]
    Promoted,
    #[error(
        "the standby was emptied: its checkpoint {} is gone, and it has no record of a promotion; \
         start this process again, and it says what to do",
        .key.escaped()
    )]
    Emptied { key: Bytes },
    /// As before, and it was another replica of the stream.
    #[error("another replica has taken the stream over: the checkpoint is {found}")]
    TakenOver { found: String },
    /// The standby will never take it as it is. Nothing of the batch was written.
    #[error(transparent)]
    Refused(Failure),
}

impl WriteError {
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::Fenced { .. } | Self::Promoted => Exit::Fenced,
            Self::Emptied { .. } => Exit::Emptied,
            Self::TakenOver { .. } => Exit::TakenOver,
            Self::Refused(_) => Exit::StandbyRefuses,
        }
    }
}

impl ToMessage for WriteError {
    fn to_message(&self) -> Message {
        match self {
            Self::Refused(failure) => failure.to_message(),
            Self::Fenced { .. }
            | Self::Promoted
            | Self::Emptied { .. }
            | Self::TakenOver { .. } => Message::plain(self),
        }
    }
}

impl From<WriteError> for Fatal {
    fn from(error: WriteError) -> Self {
        Self::new(error.exit(), error)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The standby's revision that holds it.
    pub revision: i64,
    /// How many requests were sent for it.
    pub attempts: u32,
}

impl Written {
    pub(super) fn add(&mut self, later: Self) {
        self.revision = later.revision;
        self.attempts += later.attempts;
    }
}

/// The first `count` transactions of a chain are applied, the last of them in this revision.
#[derive(Clone, Copy, Debug)]
struct Progress {
    count: usize,
    revision: i64,
}

/// The only writer of a stream.
#[derive(Debug)]
pub struct StreamWriter<S> {
    standby: S,
    key: Bytes,
    guard: Guard,
    backoff: Backoff,
    trouble: watch::Sender<Option<Message>>,
}

const FIRST_WAIT: Duration = Duration::from_millis(20);
/// A promotion takes a stream for still after twice this time.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

impl<S: Standby> StreamWriter<S> {
    /// A writer for the checkpoint at `key`, whose next transaction has `guard`;
    /// `trouble` shows why a batch is waiting, if one is.
    #[must_use]
    pub fn new(
        standby: S,
        key: Bytes,
        guard: Guard,
        trouble: watch::Sender<Option<Message>>,
    ) -> Self {
        let backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        Self {
            standby,
            key,
            guard,
            backoff,
            trouble,
        }
    }

    pub fn standby(&mut self) -> &mut S {
        &mut self.standby
    }

    /// The standby's revision that holds the checkpoint as it was last written here; None before
    /// the first one.
    #[must_use]
    pub fn written_at(&self) -> Option<i64> {
        match self.guard {
            Guard::WrittenAt(revision) => Some(revision),
            Guard::SeparatePromotion(_) | Guard::NothingThere | Guard::NoRecord => None,
        }
    }

    /// Writes a batch and its record; waits as long as waiting can help.
    ///
    /// # Errors
    /// [`WriteError::Refused`] with [`Failure::TooLarge`] or [`Failure::TooManyOps`] if it must be
    /// split; every other error ends the stream.
    ///
    /// # Cancel safety
    /// Not cancel safe: dropped half-way, it is unknown whether the batch was applied.
    pub async fn write(
        &mut self,
        writes: Vec<Nested<Write>>,
        record: Vec<u8>,
    ) -> Result<Written, WriteError> {
        let checkpoint = record.into();
        let chain = self.write_chain(Link { checkpoint, writes }, Vec::new());
        Ok(chain.await?.0)
    }

    /// The same for several batches, each in a revision of its own. Also returns how many were
    /// written: fewer than all if the standby refuses the next one.
    ///
    /// Once begun, a chain is finished with the same records: a delayed proposal may still apply
    /// any of them, and must be recognised.
    pub async fn write_chain(
        &mut self,
        first: Link,
        links: Vec<Link>,
    ) -> Result<(Written, usize), WriteError> {
        let mut chain = Transaction {
            guard: self.guard,
            checkpoint_key: self.key.clone(),
            checkpoint: first.checkpoint,
            writes: first.writes,
            links,
        };
        let (mut written, mut applied) = (Written::default(), 0);
        loop {
            let progress = match self.attempt(&chain).await {
                Err(WriteError::Refused(Failure::TooLarge(_) | Failure::TooManyOps(_)))
                    if applied > 0 =>
                {
                    return Ok((written, applied));
                }
                progress => progress?,
            };
            let Some(Progress { count, revision }) = progress else {
                written.attempts += 1;
                continue;
            };
            let attempts = u32::try_from(count).unwrap_or(u32::MAX);
            written.add(Written { revision, attempts });
            applied += count;
            self.guard = Guard::WrittenAt(revision);
            self.recovered();
            if count > chain.links.len() {
                return Ok((written, applied));
            }
            if let Some(next) = chain.links.drain(..count).next_back() {
                (chain.checkpoint, chain.writes) = (next.checkpoint, next.writes);
            }
            chain.guard = self.guard;
        }
    }

    /// Sends a chain once, and settles an unclear outcome. None if nothing was applied.
    async fn attempt(&mut self, chain: &Transaction) -> Result<Option<Progress>, WriteError> {
        match self.standby.write(chain).await {
            Ok(TxnAnswer::Applied(revision)) => {
                let count = chain.links.len() + 1;
                Ok(Some(Progress { count, revision }))
            }
            Ok(TxnAnswer::Partial { count, revision }) => Ok(Some(Progress { count, revision })),
            Ok(TxnAnswer::Unconfirmed) => self.settle(Some(chain)).await,
            Ok(TxnAnswer::GuardFailed) => {
                let progress = self.settle(Some(chain)).await?;
                progress.map(Some).ok_or_else(|| self.never_ours())
            }
            Err(failure @ Failure::NotApplied(_)) => {
                self.wait(&failure).await;
                Ok(None)
            }
            Err(failure @ (Failure::Unknown(_) | Failure::NoSpace(_))) => {
                self.wait(&failure).await;
                self.settle(Some(chain)).await
            }
            Err(Failure::TooLarge(what)) => {
                let enough = self.standby.enough_bytes(chain);
                let what = format!("{what}; --max-request-bytes={enough} on the standby is enough");
                Err(WriteError::Refused(Failure::TooLarge(what)))
            }
            Err(
                failure @ (Failure::TooManyOps(_)
                | Failure::Diverged(_)
                | Failure::LeaseNotFound(_)
                | Failure::Already(_)
                | Failure::Refused(_)),
            ) => Err(WriteError::Refused(failure)),
        }
    }

    /// Makes sure that the stream is still ours, before something that no transaction can guard.
    pub async fn check(&mut self) -> Result<(), WriteError> {
        self.settle(None).await?;
        self.recovered();
        Ok(())
    }

    /// Raises the standby's revision to this one, as long as the stream is ours; waits as long as
    /// waiting can help. The revision then.
    pub(super) async fn raise_revision(
        &mut self,
        stream: &str,
        to: i64,
    ) -> Result<i64, WriteError> {
        let padding = reserved::padding_key(stream);
        let record = self
            .written_at()
            .map(|revision| (self.key.clone(), revision));
        loop {
            let raised = self.standby.raise_revision(&padding, record.as_ref(), to);
            match raised.await {
                Ok(revision) if revision >= to => {
                    self.recovered();
                    return Ok(revision);
                }
                // Another process writes the stream.
                Ok(_) => self.check().await?,
                Err(failure) => self.bear(failure).await?,
            }
        }
    }

    /// Reads one value, waiting as long as waiting can help.
    pub async fn read(&mut self, key: &Bytes) -> Result<Option<Stored>, WriteError> {
        loop {
            match self.standby.read(key).await {
                Ok(stored) => return Ok(stored),
                Err(failure) => self.bear(failure).await?,
            }
        }
    }

    /// Reads the value of a key of any size, as [`StreamWriter::read`].
    pub(super) async fn value(&mut self, key: &Bytes) -> Result<Option<Bytes>, WriteError> {
        let range = KeyRange::single(key);
        loop {
            // Of a single key the answer may be as large as etcd makes one.
            match self.standby.read_range(&range, 1).await {
                Ok(found) => return Ok(found.into_iter().next().map(|found| found.value)),
                Err(failure) => self.bear(failure).await?,
            }
        }
    }

    /// Reads keys with their revisions, as [`StreamWriter::read`].
    pub(super) async fn revisions(
        &mut self,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<(Bytes, [Revision; 2])>, WriteError> {
        loop {
            match self.standby.read_revisions(range, limit).await {
                Ok(found) => return Ok(found),
                Err(failure) => self.bear(failure).await?,
            }
        }
    }

    /// Reads the next page, as [`StreamWriter::read`].
    pub(super) async fn page(&mut self, pages: &mut Pages) -> Result<Vec<KeyValue>, WriteError> {
        loop {
            match pages.next(&mut self.standby).await {
                Ok(page) => {
                    self.recovered();
                    return Ok(page);
                }
                Err(failure) => self.bear(failure).await?,
            }
        }
    }

    /// Reads the checkpoint to find out how far `chain` was applied; none if the checkpoint is
    /// still the one before it.
    async fn settle(
        &mut self,
        chain: Option<&Transaction>,
    ) -> Result<Option<Progress>, WriteError> {
        let key = self.key.clone();
        let stored = self.read(&key).await?;
        if let Some((chain, stored)) = chain.zip(stored.as_ref())
            && let Some(position) = chain.records().position(|record| *record == stored.value)
        {
            let (count, revision) = (position + 1, stored.mod_revision);
            return Ok(Some(Progress { count, revision }));
        }
        match (stored, self.guard) {
            (Some(stored), Guard::WrittenAt(revision)) if stored.mod_revision == revision => {
                Ok(None)
            }
            (None, Guard::SeparatePromotion(_) | Guard::NothingThere | Guard::NoRecord) => Ok(None),
            (Some(stored), _) => Err(self.moved(&stored)),
            (None, Guard::WrittenAt(_)) => match self.read(&request::promotion_key(&key)).await? {
                Some(_) => Err(WriteError::Promoted),
                None => Err(WriteError::Emptied { key }),
            },
        }
    }

    /// The guard failed, and yet the checkpoint is the one that we know.
    fn never_ours(&self) -> WriteError {
        match self.guard {
            Guard::WrittenAt(_) => self.fenced("changed and changed back"),
            Guard::SeparatePromotion(_) | Guard::NoRecord => {
                self.fenced("gone already, with a promotion in its place")
            }
            Guard::NothingThere => WriteError::Refused(Failure::Refused(
                "keys appeared in it since it was found empty; a standby must be empty at first \
                 contact"
                    .into(),
            )),
        }
    }

    /// Another process wrote the stored record.
    fn moved(&self, stored: &Stored) -> WriteError {
        match Checkpoint::decode(&stored.value) {
            Ok(record) => {
                let found = describe(&record, stored.mod_revision);
                match record.holder {
                    Some(_) => WriteError::TakenOver { found },
                    None => self.fenced(&found),
                }
            }
            Err(checkpoint::CheckpointError::Promoted) => WriteError::Promoted,
            Err(error) => self.fenced(&format!("unreadable ({error})")),
        }
    }

    fn fenced(&self, found: &str) -> WriteError {
        WriteError::Fenced {
            key: self.key.clone(),
            found: found.to_owned(),
        }
    }

    /// Waits before the next attempt, unless the standby has refused for good.
    async fn bear(&mut self, failure: Failure) -> Result<(), WriteError> {
        if let Failure::Refused(_) = failure {
            return Err(WriteError::Refused(failure));
        }
        self.wait(&failure).await;
        Ok(())
    }

    async fn wait(&mut self, failure: &Failure) {
        let wait = self.backoff.next_wait();
        let known = self.trouble.borrow().is_some();
        if !known {
            tracing::warn!(error = %failure, "the standby does not take the batch, retrying");
        }
        self.trouble.send_replace(Some(failure.to_message()));
        if failure.suggests_another_endpoint() {
            self.standby.try_another_endpoint();
        }
        tokio::time::sleep(wait).await;
    }

    fn recovered(&mut self) {
        self.backoff.reset();
        if self.trouble.send_replace(None).is_some() {
            tracing::info!("the standby takes batches again");
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum LeaseCall {
    /// With this TTL in seconds.
    Grant(i64),
    Revoke,
}

impl<S: Standby + Leases> StreamWriter<S> {
    /// Calls until it is done, as long as the stream is ours; waits as long as waiting can help. No
    /// guard goes with it, so a late copy must do no harm.
    pub(super) async fn call(&mut self, lease: LeaseId, call: LeaseCall) -> Result<(), WriteError> {
        loop {
            self.settle(None).await?;
            let done = match call {
                LeaseCall::Grant(ttl) => {
                    let granted = self.standby.grant(&[(lease, ttl)]).await;
                    granted.into_iter().collect()
                }
                LeaseCall::Revoke => self.standby.revoke(&[lease]).await,
            };
            match done {
                Ok(()) | Err(Failure::Already(_)) => {
                    self.recovered();
                    return Ok(());
                }
                Err(failure) => self.bear(failure).await?,
            }
        }
    }
}

fn describe(record: &Checkpoint, revision: i64) -> String {
    let mut text = format!(
        "at index {} of cluster {}, written by process {:016x} in the standby's revision {revision}",
        record.index, record.primary, record.writer
    );
    if let Some(holder) = &record.holder {
        text += &format!(", the lock is held {holder}");
    }
    text
}
