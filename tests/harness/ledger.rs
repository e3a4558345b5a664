//! Loads the ledger from a standby's metadata keys, so that tests can inspect the stored primary
//! state.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_syncer_model::ledger::Loader;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{
    DEFAULT_LEASE_TTL_MIN, DigestKey, Position, PrimaryState, ResolverSettings, Rules, Version,
};

/// Loads the primary state at the stream's checkpoint. `record` looks up the value of a standby
/// key.
///
/// # Errors
/// If the checkpoint's phase is not `Streaming`, or a record is missing or corrupt.
pub fn ledger(stream: &str, record: impl Fn(&[u8]) -> Option<Bytes>) -> Result<PrimaryState> {
    let found = record(&reserved::checkpoint_key(stream)).context("no checkpoint")?;
    let checkpoint = Checkpoint::decode(&found)?;
    let phase = checkpoint.phase;
    ensure!(phase == Phase::Streaming, "the standby is {phase:?}");
    let settings = ResolverSettings {
        digest_key: DigestKey::new(&checkpoint.ledger.digest_key),
        lease_ttl_min: DEFAULT_LEASE_TTL_MIN,
        // Any rules will do, because no entry is resolved.
        rules: Rules::of(Version::new(3, 6, 0))?,
        voters: checkpoint.voters.len(),
    };
    let position = Position {
        index: checkpoint.index,
        revision: checkpoint.revision,
        compact_revision: checkpoint.compact_revision,
    };
    let mut loader = Loader::new(stream, checkpoint.ledger, settings, position);
    while let Some(key) = loader.next_key() {
        let found = record(&key).with_context(|| format!("no {key:?}"))?;
        loader.read(&key, &found)?;
    }
    Ok(loader.finish()?.state)
}
