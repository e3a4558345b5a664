//! The steps of `etcd-syncer seed` that depend on the source that will follow the seeded standby.

use std::fs::File;
use std::path::Path;

use etcd_syncer_base::etcd::ids::{Revision, Term};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::{ClusterConfig, SourceKind};
use etcd_syncer_model::ledger::checkpoint::RecordedSource;
use etcd_syncer_model::pipeline::resolve::Login;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::Contents;

use super::primary_auth::root_login;
use super::raft::fetch_snapshot::{self, DatabaseOrigin, Freshness};
use super::watch::{self, WatchedPrimary};

pub struct Fetched {
    pub origin: DatabaseOrigin,
    /// How root logs in, if the primary has auth enabled but the file has no users.
    pub hidden_root: Option<Login>,
}

/// Writes the running primary's database to `file`.
pub async fn fetch(
    kind: SourceKind,
    primary: &ClusterConfig,
    file: &File,
    temp_dir: &Path,
) -> Result<Fetched, Fatal> {
    match kind {
        SourceKind::Raft => {
            let fetched = fetch_snapshot::fetch(primary, file, Freshness::Applied, u64::MAX).await;
            let origin = fetch_snapshot::with_root_hint(primary, fetched).await?;
            Ok(Fetched { origin, hidden_root: None })
        }
        SourceKind::Watch => copy(primary, file, temp_dir).await,
    }
}

async fn copy(client: &ClusterConfig, file: &File, temp_dir: &Path) -> Result<Fetched, Fatal> {
    let primary = WatchedPrimary::discover(client, &Scope::all()).await?;
    let attempt = watch::CopyAttempt {
        temp_dir,
        standby_revision: Revision(0),
        is_last: true,
        on_received: &|| (),
    };
    let mut hidden_root = None;
    if let Some(why) = primary.copy(file, attempt).await?.no_snapshot {
        tracing::warn!(
            "the keys were copied with range reads, so the file has no users and no history: \
             {why}"
        );
        hidden_root = root_login(&primary.cluster).await?;
    }
    Ok(Fetched { origin: DatabaseOrigin::of(primary.id), hidden_root })
}

pub struct StartingPoint {
    pub source: RecordedSource,
    pub term: Term,
}

/// The source and the term for the first checkpoint. Raises the index in `contents` to the lowest
/// from which the source can resume.
pub fn starting_point(
    kind: SourceKind,
    origin: &DatabaseOrigin,
    contents: &mut Contents,
) -> Result<StartingPoint, Fatal> {
    Ok(match kind {
        SourceKind::Raft => {
            let last = origin.last_entry(&contents.raft)?;
            contents.raft.index = last.index;
            StartingPoint { source: RecordedSource::Raft, term: last.term }
        }
        SourceKind::Watch => {
            contents.raft.index = contents.raft.index.max(watch::FIRST_INDEX);
            let lead = contents.raft.index.0.cast_signed() - contents.revision.0;
            StartingPoint { source: RecordedSource::Watch(Some(lead)), term: Term(0) }
        }
    })
}
