//! Takes each base from another member than the previous base, and from no distrusted member. Also
//! finds the member that can confirm a base, or settle a dispute about one. IO.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::Fatal;

use super::take_bases::BaseWriter;
use crate::base_schedule::BaseReason;
use crate::write::primary::SnapshotMember;

/// etcd recommends no larger cluster.
const MEMBERS_MAX: usize = 7;

impl BaseWriter {
    /// Chooses the member for the next base. A member that can confirm a base or settle a dispute
    /// comes first, and then any member other than the previous base's. A damaged member agrees
    /// with its own earlier bases, so only another member's base reveals the damage. Retries try
    /// each member in turn. A distrusted member is the last resort.
    pub(super) async fn choose_member(
        &self,
        reason: BaseReason,
        failures: u32,
    ) -> Result<Box<dyn SnapshotMember>, Fatal> {
        // A further member that keeps failing must not prevent the bases that any member can send.
        if (failures == 0 || reason.needs_further_member())
            && let Some(member) = self.further_member(failures).await?
        {
            return Ok(member);
        }
        if failures == 0
            && let Some(previous) = self.previous_member()
            && let Some(member) = self.trusted_member_except([previous].into(), failures).await?
        {
            return Ok(member);
        }
        if !self.distrusted_members().is_empty()
            && let Some(member) = self.trusted_member_except(BTreeSet::new(), failures).await?
        {
            return Ok(member);
        }
        let snapshots = &self.recording.snapshots;
        snapshots.choose_member(failures as usize).await
    }

    fn distrusted_members(&self) -> BTreeSet<MemberId> {
        let catalog = self.archiver.inventory.catalog.borrow();
        catalog.distrusted_members_of(self.recording.timeline.cluster)
    }

    fn previous_member(&self) -> Option<MemberId> {
        let catalog = self.archiver.inventory.catalog.borrow();
        let newest = catalog.bases_of(self.recording.timeline).next_back()?;
        catalog.member_of(newest)
    }

    /// Returns a member whose base could settle the open dispute, or else confirm the last base.
    /// `None` if neither is needed, or if there is no such member.
    pub(super) async fn further_member(
        &self,
        failures: u32,
    ) -> Result<Option<Box<dyn SnapshotMember>>, Fatal> {
        let tried = {
            let catalog = self.archiver.inventory.catalog.borrow();
            let timeline = self.recording.timeline;
            let of_dispute = catalog.dispute(timeline).map(|dispute| dispute.tried_members);
            of_dispute.or_else(|| {
                let unconfirmed = catalog.unconfirmed_last_base(timeline)?;
                Some(catalog.member_of(&unconfirmed).into_iter().collect())
            })
        };
        match tried {
            Some(tried) => self.trusted_member_except(tried, failures).await,
            None => Ok(None),
        }
    }

    /// Returns the first reachable member that is neither distrusted nor in `excluded`.
    async fn trusted_member_except(
        &self,
        mut excluded: BTreeSet<MemberId>,
        failures: u32,
    ) -> Result<Option<Box<dyn SnapshotMember>>, Fatal> {
        excluded.extend(self.distrusted_members());
        for attempt in (failures as usize..).take(MEMBERS_MAX) {
            let member = self.recording.snapshots.choose_member(attempt).await?;
            if !excluded.contains(&member.applied().await?.member) {
                return Ok(Some(member));
            }
        }
        Ok(None)
    }
}
