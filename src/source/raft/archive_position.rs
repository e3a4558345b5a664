//! Where a learner without a standby resumes: a file beside the archive's spool, or else the end of
//! the primary's log. The file also shows that a learner is ahead of a standby that is added later.
//! IO.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use etcd_syncer_archive::write::SPOOL_DIRECTORY;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::service_files;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const FILE: &str = "position.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) learner: MemberId,
    /// A random number that determines the timeline.
    pub(super) history: u64,
    pub(super) end: LogPosition,
    /// The lowest and the highest etcd version of the members, once known.
    pub(super) versions: Vec<String>,
}

fn unusable(directory: &Path, error: &io::Error) -> Fatal {
    let remedy = if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) {
        "if the file is damaged, delete it to start a new timeline"
    } else {
        "check the permissions and free space of --data-dir"
    };
    fatal![
        Cause::DataDir,
        format!("cannot use {}: {error}", directory.join(FILE).display()),
        hint = remedy
    ]
}

/// The learner that has run with this data directory and without a standby, unless a standby has
/// caught up with it since. A file that cannot be read is no evidence.
pub fn archive_only_learner(data_dir: &Path) -> Option<MemberId> {
    let position = Position::load(&data_dir.join(SPOOL_DIRECTORY)).ok()??;
    Some(position.learner)
}

/// Deletes the position once a standby has taken its place as the learner's disk. It would be
/// outdated when the standby is removed again. `durable` is the standby's index.
pub(super) async fn delete_when_superseded(
    data_dir: &Path,
    learner: MemberId,
    mut durable: watch::Receiver<RaftIndex>,
) -> Infallible {
    let directory = data_dir.join(SPOOL_DIRECTORY);
    if let Ok(Some(position)) = Position::load(&directory) {
        let supersedes =
            |index: &RaftIndex| position.learner != learner || *index >= position.end.index;
        let is_superseded = durable.wait_for(supersedes).await.is_ok();
        if is_superseded && let Err(error) = Position::delete(&directory) {
            tracing::warn!(%error, "cannot delete the position from before the standby was added");
        }
    }
    std::future::pending().await
}

impl Position {
    pub(super) fn load(directory: &Path) -> Result<Option<Self>, Fatal> {
        match fs::read(directory.join(FILE)).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| unusable(directory, &error)),
        }
    }

    pub(super) async fn save(&self, directory: &Path) -> Result<(), Fatal> {
        let position = self.clone();
        let owned = directory.to_owned();
        let task = tokio::task::spawn_blocking(move || {
            let partial = owned.join(FILE).with_extension("new");
            let mut file = File::create(&partial)?;
            service_files::hand_over(&partial)?;
            file.write_all(&serde_json::to_vec(&position)?)?;
            file.sync_data()?;
            fs::rename(partial, owned.join(FILE))?;
            File::open(owned)?.sync_all()
        });
        task.await.map_err(|_| Fatal::panicked())?.map_err(|error| unusable(directory, &error))
    }

    pub(super) fn outdated(directory: &Path) -> Fatal {
        fatal![
            Cause::DataDir,
            "this learner has acknowledged later entries than this instance",
            hint = "without a standby, run only one instance",
            hint = format!(
                "if no other runs, delete {} to start a new timeline",
                directory.join(FILE).display()
            )
        ]
        .with_id("archive-position-outdated")
    }

    pub(super) fn delete(directory: &Path) -> Result<(), Fatal> {
        fs::remove_file(directory.join(FILE)).map_err(|error| unusable(directory, &error))
    }

    /// Starts a timeline at a member's last applied entry, so that the leader sends no snapshot.
    /// That entry is at or after everything that an earlier process has acknowledged.
    pub(super) async fn current(member: &Cluster, learner: MemberId) -> Result<Self, Fatal> {
        let before = member.status().await?;
        let members = member.member_list().await?;
        // A linearizable read, after which the member has applied an entry of the current term.
        member.revision().await?;
        let index = member.status().await?.applied;
        let term = member.status().await?.term;
        if term != before.term || members != member.member_list().await? {
            return Err(fatal![Cause::Failed, "the primary's leader or members are changing"]);
        }
        if !members.iter().any(|member| member.id == learner) {
            return Err(fatal![
                Cause::ClusterMismatch,
                "the cluster at --primary-endpoints does not have this learner",
                hint = "specify URLs of one cluster only"
            ]);
        }
        Ok(Self {
            learner,
            history: fastrand::u64(..),
            end: LogPosition { index, term, fingerprint: None, members: MemberIds::of(&members) },
            versions: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_position_is_to_be_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let full = unusable(directory.path(), &ErrorKind::StorageFull.into());
        assert!(!full.to_string().contains("delete it"));
        for content in ["", "damaged"] {
            fs::write(directory.path().join(FILE), content).unwrap();
            let damaged = Position::load(directory.path()).unwrap_err();
            assert!(damaged.to_string().contains("delete it"));
        }
    }
}
