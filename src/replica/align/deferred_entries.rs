//! Reports progress while entries are deferred. The replication loop defers entries that create no
//! revision, because writing them alone would put an aligned standby ahead of the primary.
//!
//! Such entries (a lease without keys, a compaction, a member's start, a login) change no key, so
//! the standby is effectively current without them. They are written with the next revision, or
//! when a command needs them.

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_model::pipeline::liveness_probe;

use crate::Replica;
use crate::standby::{Auth, Failure, Leases, Standby};

/// TTL in seconds of the lease that answers a probe. Must exceed the time that a switchover waits
/// for the answer.
const ACK_TTL: i64 = 15;
/// Each retry uses another endpoint.
const ATTEMPTS: usize = 3;

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Publishes that only deferred entries are unwritten, and answers the liveness probes among
    /// them.
    pub(crate) async fn publish_covered(&mut self) {
        let open = self.pipeline.open_updates();
        let covered = open.last().map(|update| update.position.index).unwrap_or_default();
        if send_if_changed(&self.status.covered, covered) {
            self.status.history.send_modify(|history| {
                for update in open {
                    history.push(update.position.index, update.position.revision);
                }
            });
            self.publish_progress();
        }
        for probe in self.pipeline.take_liveness_probes() {
            acknowledge_probe(self.writer.standby(), probe).await;
        }
    }

    /// Publishes the members whose etcd version must be queried.
    pub(crate) fn publish_unknown_versions(&self) {
        let unknown = self.pipeline.unknown_members();
        send_if_changed(&self.status.unknown_versions, unknown);
    }
}

/// Acknowledges a switchover's liveness probe by granting a lease, which creates no revision.
async fn acknowledge_probe(standby: &mut (impl Standby + Leases), probe: MemberId) {
    let ack = [(liveness_probe::ack_lease(probe), ACK_TTL)];
    for _ in 0..ATTEMPTS {
        match standby.grant(&ack).await.pop() {
            Some(Err(Failure::AlreadyDone(_)) | Ok(())) | None => return,
            Some(Err(failure)) => {
                tracing::warn!(error = %failure, "cannot respond to a switchover request");
                standby.try_another_endpoint();
            }
        }
    }
}

/// Sets the value and notifies receivers only if it changed. Returns whether it did.
fn send_if_changed<T: PartialEq>(sender: &tokio::sync::watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|old| std::mem::replace(old, value) != *old)
}
