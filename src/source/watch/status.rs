//! Publishes the watch source's progress, lag and warnings for the status page.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_status::{SourceRow, SourceView};
use tokio::time::Instant;

use super::session::WatchSession;
use crate::watch::{Interruption, NOT_SHARED, Poll, WatchProgress, not_root_warning};

const CONTACT_EVERY: Duration = Duration::from_secs(1);
const PUBLISH_EVERY: Duration = Duration::from_millis(50);
/// An update that waits for the next revision is written without one after this time, if the
/// primary is silent or the update has a revision itself.
const FLUSH_AFTER: Duration = Duration::from_secs(4);

impl WatchSession<'_> {
    /// Also frees the buffer of the revisions that the standby contains.
    pub(super) async fn publish_status(&self) -> Infallible {
        let facts = self.context.facts();
        let progress = &self.primary.progress;
        loop {
            let (durable, may_defer) = {
                let replica = facts.replica.follow.borrow();
                (replica.primary_revision, replica.may_defer)
            };
            if durable < progress.borrow().released {
                self.flush.notify_waiters();
            }
            let durable = progress.borrow().covered(durable);
            let mut behind_since = None;
            progress.send_modify(|progress| {
                progress.may_defer = may_defer;
                behind_since = progress.note_durable(durable);
            });
            let view = self.view(&progress.borrow(), durable, behind_since);
            // A frozen primary creates no next revision, and its clients are waiting.
            let is_last = behind_since.is_some() && progress.borrow().frozen_by.is_some();
            if is_last
                || behind_since
                    .into_iter()
                    .chain(view.last_heard)
                    .any(|since| since.elapsed() > FLUSH_AFTER)
            {
                self.flush.notify_waiters();
            }
            facts.source.send_replace(view);
            let head = progress.borrow().head;
            self.context.control.replica.primary_revision.send_replace(head);
            tokio::time::sleep(PUBLISH_EVERY).await;
        }
    }

    /// For an instance without a standby. Returns if another cluster responds, as after a restore.
    pub(super) async fn publish_contact(&self) {
        loop {
            let queried_at = Instant::now();
            match self.primary.head().await {
                Ok(head) => drop(self.context.facts().source.send_replace(SourceView {
                    primary: Some(self.primary.id),
                    last_heard: Some(queried_at),
                    evidence: format!("the primary is at revision {head}"),
                    ..SourceView::default()
                })),
                Err(Interruption::OtherCluster { .. }) => return,
                Err(_) if self.has_new_url(&self.context.control.discovered_endpoints.borrow()) => {
                    return;
                }
                // The status shows how long the primary has been silent.
                Err(_) => self.primary.cluster.switch_endpoint(),
            }
            tokio::time::sleep(CONTACT_EVERY).await;
        }
    }

    fn view(
        &self,
        progress: &WatchProgress,
        durable: Revision,
        behind_since: Option<Instant>,
    ) -> SourceView {
        let head = progress.head;
        let rows = self.rows(progress);
        let figures = [
            ("interruptions", progress.interruptions),
            ("gaps", progress.gaps),
            ("comparisons", progress.comparisons),
        ];
        SourceView {
            primary: Some(self.primary.id),
            last_heard: progress.last_contact,
            missing: u64::try_from(head.0 - durable.0).unwrap_or_default(),
            behind_since,
            error: progress.error.clone(),
            not_in_sync: why_not_in_sync(progress, durable).or_else(|| {
                self.lacks_users(progress).then(|| {
                    message!["changes to users are still being written to the standby"]
                        .with_id("users-behind")
                })
            }),
            frozen_by: progress.frozen_by,
            evidence: format!(
                "the primary is at revision {head}, and the standby has replicated {durable}"
            ),
            held_bytes: progress.held_bytes,
            received_bytes: progress.received_bytes,
            rows,
            figures: figures.map(|(name, count)| (name.to_owned(), count)).into(),
        }
    }

    pub(super) fn lacks_users(&self, progress: &WatchProgress) -> bool {
        self.context.facts().replica.follow.borrow().durable < progress.users_changed
    }

    /// The guarantees that differ from a learner's.
    fn rows(&self, progress: &WatchProgress) -> Vec<SourceRow> {
        let every = humantime::format_duration(self.settings.poll_every);
        let row = |label: &str, text: String, warning: Option<Message>| SourceRow {
            label: label.to_owned(),
            is_warning: warning.is_some(),
            is_limit: true,
            text: warning.unwrap_or_else(|| text.into()),
        };
        let catch_up_max = self.settings.catch_up_max;
        vec![
            row(
                "keys",
                format!(
                    "watched; fully compared after a compaction or a lag of over {catch_up_max} \
                     revisions"
                ),
                self.primary.limitations(),
            ),
            row(
                "leases",
                format!("watched if they have keys, otherwise polled every {every}"),
                warning(&progress.leases),
            ),
            if self.context.config.replica.scope.is_shared() {
                row("users", NOT_SHARED.to_owned(), None)
            } else {
                let text = format!("polled every {every}; password hashes are read from snapshots");
                let warning = warning(&progress.users);
                // Outdated passwords are a fault, unlike the permissions that the operator chose.
                let is_limit = warning == Some(not_root_warning());
                SourceRow { is_limit, ..row("users", text, warning) }
            },
        ]
    }
}

fn warning(poll: &Poll) -> Option<Message> {
    match poll {
        Poll::Done(warning) => warning.clone(),
        Poll::Pending | Poll::Failed(_) => None,
    }
}

fn why_not_in_sync(progress: &WatchProgress, durable: Revision) -> Option<Message> {
    if progress.verified.is_none_or(|verified| durable < verified) {
        let head = progress.head;
        return Some(
            message!["catching up: the standby has replicated revision {durable} of {head}"]
                .with_id("catching-up"),
        );
    }
    let polls =
        [("keys", &progress.keys), ("leases", &progress.leases), ("users", &progress.users)];
    polls.into_iter().find_map(|(name, poll)| match poll {
        Poll::Pending => Some(
            message!["the primary's {name} have not been polled yet"].with_id("not-polled-yet"),
        ),
        Poll::Failed(why) => {
            Some(message!["cannot poll the primary's {name}: ", why].with_id("poll-failed"))
        }
        Poll::Done(_) => None,
    })
}
