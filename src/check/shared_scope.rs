//! The extra step of `check` for a shared scope. The main pass compares the primary with the
//! stream's private copies; this step compares those copies with the keys that clients see.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::RetryTimer;
use etcd_syncer_replica::standby::shared::{Detail, Ownership};

use super::{CheckReport, Comparison, Kind};

const RESTORED_WITHIN: Duration = Duration::from_secs(3);

impl Comparison<'_> {
    pub(super) async fn compare_copies(&self, report: &mut CheckReport) -> Result<(), Fatal> {
        let Some(copies) = &self.standby.copies else {
            return Ok(());
        };
        let cluster = &self.standby.cluster;
        let ranges = self.scope.standby_ranges();
        let landmarks = &self.standby.landmarks;
        let survey = copies.survey(cluster, ranges, landmarks).await?;
        report.shadowed = survey.shadowed.len();
        let mut vacated = survey.vacated;
        let mut wait = RetryTimer::new(RESTORED_WITHIN);
        while !vacated.is_empty()
            && wait.wait_for_retry("deleted keys", &"a running instance must restore them").await
        {
            let pairs = copies.pairs(cluster, &vacated, Detail::Revisions).await?;
            vacated.retain(|key| {
                pairs.get(key).is_some_and(|pair| pair.ownership() == Ownership::Deleted)
            });
        }
        for key in &vacated {
            report.differences.note(Kind::Missing, key);
        }
        Ok(())
    }
}
