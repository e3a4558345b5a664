//! Checks etcd-syncer's own WAL and database readers against the independent readers of these
//! tests.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, ensure};
use bytes::Bytes;
use etcd_syncer_base::etcd::wal;
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::resolve::{DigestKey, ResolverSettings};
use etcd_syncer_model::snapshot::{self, DbFile};

use crate::histories::compare;
use crate::histories::log_resolver::{LogResolver, rules};
use crate::histories::member_contents::MemberContents;
use crate::histories::wal::Log;

/// Reads a stopped member's WAL and database with etcd-syncer's readers, and returns the
/// differences from `log` and `resolver`.
pub(crate) fn differences(
    dir: &Path,
    full_version: &str,
    log: &Log,
    resolver: &LogResolver,
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let wal = wal::Wal::open(wal::locate(dir)?)?;
    let entries = wal.all_entries().map(|entry| Ok(Committed::from(entry?)));
    let entries: Vec<_> = entries.collect::<Result<_>>()?;
    if entries != log.entries {
        found.push(format!(
            "etcd-syncer reads {} entries, not {}",
            entries.len(),
            log.entries.len()
        ));
    }
    if wal.commit().0 != log.commit {
        found.push(format!("etcd-syncer reads commit {}, not {}", wal.commit(), log.commit));
    }
    let file = DbFile::open(&dir.join("member/snap/db"))?;
    let contents = snapshot::read(&file)?;
    let settings = ResolverSettings {
        digest_key: DigestKey::new(&[1; 32]),
        lease_ttl_min: 0,
        rules: rules(full_version)?,
        voters: 1,
    };
    let digests = snapshot::digests(&file, &contents.keys, &settings.digest_key)?;
    let state = contents.primary_state(settings, |place, _| digests[place]);
    let values: BTreeMap<Bytes, Bytes> = resolver.values().clone();
    ensure!(values.len() == contents.keys.len(), "keys of the database: {}", contents.keys.len());
    let mut read = MemberContents::of_state(&state, &values, &BTreeMap::new())?;
    read.history.clone_from(&resolver.contents()?.history);
    let differences = compare::differences(resolver, &read)?;
    found.extend(differences.into_iter().map(|line| format!("etcd-syncer's reader: {line}")));
    // The database only reveals re-puts above the compact revision.
    let compact = resolver.state().position().compact_revision;
    let reputs = |of: &etcd_syncer_model::pipeline::resolve::PrimaryState| -> Vec<_> {
        let reputs = of.reputs().filter(|(revision, _)| *revision > compact);
        reputs
            .map(|(revision, keys)| (revision, keys.map(<[u8]>::to_vec).collect::<Vec<_>>()))
            .collect()
    };
    if reputs(&state) != reputs(resolver.state()) {
        found.push(format!(
            "deleted and put: {:?}, {:?}",
            reputs(&state),
            reputs(resolver.state())
        ));
    }
    Ok(found)
}
