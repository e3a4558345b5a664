//! Delays shutdown while the primary would lose its quorum without this process. IO.
//!
//! That happens if the learner was made a voter, and the other reachable voters are one short of a
//! majority. Without this member they could not even remove it. It never votes, so a primary of one
//! member would then remain without a leader, even after this process restarts.

use std::time::Duration;

use etcd_syncer_base::text::{Command, Side, message};
use etcd_syncer_status::{InstanceFacts, Joined};
use tokio::time::sleep;

use super::voter_quorum::OtherVoters;

const CHECK_EVERY: Duration = Duration::from_millis(200);

pub async fn until_not_needed_for_quorum(facts: &InstanceFacts) {
    let mut is_logged = false;
    loop {
        let joined = facts.joined.borrow().clone();
        let Some(joined) = joined.filter(is_needed) else {
            return;
        };
        if !is_logged {
            let remove = Command::etcdctl(Side::Primary, "member remove").arg(joined.member);
            let remove = facts.connections.complete(&remove);
            let message = message![
                "delaying shutdown: the primary counts this instance as a voter and cannot accept \
                 writes without it; a second signal exits immediately and stalls the primary",
                hint = "run {remove}, and etcd-syncer exits by itself"
            ];
            tracing::error!(event = "shutdown-delayed", "{message}");
            is_logged = true;
        }
        sleep(CHECK_EVERY).await;
    }
}

fn is_needed(joined: &Joined) -> bool {
    let transport = &joined.transport;
    let is_voter = *transport.is_voter().borrow() && transport.removed_by().borrow().is_none();
    let others =
        OtherVoters::count(joined.member, &transport.members(), &transport.reachable_members());
    is_voter && others.need_this_member()
}
