//! Checks prefix consistency while replication is running: compares the standby with the primary's
//! keys at the checkpoint's revision. The `Observer` calls this every second.

use anyhow::{Context, Result};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;

use super::client::connect;
use super::compare::{key_differences, read_keys, read_keys_at};
use super::subcommand::STREAM;

/// The result of one comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrefixCheck {
    /// The clusters are equal at this revision of the primary.
    Equal(i64),
    Different(String),
    /// A cluster is unreachable, or the primary has compacted the revision.
    Unknown(String),
}

/// Compares the clusters at these client URLs.
pub async fn compare_at_checkpoint(primary: &[String], standby: &[String]) -> PrefixCheck {
    match compare(primary, standby).await {
        Ok(comparison) => comparison,
        Err(error) => PrefixCheck::Unknown(format!("{error:#}")),
    }
}

async fn compare(primary: &[String], standby: &[String]) -> Result<PrefixCheck> {
    let (_, copies) = read_keys(&connect(standby).await?).await?;
    let key = reserved::checkpoint_key(STREAM);
    let record = copies.get(&key[..]);
    let checkpoint = Checkpoint::decode(&record.context("no checkpoint")?.value)?;
    if checkpoint.phase != Phase::Streaming {
        let between = "the standby is between two states".to_owned();
        return Ok(PrefixCheck::Different(between));
    }
    let revision = checkpoint.revision.0;
    let originals = read_keys_at(&connect(primary).await?, revision).await;
    let (_, originals) = match originals {
        // The primary was read after the standby, and linearizably, so it must have reached any
        // revision that the standby got from it.
        Err(error) if format!("{error:#}").contains("future revision") => {
            let missing = format!("the primary has not reached revision {revision}");
            return Ok(PrefixCheck::Different(missing));
        }
        originals => originals?,
    };
    let differences = key_differences(&originals, &copies);
    Ok(match differences.first() {
        None => PrefixCheck::Equal(revision),
        Some(first) => PrefixCheck::Different(format!(
            "{} keys at revision {revision}: {first}",
            differences.len()
        )),
    })
}
