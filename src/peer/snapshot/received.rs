//! A spooled snapshot whose leader is waiting for our answer.

use std::sync::Arc;

use super::progress::{Cancelled, Offer};
use super::spool::SpoolFile;
use super::transfer::Transfer;
use crate::etcd::pb::raftpb::Message;

/// The leader waits without a time limit, and keeps its whole log meanwhile.
///
/// [`Received::installed`] answers it. Dropping this fails the transfer: the leader gets no answers
/// for a while, and then its request is cut.
#[derive(Debug)]
pub struct Received {
    /// To be stepped once the snapshot is installed. It has the metadata, but not the data.
    pub message: Box<Message>,
    /// An unchecked bbolt file, without the trailing hash of a saved snapshot.
    pub database: Arc<SpoolFile>,
    transfer: Arc<Transfer>,
}

impl Received {
    pub(crate) fn new(message: Message, file: SpoolFile, transfer: Arc<Transfer>) -> Self {
        Self {
            message: Box::new(message),
            database: Arc::new(file),
            transfer,
        }
    }

    #[must_use]
    pub fn offer(&self) -> Offer {
        self.transfer.offer
    }

    /// Why the leader no longer waits. The database is still a valid state of the primary.
    #[must_use]
    pub fn cancelled(&self) -> Option<Cancelled> {
        self.transfer.cancelled()
    }

    #[must_use]
    pub fn began(&self) -> std::time::Instant {
        self.transfer.progress().began
    }

    /// Cuts the leader's request. Unless it counts us as inactive by now, it sends another one.
    pub fn cancel(&self, why: Cancelled) {
        self.transfer.cancel(why);
    }

    /// The whole snapshot is durable: answers the leader, if it still waits.
    pub fn installed(self) {
        self.transfer.installed();
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if !self.transfer.is_installed() {
            self.transfer.fail(&"it was not installed");
        }
    }
}

impl PartialEq for Received {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.transfer, &other.transfer)
    }
}
