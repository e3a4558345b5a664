//! Records a cluster's events by revision through a watch, so that a fault schedule can compare the
//! standby's history with the primary's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_client::{Client, KeyValue, WatchOptions};
use etcd_syncer_harness::{Cluster, Keys, META_PREFIX, Stored, eventually};
use tokio::time::timeout;

use super::stage::PATIENCE;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The final state of each key that a revision changed, or `None` if the key was deleted.
type Changes = BTreeMap<Bytes, Option<Stored>>;

#[derive(Default)]
pub(super) struct History {
    /// Omits revisions that were compacted before they were read.
    revisions: BTreeMap<i64, Changes>,
    /// Keys that changed twice in one revision. The standby receives only their final state.
    twice: BTreeMap<Bytes, BTreeSet<i64>>,
    /// The last revision that was read.
    pub(super) last: i64,
}

pub(super) fn stored(kv: &KeyValue) -> Stored {
    Stored {
        value: kv.value().to_vec(),
        create_revision: kv.create_revision(),
        mod_revision: kv.mod_revision(),
        version: kv.version(),
        lease: kv.lease(),
    }
}

pub(super) async fn revision(client: &Client) -> Result<i64> {
    let response = client.kv_client().get("any", None).await?;
    Ok(response.header().context("no header")?.revision())
}

impl History {
    /// Reads the new events, up to the cluster's current revision.
    pub(super) async fn update(&mut self, cluster: &Cluster) -> Result<()> {
        eventually("the history is read", PATIENCE, async || {
            let client = cluster.client().await?;
            let end = revision(&client).await?;
            self.last = self.last.max(1);
            while self.last < end {
                self.watch(&client, end).await?;
            }
            Ok(())
        })
        .await
    }

    /// Returns early if the watch is cancelled by a compaction.
    async fn watch(&mut self, client: &Client, end: i64) -> Result<()> {
        // Skip the first revision: if it is the compact revision, its deletions may be missing.
        let start = self.last;
        let options = WatchOptions::new().with_all_keys().with_start_revision(start);
        let mut watcher = client.watch_client().max_decoding_message_size(usize::MAX);
        let mut watch = watcher.watch("", Some(options)).await?;
        while self.last < end {
            let response = timeout(RESPONSE_TIMEOUT, watch.message()).await??;
            let response = response.context("the watch has ended")?;
            if response.compact_revision() > 0 {
                self.last = response.compact_revision();
                break;
            }
            let events = response.events().iter().filter_map(|event| event.kv());
            events.filter(|kv| kv.mod_revision() > start).for_each(|kv| self.add(kv));
        }
        Ok(())
    }

    fn add(&mut self, kv: &KeyValue) {
        self.last = kv.mod_revision();
        let changes = self.revisions.entry(self.last).or_default();
        let key = Bytes::copy_from_slice(kv.key());
        let state = (kv.version() > 0).then(|| stored(kv));
        if !key.starts_with(META_PREFIX) && changes.insert(key.clone(), state).is_some() {
            self.twice.entry(key).or_default().insert(self.last);
        }
    }

    /// The keys at a revision. The history must have no gaps.
    pub(super) fn keys_at(&self, revision: i64) -> Keys {
        let changes = self.revisions.range(..=revision).flat_map(|(_, all)| all);
        let latest: BTreeMap<_, _> = changes.collect();
        let present =
            latest.into_iter().filter_map(|(key, state)| Some((key.to_vec(), state.clone()?)));
        present.collect()
    }

    /// Checks that the standby's events match the primary's in each of `revisions` that both
    /// histories contain, and returns the number of revisions compared. After a merge, versions and
    /// create revisions may differ.
    pub(super) fn compare(
        &self,
        standby: &Self,
        revisions: impl Iterator<Item = i64>,
        was_merged: bool,
    ) -> Result<usize> {
        let mut compared = 0;
        for revision in revisions {
            let both = self.revisions.get(&revision).zip(standby.revisions.get(&revision));
            let Some((expected, found)) = both else {
                continue;
            };
            for key in expected.keys().chain(found.keys()) {
                let expected = expected.get(key);
                let found = found.get(key);
                let twice = self.twice.get(key);
                let is_same = match (expected, found) {
                    (Some(Some(a)), Some(Some(b))) => {
                        let counts = |kv: &Stored| (kv.create_revision, kv.version);
                        a.value == b.value
                            && (was_merged || twice.is_some() || counts(a) == counts(b))
                    }
                    // Created and deleted by one transaction.
                    (Some(None), None) => twice.is_some_and(|all| all.contains(&revision)),
                    _ => expected == found,
                };
                ensure!(
                    is_same,
                    "{key:?} in revision {revision}: primary {expected:?}, standby {found:?}"
                );
            }
            compared += 1;
        }
        Ok(compared)
    }
}
