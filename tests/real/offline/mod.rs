//! Tests reading data directories that real members wrote, against the members' responses after a
//! restart. The modules cover one member, three members, gaps, restores, damaged files and `dump
//! wal`; `load` and `content` are helpers.

mod content;
mod damaged_files;
mod dump_wal;
mod load;
mod restored;
mod single_member;
mod three_members;
mod wal_gap;

use std::path::Path;

use anyhow::Result;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::etcd::pb::raftpb::Entry;
use etcd_syncer_base::etcd::wal::{self, Wal};
use etcd_syncer_harness::Cluster;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::scope::Prefixes;
use etcd_syncer_source::files::offline::{MemberDir, Recovery};

/// Opens the data directories of `members` as one `Recovery`.
fn recovery(cluster: &Cluster, members: &[usize]) -> Result<Recovery> {
    let open =
        |member: &usize| -> Result<MemberDir> { Ok(MemberDir::open(cluster.data_dir(*member)?)?) };
    let dirs = members.iter().map(open).collect::<Result<Vec<_>>>()?;
    Ok(Recovery::of(dirs)?)
}

/// The checkpoint of an empty standby.
fn empty_checkpoint(primary: ClusterId) -> Checkpoint {
    Checkpoint {
        member: MemberId(1).into(),
        ..Checkpoint::initial(primary, [1; 32], Prefixes::default())
    }
}

/// Returns the entries that a stopped member's WAL marks as committed: all of them after a clean
/// shutdown.
fn committed_entries(path: &Path) -> Result<Vec<Entry>> {
    let wal = Wal::open(wal::locate(path)?)?;
    let entries = wal.entries(wal.first(), wal.commit())?;
    Ok(entries.collect::<Result<_, _>>()?)
}
