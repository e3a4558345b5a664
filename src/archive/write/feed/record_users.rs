//! Polls the primary's users beside a watch, and decides which results are recorded. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::pb::archivepb::Users;
use etcd_syncer_base::text::message;
use etcd_syncer_model::pipeline::resolve::AuthState;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::users::ArchivedUsers;
use crate::write::archiver::Archiver;
use crate::write::primary::{CurrentPrimary, PolledUsers};
use crate::write::recording::Recording;
use crate::write::status::Task;

/// Unchanged users are recorded again at this rate. Readers then know how current the users are,
/// and find them near the end of the timeline.
const REPEATED_BYTES_PER_SECOND: u64 = 256;
const REPEAT_AFTER_MAX: Duration = Duration::from_secs(600);

pub(super) struct UserRecorder {
    archiver: Arc<Archiver>,
    polls: mpsc::Receiver<PolledUsers>,
    /// The users in the last record that had any.
    recorded: Option<AuthState>,
    repeat_at: Instant,
    _polling: AbortOnDropHandle<()>,
}

pub(super) struct DueUsers {
    pub(super) users: Users,
    pub(super) have_changed: bool,
}

impl UserRecorder {
    /// Starts the task that polls. For a new timeline, the task waits for the first snapshot, which
    /// contains the passwords.
    pub(super) fn start(
        archiver: Arc<Archiver>,
        primary: Arc<dyn CurrentPrimary>,
        recording: Recording,
        is_new_timeline: bool,
    ) -> Self {
        let (sender, polls) = mpsc::channel(1);
        let shared = Arc::clone(&archiver);
        let polling = async move {
            let mut bases = recording.users_of_base.subscribe();
            let known = bases.wait_for(|users| users.is_some() || !is_new_timeline);
            let known = known.await.ok().and_then(|users| users.clone());
            let directory = &shared.loader.scratch.directory;
            let mut polls = primary.users(recording.timeline.cluster, known, directory);
            while let Ok(permit) = sender.reserve().await {
                let polled = polls.next(&shared.distrusted_members()).await.map_err(|error| {
                    message!["cannot archive the users: ", shared.complete_hints(error)]
                        .or_id("archive-users-failed")
                });
                let polled = Task::Users.report(&shared.inventory.status, polled);
                // Verify that the users belong to this timeline: if the primary was restored before
                // the poll, the watch cannot catch up.
                recording.catch_up().await;
                if let Some(polled) = polled {
                    permit.send(polled);
                }
            }
        };
        Self {
            archiver,
            polls,
            recorded: None,
            repeat_at: Instant::now(),
            _polling: AbortOnDropHandle::new(tokio::spawn(polling)),
        }
    }

    /// Returns the users for the next record, if a poll has finished, and the users have changed or
    /// are due to be repeated.
    pub(super) fn take_due(&mut self) -> Option<DueUsers> {
        let polled = self.polls.try_recv().ok()?;
        let have_changed = self.recorded.as_ref() != Some(&polled.auth);
        if !have_changed && Instant::now() < self.repeat_at {
            return None;
        }
        let archived = ArchivedUsers {
            auth: polled.auth,
            polled_at: self.archiver.time_of(polled.polled_at),
            complete_at: self.archiver.time_of(polled.complete_at),
        };
        let users = archived.encode()?;
        let pause = Duration::from_secs(users.encoded_len() as u64 / REPEATED_BYTES_PER_SECOND);
        self.repeat_at = Instant::now() + pause.min(REPEAT_AFTER_MAX);
        self.recorded = Some(archived.auth);
        Some(DueUsers { users, have_changed })
    }
}

impl Drop for UserRecorder {
    fn drop(&mut self) {
        Task::Users.clear(&self.archiver.inventory.status);
    }
}
