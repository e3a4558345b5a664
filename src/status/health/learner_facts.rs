//! Describes the raft source to the health rule: its learner, its snapshots, and the comparison of
//! revisions with the primary. Pure.

use std::time::Duration;

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Message, Side, message};
use etcd_syncer_replica::RevisionVerifier;

use super::in_sync_limits::LAG_MAX;
use super::source_facts::{SourceFacts, Wording};
use super::verdict::Finding;
use crate::facts::readings::Readings;
use crate::page::snapshot::SnapshotPage;
use crate::page::state::State;

/// How long a successful revision comparison stays valid. There is a new one every second while the
/// standby keeps up.
const PROVEN_FOR: Duration = Duration::from_secs(5);
/// A leader reveals the end of its log in appends, not in heartbeats. Within this time, a few
/// heartbeats, it sends the entries that a learner is missing.
pub const COMMIT_INDEX_KNOWN_AFTER: Duration = Duration::from_secs(1);

impl SourceFacts {
    pub(super) fn of_learner(readings: &Readings) -> Self {
        let learner = &readings.learner;
        let followed = learner.following_since.map(|since| readings.age(since));
        let needed_snapshot =
            readings.snapshot.as_ref().filter(|snapshot| readings.covered < snapshot.index);
        Self {
            wording: Wording {
                unit: "entry",
                contact: "the primary's leader",
                contact_lost_id: "no-leader-contact",
                no_contact_yet_id: "no-leader-contact-yet",
            },
            frozen_by: readings.progress.frozen_by,
            behind: learner.behind_since.map(|since| readings.age(since)),
            behind_max: match readings.proof {
                Some(_) => LAG_MAX,
                None => followed.map_or(Duration::MAX, behind_max_without_proof),
            },
            voter: learner.is_voter.then(|| voter(readings)),
            needs_snapshot: needed_snapshot.map(snapshot_progress),
            error: needed_snapshot.and_then(why_transfer_failed),
            nothing_received: (readings.durable == 0).then(|| {
                let why = message!["the primary has sent no entries yet"];
                State::Starting.because(why.with_id("no-entries-yet"))
            }),
            incomplete: None,
            unverified: match &readings.proof {
                Some(proof) => why_not_proven(readings, proof),
                None => followed.and_then(why_commit_index_unknown),
            },
        }
    }
}

/// Entries that were already missing when the learner started following the log may be of any age,
/// so only a lag that began later is tolerated.
fn behind_max_without_proof(followed: Duration) -> Duration {
    LAG_MAX.min(followed.saturating_sub(COMMIT_INDEX_KNOWN_AFTER))
}

fn why_commit_index_unknown(followed: Duration) -> Option<Finding> {
    (followed < COMMIT_INDEX_KNOWN_AFTER).then(|| {
        let why = message!["the leader has not reported its commit index yet"];
        State::Starting.because(why.with_id("commit-index-unknown"))
    })
}

/// As a voter, this instance may have acknowledged entries that never reach the standby.
fn voter(readings: &Readings) -> Finding {
    let member = match &readings.joined {
        Some(joined) => joined.member.to_string(),
        None => "ID".to_owned(),
    };
    let why = message![
        "the primary counts this learner as a voter, but etcd-syncer never votes; it removes \
         itself if --primary-user has permission",
        hint = "if it is still a member, run ",
        Command::etcdctl(Side::Primary, "member remove").arg(member),
        hint = "then run ",
        Command::add_learner(),
        " and restart etcd-syncer"
    ];
    State::Voter.because(why.with_id("learner-is-voter"))
}

fn snapshot_progress(snapshot: &SnapshotPage) -> Finding {
    let bytes = snapshot.received_bytes;
    let compared = snapshot.keys_compared;
    let keys = pluralize(snapshot.keys, "key");
    let why = message![
        "the standby needs a snapshot of the primary (",
        snapshot.stage,
        ", {bytes} bytes, {compared} of {keys})"
    ];
    State::Installing.because(why.with_id("snapshot-needed"))
}

fn why_transfer_failed(snapshot: &SnapshotPage) -> Option<Finding> {
    let error = snapshot.error.as_ref()?;
    let why =
        message!["the standby needs a snapshot of the primary, and the transfer failed: ", error];
    Some(State::Installing.because(why.with_id("snapshot-transfer-failed")))
}

fn why_not_proven(readings: &Readings, proof: &RevisionVerifier) -> Option<Finding> {
    if let Some(why) = proof.unverified_reason() {
        let why = why.with_id("revision-mismatch");
        let state = if proof.has_outvoted_member() { State::MemberDiffers } else { State::Differs };
        return Some(state.because(why));
    }
    if proof.last.is_some_and(|last| readings.age(last.at) <= PROVEN_FOR) {
        return None;
    }
    let unverified = |id, why: Message| Some(State::Unverified.because(why.with_id(id)));
    if let Some(why) = &readings.primary_login_error {
        // The error ends with its own hint.
        let why = message!["cannot log in to the primary to verify its revision: ", why];
        return unverified("primary-login-rejected", why);
    }
    let durable = readings.durable;
    match proof.committed {
        None if !proof.has_queried => unverified(
            "revision-not-verified-yet",
            message!["the primary's revision has not been verified yet"],
        ),
        // The leader was heard just now, so this is no reason for a failover.
        None => unverified(
            "primary-endpoints-unreachable",
            message![
                "no member of the primary responds at --primary-endpoints, so its revision cannot \
                 be verified",
                hint = "check these URLs, and --primary-user if auth is enabled"
            ],
        ),
        Some(committed) if proof.is_primary_behind() => unverified(
            "primary-behind-standby",
            message![
                "the members at --primary-endpoints have no entry after index {committed}, but the \
                 standby is at index {durable}",
                hint = "if the primary was restored from a backup, run ",
                Command::syncer("resync"),
                " and restart etcd-syncer"
            ],
        ),
        Some(committed) => {
            let committed = committed.0.max(readings.learner.leader_commit.0).max(durable);
            let why = message![
                "the standby is at index {durable} of {committed}; its revision is verified once \
                 it has caught up"
            ];
            Some(State::Behind.because(why.with_id("catching-up")))
        }
    }
}
