//! Starts members from the data directories that a fixture has recorded.

use std::path::Path;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use crate::{Capture as _, Cluster, PATIENCE, eventually, repository};

/// Unpacks the file `members.tar.gz` of a fixture.
pub async fn unpack_members(fixture: &str) -> Result<TempDir> {
    let unpacked = tempfile::tempdir()?;
    let mut tar = tokio::process::Command::new("tar");
    tar.arg("-xf").arg(repository().join("fixtures").join(fixture).join("members.tar.gz"));
    tar.current_dir(unpacked.path()).capture().await?.assert_success()?;
    Ok(unpacked)
}

impl Cluster {
    /// Restarts the only member with a recorded data directory.
    pub async fn load_recorded(&mut self, directory: &Path) -> Result<()> {
        self.kill(0)?;
        self.restore_files(0, directory)?;
        self.spawn(0)?;
        // The member has the peer URL of the recording.
        eventually("the member has its new peer URL", PATIENCE, async || {
            let members = self.member_list().await?;
            let voter = members.iter().find(|member| !member.is_learner()).context("no voter")?;
            self.client().await?.member_update(voter.id(), self.peer_urls()).await?;
            Ok(())
        })
        .await
    }
}
