//! The learner's handle to a spooled snapshot whose leader is waiting for the HTTP response.

use std::sync::Arc;

use etcd_syncer_base::etcd::pb::raftpb::Message;
use tokio::time::Instant;

use super::progress::{Cancelled, SnapshotOffer};
use super::spool::SpoolFile;
use super::transfer::Transfer;

/// The leader waits without a timeout, and does not compact its raft log meanwhile.
///
/// [`ReceivedSnapshot::installed`] sends the response. Dropping the handle fails the transfer:
/// responses to the leader are withheld for a while, and then its request is aborted.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    /// The `MsgSnap` to step once the snapshot is installed. Contains the metadata, but not the
    /// data.
    pub message: Box<Message>,
    /// An unverified bbolt file, without the trailing hash that `etcdctl snapshot save` writes.
    pub database: Arc<SpoolFile>,
    transfer: Arc<Transfer>,
}

impl ReceivedSnapshot {
    pub(crate) fn new(message: Message, file: SpoolFile, transfer: Arc<Transfer>) -> Self {
        Self { message: Box::new(message), database: Arc::new(file), transfer }
    }

    pub fn offer(&self) -> SnapshotOffer {
        self.transfer.offer
    }

    /// Why the leader stopped waiting, if it did. The database is still a valid state of the
    /// primary.
    pub fn cancelled(&self) -> Option<Cancelled> {
        self.transfer.cancelled()
    }

    pub fn began(&self) -> Instant {
        self.transfer.progress().began
    }

    /// Aborts the leader's request. The leader sends a new snapshot unless it has marked the
    /// learner inactive.
    pub fn cancel(&self, why: Cancelled) {
        self.transfer.cancel(why);
    }

    /// Reports that the whole snapshot is durable, and responds with 204 if the leader is still
    /// waiting.
    pub fn installed(self) {
        self.transfer.installed();
    }
}

impl Drop for ReceivedSnapshot {
    fn drop(&mut self) {
        if !self.transfer.is_installed() {
            self.transfer.fail("the snapshot was not installed".into());
        }
    }
}

impl PartialEq for ReceivedSnapshot {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.transfer, &other.transfer)
    }
}
