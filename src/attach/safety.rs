//! Puts the findings of the safety checks into the table of `attach`.

use std::time::Duration;

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::old_primary::freeze_alarms::auth_hazard;
use etcd_syncer_command::safety::{CopyPath, Finding, SafetyCheck, Subject};
use etcd_syncer_config::Config;
use etcd_syncer_net::client::Role;

use super::checklist::Checklist;

/// What remains to be done after the safety checks.
#[derive(Default)]
#[must_use]
pub(super) struct Remainder {
    /// The endpoints lead to different clusters, so no other check of the standby makes sense.
    pub(super) has_two_standbys: bool,
    unknown: Option<(&'static str, Message)>,
}

pub(super) async fn check(config: &Config, report: &mut Checklist<'_>) -> Remainder {
    let mut remainder = Remainder::default();
    for (check, finding) in Subject::of(CopyPath::Attach, config).findings().await {
        match finding {
            Finding::Unsafe(fatal) => {
                remainder.has_two_standbys |= check == SafetyCheck::OneStandby;
                report.error(label(check), fatal, None);
            }
            Finding::Unknown(why) => remainder.unknown = Some((label(check), why)),
        }
    }
    check_auth_kept(config, report).await;
    remainder
}

impl Remainder {
    /// The other checks usually have a better explanation for a cluster that cannot be read.
    pub(super) fn report_unknown(self, report: &mut Checklist<'_>) {
        if let Some((what, why)) = self.unknown.filter(|_| !report.has_errors()) {
            report.error(what, why, None);
        }
    }
}

fn label(check: SafetyCheck) -> &'static str {
    match check {
        SafetyCheck::OneStandby => "standby",
        SafetyCheck::NoCycle => "chain",
        SafetyCheck::Admission | SafetyCheck::Auth | SafetyCheck::OwnLogin => "auth",
        SafetyCheck::StandbyUsers => "users",
        SafetyCheck::Freeze => "failover",
        SafetyCheck::NoV2Keys => "v2 keys",
    }
}

/// Warns of a primary that every move would refuse to freeze.
async fn check_auth_kept(config: &Config, report: &mut Checklist<'_>) {
    let Some(primary) = config.primary.as_ref().filter(|_| config.fences_primary()) else {
        return;
    };
    let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
    // The other checks report a primary that cannot be read.
    if let Ok(Some(hazard)) = auth_hazard(&primary, config.unchecked_auth).await {
        let found = message!["a move will refuse to freeze the primary: ", hazard];
        report.warning(label(SafetyCheck::Freeze), found, None);
    }
}
