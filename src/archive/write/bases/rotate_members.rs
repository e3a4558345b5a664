//! Takes each base from another member than the previous base, and finds a member that can settle a
//! dispute about a base that differs from the log. IO.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::Fatal;

use super::take_bases::BaseWriter;
use crate::dispute::Dispute;
use crate::write::primary::SnapshotMember;

/// etcd recommends no larger cluster.
const MEMBERS_MAX: usize = 7;

impl BaseWriter {
    /// Chooses the member for the next base. A member that can settle a dispute comes first, and
    /// then any member other than the previous base's. A damaged member agrees with its own earlier
    /// bases, so only another member's base reveals the damage. Retries try each member in turn.
    pub(super) async fn choose_member(
        &self,
        failures: u32,
    ) -> Result<Box<dyn SnapshotMember>, Fatal> {
        if let Some(member) = self.member_to_settle_dispute(failures).await? {
            return Ok(member);
        }
        if failures == 0
            && let Some(previous) = self.previous_member()
            && let Some(member) = self.member_except(&[previous].into(), failures).await?
        {
            return Ok(member);
        }
        let snapshots = &self.recording.snapshots;
        snapshots.choose_member(failures as usize).await
    }

    fn previous_member(&self) -> Option<MemberId> {
        let catalog = self.archiver.inventory.catalog.borrow();
        let newest = catalog.bases_of(self.recording.timeline).next_back()?;
        catalog.member_of(newest)
    }

    pub(super) fn dispute(&self) -> Option<Dispute> {
        self.archiver.inventory.catalog.borrow().dispute(self.recording.timeline)
    }

    /// Returns a member whose base could settle the open dispute, if there is a dispute and such a
    /// member.
    pub(super) async fn member_to_settle_dispute(
        &self,
        failures: u32,
    ) -> Result<Option<Box<dyn SnapshotMember>>, Fatal> {
        match self.dispute() {
            Some(dispute) => self.member_except(&dispute.tried_members, failures).await,
            None => Ok(None),
        }
    }

    /// Returns the first reachable member that is not in `excluded`.
    async fn member_except(
        &self,
        excluded: &BTreeSet<MemberId>,
        failures: u32,
    ) -> Result<Option<Box<dyn SnapshotMember>>, Fatal> {
        for attempt in (failures as usize..).take(MEMBERS_MAX) {
            let member = self.recording.snapshots.choose_member(attempt).await?;
            if !excluded.contains(&member.applied().await?.member) {
                return Ok(Some(member));
            }
        }
        Ok(None)
    }
}
