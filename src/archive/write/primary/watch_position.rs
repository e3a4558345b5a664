//! Saves the position at which the archive's watch resumes after a lost connection or a restart.
//! IO.
//!
//! The file is not synced. If the file is behind the spool, segments overlap. If it is ahead or
//! lost, the instance takes a new base.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_net::service_files;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::object::Timeline;

const FILE: &str = "watch-position.json";

/// The last revision that a watch has recorded, with the evidence that shows whether a cluster
/// still has the same history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchPosition {
    pub timeline: Timeline,
    pub revision: Revision,
    /// The digest of that revision's events, if the watch has seen them. It covers the values,
    /// because a cluster that was emptied and refilled may differ in nothing else.
    pub digest: Option<u64>,
    /// A lower bound of the raft index minus the revision. Only a restore lowers that difference.
    pub index_lead: Option<i64>,
}

/// Returns a digest of the events that does not depend on their order.
pub(crate) fn digest_of(events: &[KeyValue]) -> u64 {
    let hashes = events.iter().map(|event| xxh3_64(&event.encode_to_vec()));
    hashes.fold(0, u64::wrapping_add)
}

impl WatchPosition {
    pub(crate) fn load(directory: &Path) -> Option<Self> {
        let read =
            fs::read(directory.join(FILE)).and_then(|text| Ok(serde_json::from_slice(&text)?));
        if let Err(error) = &read
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot read {FILE}, so the archive's watch starts a new timeline");
        }
        read.ok()
    }

    pub(crate) fn save(&self, directory: &Path) -> io::Result<()> {
        service_files::replace(&directory.join(FILE), &serde_json::to_vec(self)?)
    }

    pub(crate) fn delete(directory: &Path) -> io::Result<()> {
        service_files::remove_if_present(&directory.join(FILE))
    }
}
