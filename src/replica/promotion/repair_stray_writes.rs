//! Repairs or reports stray writes during a promotion, after the stream is fenced and before the
//! standby is opened.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_model::ledger::checkpoint::PromotionStep;
use etcd_syncer_net::client::MemberClients;
use tokio::sync::watch;

use super::Promoting;
use crate::keys::key_diff::{Difference, KeyMismatch};
use crate::standby::{Failure, Leases, Standby};
use crate::stray::{History, KEYS_PER_REPAIR, StrayStatus, Strays, WatermarkReading};
use crate::{Watermark, WriteError};

/// The outcome of a promotion's repair of stray writes.
#[derive(Debug, Default)]
pub struct StrayReport {
    /// Keys that other clients wrote, and that now match the primary again.
    pub repaired: BTreeSet<Bytes>,
    /// Keys that may still differ from the primary's.
    pub left: BTreeSet<Bytes>,
    /// Why the writes could not be saved, which prevented their repair.
    pub save_error: Option<String>,
}

impl<S: Standby> Promoting<S> {
    /// Saves stray writes to `file` and repairs them. `since` is a watermark that the caller has
    /// already verified. Costs one read if no other client has created a revision.
    ///
    /// Keys can be compared with the ledger only before they are attached to leases, and only if no
    /// snapshot is partly installed. Otherwise they are left to [`Self::late_strays`].
    pub async fn repair_strays(
        &mut self,
        since: Option<Watermark>,
        primary: Option<&MemberClients>,
        file: &Path,
    ) -> Result<StrayReport, WriteError>
    where
        S: Leases,
    {
        if self.record.step != PromotionStep::Fenced || !self.record.checkpoint.is_consistent() {
            return Ok(StrayReport::default());
        }
        let Some(reading) = self.stray_reading().await? else {
            return Ok(StrayReport::default());
        };
        let since = since.unwrap_or(reading.verified());
        let view = watch::Sender::<StrayStatus>::default();
        let mut strays = Strays::new(Some(file.to_owned()), view.clone());
        let keys = self.find_strays(&mut strays, since, &reading).await?;
        let mut report = StrayReport::default();
        for chunk in Vec::from_iter(keys).chunks(KEYS_PER_REPAIR) {
            let writes = self
                .retry(async |this| {
                    let standby = this.writer.standby().client();
                    match History::of(standby, &this.stream, &this.scope) {
                        Some(history) => {
                            strays.plan_repair(history, &this.state, primary, chunk).await
                        }
                        None => Ok(Vec::new()),
                    }
                })
                .await?;
            let written: Vec<Bytes> =
                writes.iter().map(|write| write.first_key().clone()).collect();
            self.write_repairs(writes).await?;
            strays.note_repaired(&written);
            for key in chunk.iter().cloned() {
                if strays.is_blocked() || strays.suspects.contains(&key) {
                    report.left.insert(key);
                } else {
                    report.repaired.insert(key);
                }
            }
        }
        self.retry(async |this| strays.revoke_leases(this.writer.standby(), &this.state).await)
            .await?;
        report.save_error = view.borrow().save_error.clone();
        // Store the watermark for a retry, in case this promotion is interrupted after compacting
        // the history.
        if report.left.is_empty() && !reading.now.is_clean_since(reading.verified()) {
            let verified = vec![reading.now.to_write(&self.stream)];
            self.write_step(self.record.step, verified).await?;
        }
        self.verified = Some(reading.now);
        Ok(report)
    }

    /// Returns the keys to verify, and adds their writes to `strays` as far as the history has
    /// them.
    async fn find_strays(
        &mut self,
        strays: &mut Strays,
        since: Watermark,
        reading: &WatermarkReading,
    ) -> Result<BTreeSet<Bytes>, WriteError> {
        self.retry(async |this| {
            let standby = this.writer.standby().client();
            let Some(history) = History::of(standby, &this.stream, &this.scope) else {
                return Ok(BTreeSet::new());
            };
            let mut found = history.writes_or_unknown(since, reading).await;
            let mut keys = BTreeSet::new();
            if found.is_partial {
                let note = |difference: Difference| keys.extend([difference.name]);
                history.compare(&this.state, 0, note).await?;
            }
            found.writes.retain(|write| write.matters(&this.scope, &this.state));
            strays.add_history(found.writes, reading.now.revision).await;
            keys.extend(strays.suspects.keys().cloned());
            Ok(keys)
        })
        .await
    }

    /// Declares that other streams are being promoted too, whose writes and compactions are normal.
    pub fn expect_siblings(&mut self) {
        self.has_siblings = true;
    }

    /// Reads the current watermark. `None` for a shared scope.
    pub async fn stray_reading(&mut self) -> Result<Option<WatermarkReading>, WriteError> {
        self.retry(async |this| {
            let standby = this.writer.standby().client();
            match History::of(standby, &this.stream, &this.scope) {
                Some(history) => history.reading().await.map(Some),
                None => Ok(None),
            }
        })
        .await
    }

    /// The keys that other clients wrote between [`Self::repair_strays`] and `until`. `None` if
    /// other clients created revisions and the keys are unknown.
    pub async fn late_strays(
        &mut self,
        until: &WatermarkReading,
    ) -> Result<Option<BTreeSet<Bytes>>, Failure> {
        let scope = &self.scope;
        let state = &self.state;
        let mut keys = BTreeSet::new();
        let Some(history) = History::of(self.writer.standby().client(), &self.stream, scope) else {
            return Ok(Some(keys));
        };
        // A key may expire with its lease during a promotion, which is reported separately.
        let is_leased = |key: &Bytes| {
            let meta = scope.to_primary(key).and_then(|key| state.key(&key));
            meta.is_some_and(|meta| meta.lease != LeaseId(0))
        };
        let since = self.verified.unwrap_or(until.verified());
        let mut found = history.writes_or_unknown(since, until).await;
        found.writes.retain(|write| write.value.is_some() || !is_leased(&write.key));
        keys.extend(found.writes.into_iter().map(|write| write.key));
        if found.is_partial {
            // With a partial scope, other writers are normal, and do not justify reading all keys.
            if !scope.is_whole() || !self.record.checkpoint.is_consistent() {
                return Ok(Some(keys).filter(|keys| self.has_siblings || !keys.is_empty()));
            }
            let note = |difference: Difference| {
                if difference.found == KeyMismatch::OtherValue || !is_leased(&difference.name) {
                    keys.insert(difference.name);
                }
            };
            history.compare(state, until.now.revision, note).await?;
        }
        Ok(Some(keys))
    }
}
