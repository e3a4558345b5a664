//! The alarms that freeze a primary for a switch-over. IO.

use std::collections::BTreeSet;

use etcd_client::{AlarmAction, AlarmType};

use crate::client::Cluster;
use crate::etcd::ids::MemberId;
use crate::etcd::version::Version;
use crate::exit::Fatal;
use crate::pipeline::freeze;

/// The alarms that freeze a cluster. In this order no write slips between the two, on any release.
const FREEZE: [AlarmType; 2] = [AlarmType::Nospace, AlarmType::Corrupt];

impl Cluster {
    /// From the answer on no key and no lease changes there.
    pub(crate) async fn freeze(&self, member: MemberId) -> Result<(), Fatal> {
        self.set_alarms(AlarmAction::Activate, member, FREEZE).await
    }

    /// The same for a cluster that may have one alarm of an earlier freeze left.
    pub(crate) async fn freeze_again(&self, member: MemberId) -> Result<(), Fatal> {
        // Up to 3.5 a new alarm has no effect beside an old one of its kind.
        if can_thaw(self.status().await?.version()) {
            self.thaw(&self.half_frozen_by().await?).await?;
        }
        self.freeze(member).await
    }

    /// Clears the alarms of these members; without any others the primary takes writes again.
    pub(crate) async fn thaw(&self, members: &[MemberId]) -> Result<(), Fatal> {
        for member in members {
            let both = [AlarmType::Corrupt, AlarmType::Nospace];
            self.set_alarms(AlarmAction::Deactivate, *member, both)
                .await?;
        }
        Ok(())
    }

    /// The members of switch-overs that keep it from taking writes.
    pub(crate) async fn frozen_by(&self) -> Result<Vec<MemberId>, Fatal> {
        Ok(frozen_by(&self.alarms().await?))
    }

    /// The same, and those of which one alarm is left: from 3.6 on that refuses writes, too.
    pub(crate) async fn half_frozen_by(&self) -> Result<Vec<MemberId>, Fatal> {
        Ok(half_frozen_by(&self.alarms().await?))
    }

    /// True if alarms switch off its checks of who may change users, as they do up to 3.5.
    pub(super) async fn lets_anybody_change_users(&self) -> Result<bool, Fatal> {
        Ok(can_thaw(self.status().await?.version()))
    }
}

/// True up to etcd 3.5, where each change of an alarm replaces all checks of a member: clearing
/// NOSPACE lifts CORRUPT as well.
#[must_use]
pub fn can_thaw(version: &str) -> bool {
    Version::parse(version).is_none_or(|version| version.line() < (3, 6))
}

/// The members whose alarms keep a cluster from changing any key. For `can_thaw`, see [`can_thaw`].
#[must_use]
pub fn stopped_by(alarms: &[(MemberId, AlarmType)], can_thaw: bool) -> Vec<MemberId> {
    // An alarm that etcd has raised is effective by itself on every version.
    let is_effective = |member: &MemberId| {
        !can_thaw || !freeze::is_member(*member) || frozen_by(alarms).contains(member)
    };
    let corrupt = alarms
        .iter()
        .filter(|(_, kind)| *kind == AlarmType::Corrupt);
    corrupt
        .map(|(member, _)| *member)
        .filter(is_effective)
        .collect()
}

/// The members of switch-overs with both alarms: up to 3.5 it takes writes once one is cleared.
fn frozen_by(alarms: &[(MemberId, AlarmType)]) -> Vec<MemberId> {
    let mut members = half_frozen_by(alarms);
    members.retain(|member| FREEZE.iter().all(|kind| alarms.contains(&(*member, *kind))));
    members
}

/// The members of switch-overs with any alarm.
fn half_frozen_by(alarms: &[(MemberId, AlarmType)]) -> Vec<MemberId> {
    let members = alarms.iter().map(|(member, _)| *member);
    let members: BTreeSet<_> = members.filter(|id| freeze::is_member(*id)).collect();
    members.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::ids::ClusterId;

    #[test]
    fn a_primary_is_frozen_by_both_alarms_of_one_member() {
        let [one, other] = [1, 2].map(|random| freeze::member(ClusterId(1), "s", random));
        let [no_space, corrupt] = FREEZE;
        for (alarms, whole, half) in [
            (vec![(one, no_space), (one, corrupt)], vec![one], vec![one]),
            (vec![(one, no_space)], vec![], vec![one]),
            (vec![(one, corrupt)], vec![], vec![one]),
            (
                vec![(one, no_space), (other, corrupt)],
                vec![],
                vec![one, other],
            ),
            (
                vec![(MemberId(7), no_space), (MemberId(7), corrupt)],
                vec![],
                vec![],
            ),
        ] {
            assert_eq!(frozen_by(&alarms), whole, "{alarms:?}");
            assert_eq!(half_frozen_by(&alarms), half, "{alarms:?}");
        }
        for (alarms, up_to_3_5, from_3_6) in [
            (vec![(one, no_space), (one, corrupt)], true, true),
            (vec![(one, corrupt)], false, true),
            (vec![(one, no_space)], false, false),
            (vec![(MemberId(7), corrupt)], true, true),
        ] {
            let found = [true, false].map(|can_thaw| !stopped_by(&alarms, can_thaw).is_empty());
            assert_eq!(found, [up_to_3_5, from_3_6], "{alarms:?}");
        }
    }
}
