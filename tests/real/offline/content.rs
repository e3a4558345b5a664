//! Computes a cluster's keys and leases from the WALs in its data directories, so that tests can
//! compare them with what the running members return.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_harness::{Cluster, Keys, Stored, read_keys, read_leases};
use etcd_syncer_model::pipeline::resolve::{
    DigestKey, Position, PrimaryState, ResolverSettings, Rules, Value, Version as EtcdVersion,
};
use etcd_syncer_model::pipeline::{CommittedEntry, entry};
use etcd_syncer_source::files::offline::{ComparedKeys, OfflineResolver, Recovery};

use super::empty_checkpoint;

/// The revision, the keys, and each lease with its granted TTL and attached keys.
#[derive(Debug, PartialEq)]
pub(super) struct Content {
    pub(super) revision: i64,
    pub(super) keys: Keys,
    leases: BTreeMap<i64, (i64, BTreeSet<Vec<u8>>)>,
}

impl Content {
    /// Reads the content from the running cluster.
    pub(super) async fn of_members(client: &Client) -> Result<Self> {
        let (revision, keys) = read_keys(client).await?;
        let leases = read_leases(client).await?.into_iter();
        let leases = leases.map(|(id, lease)| (id, (lease.granted_ttl, lease.keys)));
        Ok(Self { revision, keys, leases: leases.collect() })
    }

    /// Computes the content by evaluating the log from its first entry.
    pub(super) fn of_log(cluster: &Cluster, recovery: &Recovery) -> Result<Self> {
        let full_version = cluster.binaries()?.version.clone();
        let entries = || recovery.entries_after(&empty_checkpoint(recovery.cluster()));
        let mut compared = ComparedKeys::default();
        for committed in entries()? {
            compared.scan(&committed?.entry);
        }
        let settings = ResolverSettings {
            digest_key: DigestKey::new(&[1; 32]),
            lease_ttl_min: 2,
            rules: Rules::of(EtcdVersion::parse(&full_version).context("not an etcd version")?)?,
            voters: 1,
        };
        let state = PrimaryState::new(settings, Position::START);
        let mut effects = OfflineResolver::new(state, compared);
        let mut values: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        let mut expected = 1;
        for committed in entries()? {
            let CommittedEntry { entry, members } = committed?;
            ensure!(entry.index.0 == expected, "{entry:?} at {expected}");
            expected += 1;
            let resolved = effects.apply(&entry::decode(&entry)?)?;
            if let Some(members) = members {
                effects.set_voters(members.voters.len());
            }
            for range in resolved.change.deletes.iter() {
                values.retain(|key, _| !range.contains(key));
            }
            for (key, row) in resolved.change.puts {
                if let Some(Value::Given(value)) = row.value {
                    values.insert(key.to_vec(), value.to_vec());
                }
            }
        }
        ensure!(expected == recovery.bound().0 + 1, "the log ends at {expected}");
        let state = effects.state();
        let keys = state.keys().map(|(key, meta)| {
            let stored = Stored {
                value: values.remove(key).context("a key without a value")?,
                create_revision: meta.created.0,
                mod_revision: meta.modified.0,
                version: meta.version,
                lease: meta.lease.0,
            };
            Ok((key.to_vec(), stored))
        });
        let keys = keys.collect::<Result<Keys>>()?;
        ensure!(values.is_empty(), "{} values without a key", values.len());
        let leases = state.leases().map(|(id, lease)| {
            let keys = lease.keys().map(<[u8]>::to_vec).collect();
            (id.0, (lease.ttl(), keys))
        });
        Ok(Self { revision: state.position().revision.0, leases: leases.collect(), keys })
    }

    pub(super) fn ensure_equals(&self, other: &Self) -> Result<()> {
        ensure!(
            self.revision == other.revision && self.keys.len() == other.keys.len(),
            "revision {} with {} keys, and {} with {}",
            self.revision,
            self.keys.len(),
            other.revision,
            other.keys.len()
        );
        let differ = self.keys.iter().find(|(key, stored)| {
            let same = other.keys.get(*key);
            same != Some(stored)
        });
        ensure!(differ.is_none(), "{differ:?}");
        ensure!(self.leases == other.leases, "leases differ");
        Ok(())
    }
}
