//! Finds the other streams that write the keys which a rejoin overwrites in the old primary.
//! Neither cluster is changed.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::read_valid_record;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::standby::shared::stream_names;

/// Returns the shared streams that write to `scope`. They belong to the primary, so the rejoin
/// deletes their records. Fails if any other stream writes to `scope`.
pub(super) async fn find(
    own_stream: &str,
    scope: &Scope,
    old: &mut EtcdStandby,
    old_id: ClusterId,
) -> Result<Vec<String>, Fatal> {
    let mut names = stream_names(old.cluster()).await?;
    names.retain(|name| name != own_stream);
    let mut replaced = Vec::new();
    for name in names {
        let stored = read_valid_record(old, &name).await?;
        let Some(StreamRecord::Following(checkpoint)) = stored.map(|stored| stored.record) else {
            continue;
        };
        let theirs = checkpoint.checked_scope()?;
        if scope.overlap(&theirs).is_none() {
            continue;
        }
        if !theirs.is_shared() {
            return Err(fatal![
                Cause::StandbyNotEmpty,
                format!(
                    "stream {name:?} writes to the same keys of the old primary {old_id}, so that \
                     cluster cannot become the standby"
                ),
                hint = "start a new stream into an empty cluster"
            ]);
        }
        replaced.push(name);
    }
    Ok(replaced)
}

pub(super) fn warning(stream: &str) -> String {
    format!(
        "stream {} has written into the old primary. Its records there are deleted, which stops \
         any instance that still writes to that cluster",
        stream.in_quotes()
    )
}
