//! Reads and writes the marks that show which shared streams have written to a cluster. IO.

use etcd_client::{GetOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_model::ledger::{IncomingStream, SharedMark};
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure, over};

use crate::standby::EtcdStandby;
use crate::standby::shared::{read_mark, stream_names};
use crate::{LedgerParts, state_at};

pub(super) struct MarkedStream {
    pub(super) name: String,
    /// The revision of the stream's last claim.
    pub(super) marked_at: i64,
    pub(super) mark: SharedMark,
}

/// The mark to write with each claim.
pub(crate) async fn next_mark(
    cluster: &Cluster,
    stream: &str,
    scope: &Scope,
) -> Result<Write, Failure> {
    let mark = read_mark(cluster, stream).await?.with_ranges(scope.standby_ranges());
    Ok(Write::put(reserved::shared_mark_key(stream), mark.encode()))
}

/// The streams that may own keys in `scope`.
pub(super) async fn marked_streams(
    cluster: &Cluster,
    scope: &Scope,
) -> Result<Vec<MarkedStream>, Failure> {
    let marks = BoundedRange::unchecked(reserved::shared_marks());
    let found = cluster.get(marks.start(), over(&marks, GetOptions::new())).await?;
    let marked = found.kvs().iter().filter_map(|stored| {
        let name = std::str::from_utf8(stored.key().strip_prefix(marks.start().as_ref())?).ok()?;
        let mark = SharedMark::decode(stored.value().to_vec().into());
        let marked = MarkedStream { name: name.to_owned(), marked_at: stored.mod_revision(), mark };
        marked.mark.overlaps(scope.standby_ranges()).then_some(marked)
    });
    Ok(marked.collect())
}

/// The missing marks of the shared streams in `scope` that only 0.6.0 or earlier has run.
pub(super) async fn missing_marks(cluster: &Cluster, scope: &Scope) -> Result<Vec<Write>, Failure> {
    let marked = marked_streams(cluster, scope).await?;
    let mut writes = Vec::new();
    for name in stream_names(cluster).await? {
        if marked.iter().any(|stream| stream.name == name) {
            continue;
        }
        let stored = cluster.read(&reserved::checkpoint_key(&name)).await?;
        if let Some(stored) = stored
            && let Ok(StreamRecord::Following(checkpoint)) = StreamRecord::decode(&stored.value)
            && let Ok(theirs) = checkpoint.checked_scope()
            && theirs.is_shared()
            && theirs.overlap(scope).is_some()
        {
            writes.push(next_mark(cluster, &name, &theirs).await?);
        }
    }
    Ok(writes)
}

/// Call this before deleting the ledger of the stream `promoted`. Marks each shared stream of the
/// former primary that has not started here, because nothing else would show that it has existed.
pub async fn mark_streams_of_former_primary(
    standby: &mut EtcdStandby,
    promoted: &str,
    checkpoint: &Checkpoint,
) -> Result<(), Fatal> {
    if !checkpoint.is_consistent() {
        return Ok(());
    }
    let former = match state_at(standby, promoted, checkpoint, LedgerParts::Everything).await {
        Err(error) if error.cause == Cause::LedgerDamaged => {
            tracing::warn!(%error, "cannot read which streams wrote to the former primary");
            return Ok(());
        }
        loaded => loaded?,
    };
    let scope = checkpoint.checked_scope()?;
    let mark = SharedMark::default().with_ranges(scope.standby_ranges()).encode();
    let cluster = standby.cluster();
    for stream in IncomingStream::all(&former).into_iter().filter(|stream| stream.is_shared) {
        if cluster.read(&reserved::checkpoint_key(&stream.name)).await?.is_none() {
            let put = TxnOp::put(reserved::shared_mark_key(&stream.name), mark.clone(), None);
            match cluster.txn(&Txn::new().and_then([put])).await {
                // Deleting the ledger must remain a way to free space.
                Err(Failure::NoSpace(_)) => tracing::warn!(
                    stream = stream.name,
                    "the cluster is full, so it keeps no record that this stream has written keys"
                ),
                written => drop(written?),
            }
        }
    }
    Ok(())
}
