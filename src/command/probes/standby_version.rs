//! Detects a standby whose etcd version etcd-syncer can write to, but cannot replicate from. After
//! a move, the clients' cluster would have no standby.

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_net::client::{MemberClients, MemberStatus};

/// Describes the problem, if there is one. Other checks report the members that do not respond.
pub async fn find_unsupported_version(members: &MemberClients) -> Option<Message> {
    let survey = members.survey_statuses().await;
    let statuses = survey.values();
    let mut versions = statuses.filter_map(MemberStatus::parsed_version);
    let unsupported = versions.find(|version| Rules::of(*version).is_err())?;
    let kind = if unsupported.is_prerelease() { "a pre-release of " } else { "" };
    let text = message![
        "the standby runs {kind}etcd {unsupported}, from which this version of etcd-syncer cannot \
         replicate: after a move, the old primary could not rejoin",
        hint = "upgrade etcd-syncer, or run a supported version of etcd in the standby"
    ];
    Some(text.with_id("standby-version-unsupported"))
}
