//! Detects a ZooKeeper stream and an etcd stream that have the same name in one standby. IO.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_config::Config;
use etcd_syncer_model::pipeline::scope::Mode;
use etcd_syncer_replica::find_checkpoint;

/// Two such streams, typically with the default name, would wait for each other's lock like
/// instances of one stream. Returns `None` if the standby does not respond: the claim rejects the
/// checkpoint later.
pub async fn name_clash(config: &Config) -> Option<Fatal> {
    let standby = config.standby.as_ref()?.open_without_retries();
    let stream = &config.replica.stream;
    standby.cluster().find_reachable_endpoint().await.ok()?;
    let stored = find_checkpoint(standby.cluster(), stream).await.ok()??;
    let modes = [stored.scope.mode, config.replica.scope.prefixes().mode];
    let source = match modes.map(|mode| mode == Mode::ZooKeeper) {
        [true, false] => "ZooKeeper",
        [false, true] => "an etcd primary",
        _ => return None,
    };
    Some(fatal![
        Cause::ForeignCheckpoint,
        "stream {stream:?} already replicates from {source}",
        hint = "choose another name with --stream"
    ])
}
