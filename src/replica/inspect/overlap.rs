//! Finds other streams in the standby whose scope overlaps a claim. Two streams may write the same
//! keys only if both are shared.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::{Command, Escape as _, Side, ToMessage as _, message};
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;

use super::error::{Claim, ContactError, contact_error};
use crate::standby::Standby;

/// Fails if another stream writes the same keys, unless both are shared. Also fails if a checkpoint
/// cannot be decoded, so that its scope is unknown.
pub async fn check_no_overlap<S: Standby>(
    standby: &mut S,
    claim: &Claim<'_>,
) -> Result<(), ContactError> {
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
                {
                    check_other_stream(stream, &stored.value, claim)?;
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
    Ok(())
}

fn check_other_stream(stream: &str, record: &Bytes, claim: &Claim<'_>) -> Result<(), ContactError> {
    let record =
        StreamRecord::decode(record).map_err(|why| ContactError::unreadable(stream, &why))?;
    // Until a promotion has opened the cluster, it can still be aborted.
    let is_open = record.is_open();
    let record = record.checkpoint();
    if is_open || claim.scope.is_shared() && record.scope.mode.is_shared() {
        return Ok(());
    }
    let name = stream.escaped();
    let delete =
        Command::etcdctl(Side::Standby, "del --prefix --").arg(reserved::stream_prefix(stream));
    let theirs = Scope::new(record.scope.clone()).map_err(|why| {
        let why = message![
            "the checkpoint of stream \"{name}\" has an invalid scope (",
            why.to_message().cause(),
            "), so that stream may write to any key",
            hint = "only if no instance runs with `--stream {name}` any more, delete its records: ",
            delete
        ];
        ContactError::Unusable(Cause::ForeignCheckpoint, why)
    })?;
    let Some(keys) = claim.scope.overlap(&theirs) else {
        return Ok(());
    };
    let (own, keys, time) = (claim.stream, display_range(&keys), last_wrote(record.time));
    let why = message![
        "stream {own:?} overlaps stream \"{name}\" in the standby ({keys})",
        hint = "to resume the existing stream, pass `--stream {name}`",
        hint = "to run both, give them scopes that do not overlap (--include-prefix, \
                --exclude-prefix, --rewrite-prefix), or start each stream from etcd with --shared",
        hint = "only if no instance runs with `--stream {name}` any more{time}, delete its \
                records: ",
        delete
    ];
    Err(ContactError::Unusable(Cause::StandbyNotEmpty, why.with_id("stream-overlaps")))
}

/// An idle instance does not write its checkpoint, so an old time does not prove that the stream
/// has stopped.
fn last_wrote(time: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(time));
    let time = time.filter(|time| *time > UNIX_EPOCH);
    time.map_or_else(String::new, |time| {
        let time = humantime::format_rfc3339_seconds(time);
        format!(" (last write at {time})")
    })
}

/// A full scope is split around the reserved range, so its first part is shown as "every key".
fn display_range(range: &KeyRange) -> String {
    let is_first = range.start().iter().all(|byte| *byte == 0);
    if is_first && range.end() == Some(reserved::range().start()) {
        return "every key".to_owned();
    }
    range.to_string()
}
