//! Delays a much shorter retention, which may be a typo, unless an operator runs
//! `confirm-retention`. IO.
//!
//! The confirmation cannot pass through the store, which may be full. The command creates an empty
//! file in the data directory instead, and the instance accepts the confirmation by removing that
//! file.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_syncer_base::text::Command;
use etcd_syncer_net::service_files::remove_if_present;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::spool::SPOOL_DIRECTORY;
use super::status::{ArchiveStatus, Concern};
use crate::policy::Policy;

const POLL_EVERY: Duration = Duration::from_millis(500);
const ACCEPTED_WITHIN: Duration = Duration::from_secs(4);

pub(super) struct RetentionDelay {
    data_dir: PathBuf,
    /// The time at which this process first found its policy to be much shorter than the earlier
    /// one.
    noticed_at: OnceLock<Instant>,
    is_confirmed: AtomicBool,
}

fn confirmation_path(data_dir: &Path) -> PathBuf {
    data_dir.join(SPOOL_DIRECTORY).join("retention-confirmed")
}

/// Removes the confirmation's file. Returns false if the file is missing.
fn remove_confirmation(confirmation: &Path) -> io::Result<bool> {
    match fs::remove_file(confirmation) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

impl RetentionDelay {
    /// Creates a delay that has not started. A confirmation that an interrupted command has left is
    /// discarded, because it was meant for an earlier configuration.
    pub(super) fn new(data_dir: &Path) -> io::Result<Self> {
        remove_if_present(&confirmation_path(data_dir))?;
        Ok(Self {
            data_dir: std::path::absolute(data_dir)?,
            noticed_at: OnceLock::new(),
            is_confirmed: AtomicBool::new(false),
        })
    }

    /// Returns the policy that applies now. If the configured policy is much shorter than the
    /// earlier one, the union of both applies until the delay has ended.
    pub(super) fn policy_in_force(&self, configured: Policy, earlier: Option<Policy>) -> Policy {
        let delaying = earlier.filter(|earlier| {
            configured.is_much_shorter_than(*earlier) && !self.remaining().is_zero()
        });
        delaying.map_or(configured, |earlier| earlier.union(configured))
    }

    /// Returns the rest of the delay, which the first call starts. The delay uses the monotonic
    /// clock, so that a step of the system clock cannot end it.
    pub(super) fn remaining(&self) -> Duration {
        if self.is_confirmed.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }
        let since = self.noticed_at.get_or_init(Instant::now);
        Policy::SHORTENING_DELAY.saturating_sub(since.elapsed())
    }

    pub(super) fn confirming_command(&self) -> Command {
        Command::syncer("confirm-retention").option("data-dir", self.data_dir.display())
    }

    /// Waits for an operator's confirmation, and then ends the delay. A confirmation is accepted
    /// only while the status shows what the shorter policy will delete.
    pub(super) async fn accept_confirmation(&self, status: &watch::Sender<ArchiveStatus>) {
        let mut changes = status.subscribe();
        let is_announced =
            |status: &ArchiveStatus| status.warnings.contains_key(&Concern::ShortenedRetention);
        while changes.wait_for(is_announced).await.is_ok() {
            match remove_confirmation(&confirmation_path(&self.data_dir)) {
                Ok(true) => {
                    self.is_confirmed.store(true, Ordering::Relaxed);
                    Concern::ShortenedRetention.report(status, None);
                    return tracing::info!(
                        event = "archive-retention-confirmed",
                        "an operator has confirmed the shorter retention"
                    );
                }
                Ok(false) => {}
                // The spool reports an unusable directory, and the command reports its own failure.
                Err(error) => tracing::debug!(%error, "cannot look for a confirmation"),
            }
            sleep(POLL_EVERY).await;
        }
    }
}

/// Confirms the shorter retention to the instance that runs in `data_dir`. Returns false if no
/// instance there waits for a confirmation.
pub async fn confirm_retention(data_dir: &Path) -> io::Result<bool> {
    let confirmation = confirmation_path(data_dir);
    File::create(&confirmation)?;
    let deadline = Instant::now() + ACCEPTED_WITHIN;
    while confirmation.try_exists()? && Instant::now() < deadline {
        sleep(POLL_EVERY).await;
    }
    let is_withdrawn = remove_confirmation(&confirmation)?;
    Ok(!is_withdrawn)
}
