//! The learner checks of `attach`: whether the primary admits another learner, or whether the
//! existing learner is usable for this stream. Pure.

use super::checklist::Checklist;
use super::primary::PrimaryMembers;
use crate::config::Config;
use crate::etcd::command_hints::ConnectionFlags;
use crate::etcd::ids::RaftIndex;
use crate::etcd::member::Member;
use crate::text::{Command, Escape as _, message};

/// `urls` are the peer URLs of all instances. An existing learner is never changed here: on many
/// etcd versions that requires removing it, which makes the running instance exit.
pub(super) fn check(
    config: &Config,
    primary: &PrimaryMembers,
    urls: &[String],
    report: &mut Checklist<'_>,
) {
    let mut learners = primary.members.iter().filter(|member| member.is_learner);
    let of_replica = learners.find(|learner| urls.iter().any(|url| learner.has_peer_url(url)));
    let Some(learner) = own_learner(primary).or(of_replica) else {
        return check_free_slot(primary, report);
    };
    let missing = urls.iter().filter(|url| !learner.has_peer_url(url));
    let (id, missing) = (learner.id, missing.cloned().collect::<Vec<_>>().join(","));
    if missing.is_empty() {
        return report.ok(
            "learner",
            format!("{id} was added before, with this instance's URL"),
        );
    }
    let found = format!(
        "{id} was added before, without {missing}: an instance at that URL cannot take over, and \
         attach does not add URLs to an existing learner"
    );
    let (reached, stream) = (etcdctl_flags(config, primary), &config.replica.stream);
    let remedy = reached.add_urls(primary.lowest_version(), learner, stream, &missing);
    match primary.learner_id {
        Some(_) => report.warning("learner", found, Some(remedy)),
        None => report.error("learner", found, Some(remedy)),
    }
}

/// Checks that the learner has acknowledged nothing beyond the checkpoint, because a leader never
/// resends acknowledged entries. `held` is the checkpoint's index. It must be read after the
/// members were queried, so that a running instance cannot appear to be behind.
pub(super) fn check_acknowledged(
    config: &Config,
    primary: &PrimaryMembers,
    held: RaftIndex,
    report: &mut Checklist<'_>,
) {
    let Some(learner) = own_learner(primary) else {
        return;
    };
    let (id, urls) = (learner.id, learner.peer_urls.join(","));
    let again = etcdctl_flags(config, primary).add_again(id, &config.replica.stream, &urls);
    let voters = primary.voters.iter();
    match voters
        .filter_map(|voter| voter.flags.acknowledged_by(id))
        .max()
    {
        Some(acknowledged) if acknowledged > held => {
            let found = format!(
                "`run` would halt: {id} has acknowledged index {acknowledged}, but this stream's \
                 checkpoint is at {held}. The standby was emptied or restored, or the learner \
                 was used for another --stream"
            );
            report.error("learner", found, Some(again));
        }
        None if held == RaftIndex(0) => {
            let found = format!(
                "the leader does not report whether {id} was used before. If it was, `run` will \
                 halt, because this stream has replicated nothing yet"
            );
            report.warning("learner", found, Some(again));
        }
        Some(_) | None => {}
    }
}

fn own_learner(primary: &PrimaryMembers) -> Option<&Member> {
    let mut members = primary.members.iter();
    members.find(|member| Some(member.id) == primary.learner_id)
}

/// The etcdctl connection options for the primary.
fn etcdctl_flags(config: &Config, primary: &PrimaryMembers) -> ConnectionFlags {
    let urls = primary
        .members
        .iter()
        .flat_map(|member| &member.client_urls);
    match &config.primary {
        Some(client) => client.connection_flags.clone(),
        None => ConnectionFlags {
            endpoints: urls.cloned().collect(),
            ..ConnectionFlags::default()
        },
    }
}

fn check_free_slot(primary: &PrimaryMembers, report: &mut Checklist<'_>) {
    let learners: Vec<&Member> = primary.members.iter().filter(|m| m.is_learner).collect();
    let places = usize::try_from(primary.lowest_flag("max-learners", 1)).unwrap_or(usize::MAX);
    let Some(other) = learners.last().filter(|_| learners.len() >= places) else {
        return report.ok("learner", "a learner slot is free");
    };
    let found = format!(
        "no learner slot is free: learner {} with {} is attached, and the primary allows \
         {places} unless all its members run with a higher --max-learners",
        other.id,
        other.peer_urls.join(",")
    );
    let remedy = if other.name.is_empty() {
        message![
            "if that learner's instance no longer exists, run ",
            Command::syncer("detach").option("member", other.id),
            " to remove it"
        ]
    } else {
        let name = other.name.escaped();
        message!["wait until {name}, an etcd member that is being added, has become a voter"]
    };
    report.error("learner", found, Some(remedy));
}
