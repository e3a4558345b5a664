//! The learner checks of `attach`: whether the primary admits another learner, or whether the
//! existing learner is usable for this stream. Pure.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::text::{Command, Escape as _, Message, message, shell_word};
use etcd_syncer_base::topology::Topology;
use etcd_syncer_config::Config;
use itertools::Itertools as _;

use super::checklist::Checklist;
use super::extend_learner::{Extension, Replacement};
use super::primary::PrimaryMembers;

/// `learner` is the stream's learner, if it has one.
pub(super) fn check(
    primary: &PrimaryMembers,
    learner: Option<&Member>,
    extension: Option<&Extension>,
    topology: Topology,
    report: &mut Checklist<'_>,
) {
    let Some(Member { id, peer_urls, .. }) = learner else {
        return check_free_slot(primary, report);
    };
    let Some(extension) = extension else {
        let found = format!("{id} was added before, with this instance's URL");
        return report.ok("learner", found);
    };
    let new = extension.urls.iter().skip(peer_urls.len()).join(",");
    let reason = match extension.replacement {
        None => {
            let found = format!("{id} is this stream's, and gets {new} too");
            return report.ok("learner", found);
        }
        Some(Replacement::UpdateMakesVoter) => format!(
            "{id} is this stream's, and lacks {new}. `member update` would make it a voter on this \
             etcd version"
        ),
        Some(Replacement::RanWithoutStandby) => format!(
            "{id} has fed the archive without this standby. A leader never resends what a learner \
             has acknowledged"
        ),
        Some(Replacement::AheadOfStandby) => format!(
            "{id} has acknowledged entries that the standby no longer has. A leader never resends \
             them"
        ),
        Some(Replacement::BlocksResync) => format!(
            "the standby waits for a resync. The leader sends {id} no snapshot before it compacts \
             its log"
        ),
    };
    if topology.is_pair() {
        let found = format!("{reason}, so the learner is removed and added again");
        return report.warning("learner", found, None);
    }
    report.warning(
        "learner",
        format!(
            "{reason}, so the learner is removed and added again, and a running instance exits \
             with code 17"
        ),
        Some("restart that instance afterwards".into()),
    );
}

/// Checks that the learner has acknowledged nothing beyond the checkpoint, because a leader never
/// resends acknowledged entries. `replicated` is the checkpoint's index. It must be read after
/// the members were queried, so that a running instance cannot appear to be behind.
pub(super) fn check_acknowledged(
    config: &Config,
    primary: &PrimaryMembers,
    id: MemberId,
    replicated: RaftIndex,
    report: &mut Checklist<'_>,
) {
    let Some(learner) = primary.members.iter().find(|member| member.id == id) else {
        return;
    };
    let configured = config.source.learner().map_or(&[][..], |peers| &peers.learner_urls);
    let remedy =
        replacement_remedy(detach_command(config, primary, id), &learner.peer_urls, configured);
    match primary.acknowledged_by(id) {
        Some(acknowledged) if acknowledged > replicated => {
            let found = format!(
                "`run` would halt: {id} has acknowledged index {acknowledged}, but this stream's \
                 checkpoint is at {replicated}. The standby was emptied or restored, or the \
                 learner was used without this standby or for another --stream"
            );
            report.error("learner", found, Some(remedy));
        }
        None if replicated == RaftIndex(0) => {
            let found = format!(
                "the leader does not report whether {id} was used before. If it was, `run` will \
                 halt, because this stream has replicated nothing yet"
            );
            report.warning("learner", found, Some(remedy));
        }
        Some(_) | None => {}
    }
}

/// The new learner must also get those of the `registered` URLs that are not `configured`, because
/// they belong to other instances.
fn replacement_remedy(detach: Command, registered: &[String], configured: &[String]) -> Message {
    let mut remedy =
        message!["remove the learner with ", detach, ", and then run this command again"];
    let others = registered
        .iter()
        .filter(|url| configured.iter().all(|own| canonical(own) != canonical(url)))
        .collect_vec();
    if !others.is_empty() {
        // The first configured URL is that of this instance.
        let urls = shell_word(&configured.iter().skip(1).chain(others).join(","));
        remedy.push(&format!(" with --replica-peer-urls={urls}"));
    }
    remedy
}

/// Without `--primary-endpoints`, the command gets the client URLs that the members advertise.
fn detach_command(config: &Config, primary: &PrimaryMembers, id: MemberId) -> Command {
    let detach = Command::syncer("detach").option("member", id);
    if config.primary.is_some() {
        return detach;
    }
    let urls = primary.members.iter().flat_map(|member| &member.client_urls).join(",");
    detach.connected(vec![format!("--primary-endpoints={urls}")])
}

fn check_free_slot(primary: &PrimaryMembers, report: &mut Checklist<'_>) {
    let learners: Vec<&Member> =
        primary.members.iter().filter(|member| member.is_learner).collect();
    let slots = usize::try_from(primary.lowest_flag("max-learners", 1)).unwrap_or(usize::MAX);
    let Some(other) = learners.last().filter(|_| learners.len() >= slots) else {
        return report.ok("learner", "a learner slot is free");
    };
    let found = format!(
        "no learner slot is free: learner {} with {} is attached, and the primary allows \
         {slots} unless all its members run with a higher --max-learners",
        other.id,
        other.peer_urls.join(",")
    );
    let remedy = if other.name.is_empty() {
        message![
            "that learner is not known to belong to this stream. If it does, list its URL in \
             --replica-peer-urls",
            hint = "if its instance no longer exists, run ",
            Command::syncer("detach").option("member", other.id),
            " to remove it"
        ]
    } else {
        let name = other.name.escaped();
        message!["wait until {name}, an etcd member that is being added, has become a voter"]
    };
    report.error("learner", found, Some(remedy));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_learner_keeps_the_urls_of_other_instances() {
        let urls = ["http://a:1", "http://b:1", "http://c:1"].map(str::to_owned);
        let remedy = |configured| replacement_remedy(Command::syncer("detach"), &urls, configured);
        assert!(remedy(&urls[..]).ends_with("run this command again"));
        for configured in [&urls[..1], &urls[..2]] {
            let option = format!("--replica-peer-urls={}", shell_word("http://b:1,http://c:1"));
            assert!(remedy(configured).ends_with(&option));
        }
    }
}
