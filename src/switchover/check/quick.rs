//! Compares keys without a value of the primary: the standby with the ledger, and the ledger with
//! the primary. IO.
//!
//! All are read at the revisions to which the ledger belongs. Once those are compacted, it is read
//! again, and the rest is compared with that.

use super::reader::{Page, Unread, bytes_of};
use super::{ATTEMPTS_MAX, Both, CheckReport, WAIT};
use crate::etcd::range::KeyRange;
use crate::exit::Fatal;
use crate::pipeline::reserved;
use crate::replica::compare;

impl Both<'_> {
    /// Compares the first keys of a range of the standby; returns the rest of the range.
    pub(super) async fn compare_known(
        &mut self,
        range: KeyRange,
        report: &mut CheckReport,
    ) -> Result<Option<KeyRange>, Fatal> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.try_compare_known(&range, report).await {
                Ok(rest) => return Ok(rest),
                Err(Unread::Revision(_)) if attempts < ATTEMPTS_MAX => {
                    tokio::time::sleep(WAIT).await;
                    self.load().await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn try_compare_known(
        &mut self,
        range: &KeyRange,
        report: &mut CheckReport,
    ) -> Result<Option<KeyRange>, Unread> {
        let newest = self.newest(range).await?;
        let Some(known) = &self.known else {
            return Err(Unread::Revision("the ledger was not read".to_owned()));
        };
        let page = match newest {
            Some(page) => page,
            None => self.standby.page_at(range, known.written_at).await?,
        };
        let (seen, rest) = range.split_after(page.continues_after());
        let (scope, revision) = (&self.scope, known.checkpoint.revision);
        let rows = self.primary.rows(scope, &seen, revision, false).await?;
        report.keys += rows.len() as u64;
        report.bytes += bytes_of(&page) as u64;
        report.revision = revision.0;
        report.latest_revision = self.primary.latest.0;
        self.standby.fit(&page);
        self.primary.fit_as(&self.standby);
        let listed: Vec<_> = compare::known(scope, &known.state, &seen).collect();
        report.differences.compare_known(&listed, &rows);
        let differing = compare::differences(scope, &known.state, &seen, page.keys);
        report.differences.add(&differing);
        Ok(rest)
    }

    /// The first keys as they are now, if the ledger was read at the latest checkpoint: any new
    /// write there is another client's.
    async fn newest(&mut self, range: &KeyRange) -> Result<Option<Page>, Unread> {
        let Some(latest) = &self.latest else {
            return Ok(None);
        };
        let key = reserved::checkpoint_key(&self.options.stream);
        let (page, record) = self.standby.page_with(range, &key).await?;
        if record.is_some_and(|record| record == *latest) {
            return Ok(Some(page));
        }
        self.latest = None;
        Ok(None)
    }
}
