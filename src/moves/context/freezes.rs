//! Tells the freezes of the primary that belong to a command from those of other standbys and
//! streams.

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, Side, message};
use etcd_syncer_command::old_primary::freeze_alarms::{frozen_by, half_frozen_by, is_out_of_space};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_net::client::Cluster;

use super::clusters::Clusters;

pub(crate) struct EarlierFreezes {
    /// The member ids that have both alarms.
    pub(crate) whole: Vec<MemberId>,
    /// The member ids with only the second alarm, which arrived after their command's rollback.
    pub(crate) late: Vec<MemberId>,
    /// Also true if a command was interrupted between its two alarms. Clients may be waiting then.
    pub(crate) has_any: bool,
}

impl Clusters {
    /// The name under which the primary is frozen and unfrozen. A freeze for all streams belongs to
    /// none of them, so that a command for one stream cannot end it.
    pub(crate) fn freeze_owner(&self) -> &str {
        if self.group.is_all_streams() { freeze::ALL_STREAMS } else { &self.stream }
    }

    /// The member id for this command's freeze.
    pub(crate) fn own_freeze(&self, standby: ClusterId) -> MemberId {
        freeze::member(standby, self.freeze_owner(), self.group.nonce)
    }

    /// True if the command may rely on this freeze.
    pub(crate) fn owns_freeze(&self, member: MemberId, standby: ClusterId) -> bool {
        let mut owners =
            self.group.promoted.iter().map(String::as_str).chain([self.freeze_owner()]);
        owners.any(|owner| freeze::is_for(member, standby, owner))
    }

    /// The freezes of the primary for this standby.
    ///
    /// # Errors
    /// If the primary is frozen for another standby.
    pub(crate) async fn frozen_for(
        &self,
        primary: &Cluster,
        standby: ClusterId,
    ) -> Result<EarlierFreezes, Fatal> {
        let mut alarms = primary.alarms().await?;
        alarms.retain(|alarm| !is_out_of_space(alarm));
        let is_own = |member: &MemberId| self.owns_freeze(*member, standby);
        let whole = frozen_by(&alarms);
        if !whole.iter().all(is_own) {
            return Err(Self::frozen_for_another());
        }
        let is_begun = !alarms.is_empty() && alarms.iter().all(|(member, _)| is_own(member));
        let mut late = half_frozen_by(&alarms);
        late.retain(|member| is_own(member) && !alarms.contains(&(*member, AlarmType::Nospace)));
        Ok(EarlierFreezes { has_any: is_begun || !whole.is_empty(), whole, late })
    }

    /// The error for a primary that is frozen for another standby. Continuing could let clients
    /// write to two clusters.
    pub(crate) fn frozen_for_another() -> Fatal {
        fatal![
            Cause::Failed,
            "the primary is frozen for another standby or stream, which clients may already be \
             using",
            hint = "continue with the --standby-endpoints and the --stream or --all-streams of \
                    that switchover",
            hint = "ONLY IF NO STANDBY WAS EVER OPEN for writes, ",
            disarm_hint()
        ]
    }
}

/// Tells the operator how to unfreeze the primary without involving any standby.
pub(crate) fn disarm_hint() -> Message {
    let disarm = Command::etcdctl(Side::Primary, "alarm disarm");
    message!["unfreeze the primary with ", disarm]
}
