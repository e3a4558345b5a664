//! Implements `check --quick`, which reads no values from the primary: it compares the standby with
//! the ledger, and the ledger with the primary.
//!
//! Both clusters are read at the revisions that correspond to the ledger. If either revision is
//! compacted, the ledger is reloaded and the remaining keys are compared with the new ledger.

use etcd_syncer_base::etcd::pager::Pager;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_replica::keys::key_diff;

use super::reader::{Page, PageAndRecord, PageError};
use super::{ATTEMPTS_MAX, CheckReport, Comparison, RETRY_DELAY};

impl Comparison<'_> {
    /// Compares the next page of the standby.
    pub(super) async fn compare_quick(
        &mut self,
        pager: &mut Pager,
        report: &mut CheckReport,
    ) -> Result<(), Fatal> {
        let before = pager.clone();
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.try_compare_quick(pager, report).await {
                Ok(()) => return Ok(()),
                Err(PageError::Compacted | PageError::FutureRevision)
                    if attempts < ATTEMPTS_MAX =>
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                    self.load().await?;
                    pager.clone_from(&before);
                }
                Err(error) => return Err(self.explain(error)),
            }
        }
    }

    async fn try_compare_quick(
        &mut self,
        pager: &mut Pager,
        report: &mut CheckReport,
    ) -> Result<(), PageError> {
        let mut page = self.current_page(pager).await?;
        let Some(known) = &self.ledger else {
            return Err(PageError::Failed(fatal![Cause::CannotTell, "the ledger was not read"]));
        };
        if page.is_none() {
            page = self.standby.page_at(pager, known.written_at).await?;
        }
        let Some(page) = page else {
            return Ok(());
        };
        let scope = &self.scope;
        let revision = known.checkpoint.revision;
        let rows = self.primary.rows(scope, &page, revision, false).await?;
        report.keys += rows.len() as u64;
        report.bytes += page.bytes as u64;
        report.revision = revision.0;
        report.latest_revision = self.primary.latest.0;
        let listed: Vec<_> = key_diff::expected_keys(scope, &known.state, &page.range).collect();
        report.differences.compare_ledger(&listed, &rows);
        let differing = key_diff::differences(scope, &known.state, &page.range, page.keys);
        report.differences.add(&differing);
        Ok(())
    }

    /// Reads the next page at the current revision, provided that the checkpoint has not changed
    /// since the ledger was read: any newer write in that page is then another client's. Otherwise
    /// returns `None` and leaves the pager unchanged.
    async fn current_page(&mut self, pager: &mut Pager) -> Result<Option<Page>, PageError> {
        let Some(latest) = &self.latest else {
            return Ok(None);
        };
        let key = reserved::checkpoint_key(&self.options.stream);
        let Some(PageAndRecord { page, record }) = self.standby.page_with(pager, &key).await?
        else {
            return Ok(None);
        };
        if record.is_some_and(|record| record == *latest) {
            return Ok(Some(page));
        }
        self.latest = None;
        pager.seek(page.range.start());
        Ok(None)
    }
}
