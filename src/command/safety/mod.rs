//! The safety checks that every path makes before it copies the first key into a standby. `table`
//! lists them with each path's exceptions, and the other files make them. They change no data.

mod clusters;
mod subject;
mod table;
mod users;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::log_if_slow;
use futures_util::future::{BoxFuture, join_all};
use strum::IntoEnumIterator as _;

pub use self::subject::{Finding, Subject, Target};
pub use self::table::{CopyPath, Origin, SafetyCheck, Situation, Treatment};
pub use self::users::Occupancy;

impl Subject<'_> {
    /// Makes the checks for which the path refuses, and returns those that have not passed.
    pub fn findings(&self) -> BoxFuture<'_, Vec<(SafetyCheck, Finding)>> {
        let situation = self.situation();
        let checks =
            SafetyCheck::iter().filter(move |it| situation.treatment(*it) == Treatment::Refuses);
        let results = checks.map(async |check| Some((check, self.check(check).await.err()?)));
        Box::pin(async move { join_all(results).await.into_iter().flatten().collect() })
    }

    /// The first failed check, or else the first that could not be made.
    pub async fn worst_finding(&self) -> Option<Finding> {
        let findings = self.findings().await.into_iter().map(|(_, finding)| finding);
        findings.min_by_key(|finding| matches!(finding, Finding::Unknown(_)))
    }

    /// For a command, which stops unless every check has passed.
    pub async fn require(&self) -> Result<(), Fatal> {
        let finding = log_if_slow("making the safety checks", self.worst_finding()).await;
        finding.map_or(Ok(()), |finding| Err(finding.into()))
    }

    /// Makes one check, whatever the path.
    pub fn check(&self, check: SafetyCheck) -> BoxFuture<'_, Result<(), Finding>> {
        match check {
            SafetyCheck::OneStandby => Box::pin(clusters::one_standby(self)),
            SafetyCheck::NoCycle => Box::pin(clusters::no_cycle(self)),
            SafetyCheck::Admission => Box::pin(clusters::admission(self)),
            SafetyCheck::Auth => Box::pin(users::auth(self)),
            SafetyCheck::OwnLogin => Box::pin(users::own_login(self)),
            SafetyCheck::StandbyUsers => Box::pin(users::standby_users(self)),
            SafetyCheck::Freeze => Box::pin(clusters::freeze(self)),
            SafetyCheck::NoV2Keys => Box::pin(clusters::no_v2_keys(self)),
        }
    }
}
