//! The check of `attach` on the standby's revisions: whether it is aligned or will be, and what a
//! move means for clients otherwise.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::text::message;
use etcd_syncer_config::Config;
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::{
    Contact, FIRST_GAP_MAX, OUT_OF_REACH, RAISED_MAX, RevisionMode, padding_time, seed_command,
    seed_needed,
};

use crate::checklist::Checklist;

pub(super) async fn check(config: &Config, contact: &Contact, report: &mut Checklist<'_>) {
    let scope = &config.replica.scope;
    let checkpoint = contact.checkpoint.as_ref();
    let may_align = config.replica.revisions == RevisionMode::Same
        && !scope.is_shared()
        && checkpoint.map_or(contact.can_start_aligned(scope), |stored| stored.is_aligned());
    // A standby that has replicated nothing yet has no revision in common with the primary.
    if let Some(checkpoint) = checkpoint.filter(|stored| may_align && stored.index > RaftIndex(0)) {
        let found = match checkpoint.merged() {
            Some(_) => "aligned with the primary; some revisions were merged",
            None => "aligned with the primary: clients can be moved without noticing",
        };
        return report.ok("revisions", found);
    }
    let missing = primary_revision(config).await.map_or(0, |revision| revision - contact.revision);
    let source = config.source.learner().is_none().then(|| config.source.name());
    let seed = scope.is_whole().then(|| {
        message![
            "a seeded standby starts with the primary's revisions: ",
            seed_command(source),
            " writes a copy of the primary and prints the next steps"
        ]
    });
    if may_align && missing <= FIRST_GAP_MAX && !config.replica.keeps_others_history() {
        let mut found = "the first copy gives each key the primary's revisions".to_owned();
        if missing > RAISED_MAX {
            let time = padding_time(missing);
            found += &format!(", which takes {time}, and longer without ordered writes");
            report.warning("revisions", found, seed);
        } else {
            report.ok("revisions", found);
        }
    } else if may_align && scope.is_whole() {
        report.error("revisions", seed_needed(missing, source), None);
    } else if missing > RAISED_MAX {
        let found =
            format!("the standby has its own revisions, far below the primary's: {OUT_OF_REACH}");
        report.warning("revisions", found, seed);
    } else {
        report.ok("revisions", "the standby has its own revisions: a move cancels all watches");
    }
}

/// The other checks report a primary that does not respond.
async fn primary_revision(config: &Config) -> Option<i64> {
    let client = config.primary.as_ref()?.cluster(Role::PRIMARY, Duration::ZERO);
    Some(client.find_reachable_endpoint().await.ok()?.revision)
}
