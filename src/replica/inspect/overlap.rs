//! Finds other streams in the standby whose scope overlaps a claim. Two streams may write the same
//! keys only if both are shared.

use bytes::Bytes;
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;

use super::error::{Claim, ContactError, contact_error};
use crate::standby::Standby;

/// Another stream that writes some of the same keys.
pub(super) struct Overlap {
    pub(super) stream: String,
    /// One overlapping range.
    pub(super) keys: KeyRange,
    /// The Unix time of the stream's last write, in seconds.
    pub(super) time: u64,
}

/// Finds another stream whose checkpoint has a conflicting scope.
///
/// # Errors
/// [`ContactError::Unreadable`] if a checkpoint cannot be decoded, so that its scope is unknown.
pub(super) async fn find_overlap<S: Standby>(
    standby: &mut S,
    claim: &Claim<'_>,
) -> Result<Option<Overlap>, ContactError> {
    let mut rest = Some(reserved::range());
    while let Some(range) = rest.take().map(BoundedRange::unchecked) {
        let found = standby.read_range(&range, 1).await.map_err(contact_error)?;
        let Some(found) = found.first() else {
            break;
        };
        let after = match reserved::stream_of(&found.key) {
            None => KeyRange::single(&found.key),
            Some(stream) => {
                let key = reserved::checkpoint_key(stream);
                // A delayed write may have created this stream's own checkpoint meanwhile. The
                // guard of the first transaction then fails.
                if stream != claim.stream
                    && let Some(stored) = standby.read(&key).await.map_err(contact_error)?
                    && let Some(shared) = shared(stream, &stored.value, claim.scope)?
                {
                    return Ok(Some(shared));
                }
                KeyRange::prefix(&reserved::stream_prefix(stream).into())
            }
        };
        // Continue after the records just examined.
        rest = range.without(&after).pop().filter(|left| {
            let is_after = |end: &Bytes| left.start() >= end;
            after.end().is_some_and(is_after)
        });
    }
    Ok(None)
}

fn shared(stream: &str, record: &Bytes, scope: &Scope) -> Result<Option<Overlap>, ContactError> {
    let record = StreamRecord::decode(record)
        .map_err(|why| ContactError::Unreadable { stream: stream.to_owned(), why })?;
    // Until a promotion has opened the cluster, it can still be aborted.
    let is_open = record.is_open();
    let record = record.checkpoint();
    if is_open || scope.is_shared() && record.scope.mode.is_shared() {
        return Ok(None);
    }
    let theirs = Scope::new(record.scope.clone())
        .map_err(|why| ContactError::UnreadableScope { stream: stream.to_owned(), why })?;
    Ok(scope.overlap(&theirs).map(|keys| Overlap {
        stream: stream.to_owned(),
        keys,
        time: record.time,
    }))
}
