//! The task that runs the jobs on stored objects in order: it joins and links the recorded
//! timeline, compares each base with the log before it, copies long-term bases, deletes expired
//! objects, and reports lost history. IO.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_net::backoff::Backoff;
use tokio::time::{Instant, timeout_at};

use super::archiver::Archiver;
use super::inventory::Inventory;
use super::recording::Recording;
use super::retention::{BaseTracker, Expiry, copy_long_term_bases};
use super::status::{Concern, Task};
use super::timelines::{Linker, fork_notes};
use super::verify::{compare_new_bases, find_earlier_losses, report_lost_history};
use crate::note::Origin;
use crate::object::Timeline;

const RETRY_AFTER_MIN: Duration = Duration::from_secs(2);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Each attempt downloads a base.
const COPY_RETRY_AFTER: Duration = Duration::from_secs(300);

/// The maintenance of one recording. It starts and ends together with that recording's
/// `BaseWriter`.
pub(super) struct Maintenance<'a> {
    pub(super) archiver: &'a Archiver,
    pub(super) timeline: Timeline,
    pub(super) recording: &'a Recording,
}

impl Maintenance<'_> {
    /// Runs the jobs whenever the catalog changes or the expiry is due. Only one job runs at a
    /// time, so that no object expires while another job reads it.
    pub(super) async fn run(&self) {
        let status = &self.inventory().status;
        let mut changes = self.inventory().catalog.subscribe();
        let mut backoff = Backoff::new(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        let mut linker = Linker::new(self.archiver, self.timeline, Some(self.recording));
        let mut expiry = Expiry::new(self.archiver, self.recording);
        let mut base_tracker = BaseTracker::new(self.archiver);
        let mut next_copy = Instant::now();
        let mut was_linked = false;
        let mut knows_earlier_losses = false;
        loop {
            changes.mark_unchanged();
            let linked = self.link(&mut linker).await;
            let linked = linked.map_err(|error| message!["cannot link the timeline: ", error]);
            let mut has_failed = Task::Link.report(status, linked).is_none();
            let compared = compare_new_bases(self.archiver, self.timeline).await;
            if compared.is_ok() && next_copy <= Instant::now() && !self.copy_bases().await {
                next_copy = Instant::now() + COPY_RETRY_AFTER;
            }
            has_failed |= compared.is_err();
            self.report_dispute(compared);
            // Run the expiry again once the timeline is linked, because only the link shows which
            // older objects and which earlier policy belong to a new timeline.
            let is_linked =
                self.inventory().catalog.borrow().origin(self.timeline) > Some(Origin::Pending);
            if is_linked && !was_linked {
                expiry.due = Instant::now();
            }
            was_linked = is_linked;
            expiry.run_if_due().await;
            if is_linked {
                base_tracker.update(self.timeline).await;
                knows_earlier_losses = knows_earlier_losses
                    || find_earlier_losses(self.inventory(), self.timeline).await;
            }
            self.report_history_and_policy();
            if has_failed {
                self.inventory().sleep_unless_recovered(backoff.next_wait()).await;
            } else {
                backoff.reset();
                let _is_expiry_due = timeout_at(expiry.due, changes.changed()).await;
            }
        }
    }

    /// Stores the long-term copies that are due. Returns false after a failure.
    async fn copy_bases(&self) -> bool {
        let retention = self.archiver.retention(self.timeline);
        let bases = self.inventory().catalog.borrow().bases_to_copy(self.timeline, retention);
        let warning = copy_long_term_bases(self.archiver, bases).await.err().map(|error| {
            message!["cannot store a long-term base: ", error].with_id("long-term-base-failed")
        });
        let is_done = warning.is_none();
        Concern::LongTermCopy.report(&self.inventory().status, warning);
        is_done
    }

    /// Reports a base that differs from the log, or else a failure of the comparison. The verdicts
    /// are stored, so a difference is also reported after a restart.
    fn report_dispute(&self, compared: Result<(), Fatal>) {
        let Inventory { catalog, status, .. } = self.inventory();
        let unsettled = catalog.borrow().unsettled(self.timeline);
        let problem = unsettled.or(compared.err().map(|error| error.message));
        Task::Comparison.report(status, problem.map_or(Ok(()), Err));
        let finding = catalog.borrow().finding(self.timeline);
        Concern::SettledDispute.report(status, finding);
    }

    fn report_history_and_policy(&self) {
        let retention = self.archiver.retention(self.timeline);
        report_lost_history(self.inventory(), self.timeline, retention);
        let policy = retention.policy;
        let status = &self.inventory().status;
        status.send_if_modified(|status| status.policy.replace(policy) != Some(policy));
    }

    fn inventory(&self) -> &Inventory {
        &self.archiver.inventory
    }

    /// Joins and links the timeline, and marks the successors that have turned out to be forks.
    async fn link(&self, linker: &mut Linker<'_>) -> Result<(), Fatal> {
        linker.link().await?;
        for note in fork_notes(self.inventory(), self.recording) {
            self.inventory().store_note(note).await?;
        }
        Ok(())
    }
}
