//! Compares an aligned standby with its primary: revisions and versions as well as keys and values.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::Client;

use super::cluster::Cluster;
use super::compare::{Keys, META_PREFIX, Stored, read_keys};
use super::poll::{PATIENCE, eventually};

/// Waits until both clusters are at the same revision. Returns that revision and the keys of the
/// primary and of the standby, without etcd-syncer's metadata keys.
pub async fn at_one_revision(
    primary: &Client,
    standby: &Client,
    within: Duration,
) -> Result<(i64, Keys, Keys)> {
    let without_metadata = |keys: Keys| -> Keys {
        let all = keys.into_iter();
        all.filter(|(key, _)| !key.starts_with(META_PREFIX)).collect()
    };
    eventually("the same revision", within, async || {
        let (revision, keys) = read_keys(primary).await?;
        let (other, copies) = read_keys(standby).await?;
        ensure!(revision == other, "primary {revision}, standby {other}");
        Ok((revision, without_metadata(keys), without_metadata(copies)))
    })
    .await
}

/// Returns the keys whose metadata differs because revisions were merged, each with the primary's
/// and the standby's record.
///
/// # Errors
/// If keys or values differ, or a key's mod revision is lower on the standby: a client that resumes
/// a watch from the primary's revision would miss that change.
pub fn merged<'a>(keys: &'a Keys, copies: &'a Keys) -> Result<Vec<(&'a [u8], [&'a Stored; 2])>> {
    ensure!(keys.keys().eq(copies.keys()), "not the same keys");
    let mut merged = Vec::new();
    for ((key, stored), copy) in keys.iter().zip(copies.values()) {
        let without_lease = Stored { lease: 0, ..stored.clone() };
        if *copy != without_lease {
            let is_later = copy.mod_revision >= stored.mod_revision;
            ensure!(copy.value == stored.value && is_later, "{stored:?}, {copy:?}");
            merged.push((key.as_slice(), [stored, copy]));
        }
    }
    Ok(merged)
}

/// Waits until both clusters are at the same revision, then checks that every field of every key is
/// equal. The exception is the lease, which the standby must not have.
pub async fn assert_aligned(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let (primary, standby) = tokio::try_join!(primary.client(), standby.client())?;
    let (_, keys, copies) = at_one_revision(&primary, &standby, PATIENCE).await?;
    let merged = merged(&keys, &copies)?;
    ensure!(merged.is_empty(), "{} keys have other revisions: {:?}", merged.len(), merged.first());
    Ok(())
}
