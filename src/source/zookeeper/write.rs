//! Writes the changes that the ZooKeeper mirror produces to the standby, through the replica. IO.

use bytes::Bytes;
use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{Revision, Term};
use etcd_syncer_model::ledger::checkpoint::RecordedSource;
use etcd_syncer_model::ledger::checkpoint::zookeeper::Mark;
use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin};
use etcd_syncer_model::pipeline::resolve::{Change, Position};
use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{CommitError, Replica};

pub(super) fn stored_mark(replica: &Replica<EtcdStandby>) -> Mark {
    match &replica.checkpoint().source {
        RecordedSource::ZooKeeper(mark) => mark.clone(),
        RecordedSource::Raft | RecordedSource::Watch(_) => Mark::default(),
    }
}

/// The revision counts changed nodes. A zxid would distort the write rate, because it jumps at each
/// election.
fn update(replica: &Replica<EtcdStandby>, origin: UpdateOrigin, change: Change) -> Update {
    let nodes = (change.puts.len() + change.deletes.len()) as u64;
    let position = Position {
        index: replica.checkpoint().index.next(),
        revision: Revision(replica.checkpoint().revision.0.saturating_add_unsigned(nodes)),
        ..Position::START
    };
    Update::new(origin, position, change)
}

/// Rebuilds a damaged or discarded ledger from the stream's copies of its keys.
pub(super) async fn recover(replica: &mut Replica<EtcdStandby>) -> Result<(), CommitError> {
    if !replica.checkpoint().is_by_content() {
        return Ok(());
    }
    replica.begin_comparison().await?;
    let rows = replica.state().keys();
    let change = Change {
        puts: rows.map(|(key, meta)| (Bytes::copy_from_slice(key), (*meta).into())).collect(),
        ..Change::default()
    };
    replica.apply(update(replica, UpdateOrigin::Installed(Term(0)), change)).await
}

pub(super) struct SkippedKey {
    pub(super) key: Bytes,
    pub(super) failure: Failure,
}

/// Writes a change in as many transactions as needed, with `mark` in the last one. Returns the keys
/// that are too large for any transaction and were skipped: unlike log entries, nodes do not depend
/// on each other.
pub(super) async fn write(
    replica: &mut Replica<EtcdStandby>,
    change: Change,
    mark: Mark,
) -> Result<Vec<SkippedKey>, CommitError> {
    let mut skipped = Vec::new();
    // Every session of every client advances the zxid, so a new zxid alone is not worth a write.
    let unchanged = Mark { zxid: mark.zxid, ..stored_mark(replica) };
    if change.is_empty() && mark == unchanged {
        return Ok(skipped);
    }
    let options = replica.options();
    let mut parts = change.split_until(&|part| {
        let size = part.size(&options.scope);
        size.ops <= options.batch_ops_max && size.bytes <= options.batch_bytes_max
    });
    parts.reverse();
    while let Some(mut part) = parts.pop() {
        // Decided for each part, because the last part may be rejected and split again.
        let source = if parts.is_empty() {
            RecordedSource::ZooKeeper(mark.clone())
        } else {
            replica.checkpoint().source.clone()
        };
        let origin = UpdateOrigin::Entry(Term(0), Fingerprint::of(&[]));
        let update = update(replica, origin, part.clone());
        match replica.apply_with_source(update, source).await {
            Err(CommitError::TooLarge(failure)) => {
                match (part.split_off(), part.puts.keys().next()) {
                    (Some(second), _) => parts.extend([second, part]),
                    (None, Some(key)) => {
                        skipped.push(SkippedKey { key: key.clone(), failure });
                        parts.push(Change::default());
                    }
                    (None, None) => return Err(CommitError::TooLarge(failure)),
                }
            }
            written => written?,
        }
    }
    Ok(skipped)
}
