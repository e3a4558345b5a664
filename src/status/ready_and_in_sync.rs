//! What an instance's own replication shows: whether the instance is ready, whether the standby is
//! in sync, and how large the lag is. Pure.

use std::time::Duration;

use super::json_schema::{LagPage, LossPage, Page};
use super::phase_name::PhaseName;
use super::promotion::{OldPrimaryState, PromotionPage};
use super::snapshot::SnapshotPage;
use super::state::State;
use super::verdict::Finding;
use crate::etcd::plural::pluralize;
use crate::replica::{RevisionVerifier, StrayStatus};
use crate::text::{Command, Message, Side, message};

/// A leader counts as lost after this long without contact. By default it sends a heartbeat every
/// 100 ms.
const LEADER_LOST_AFTER: Duration = Duration::from_secs(5);
/// How long a successful revision comparison stays valid. There is a new one every second while the
/// standby keeps up.
const PROVEN_FOR: Duration = Duration::from_secs(5);
/// A standby that lags by more is not in sync: those writes exist only in the primary.
pub(super) const LAG_MAX: Duration = Duration::from_secs(2);
/// A leader reveals the end of its log in appends, not in heartbeats. Within this time, a few
/// heartbeats, it sends the entries that a learner is missing.
pub const COMMIT_INDEX_KNOWN_AFTER: Duration = Duration::from_secs(1);

impl Page {
    /// States in one sentence whether the standby is in sync, and why.
    #[must_use]
    pub fn sync_summary(&self) -> String {
        match &self.not_in_sync {
            Some(why) => format!("no: {why}"),
            None => format!("yes{}", self.sync_evidence_with_warning()),
        }
    }

    pub(super) fn sync_evidence(&self) -> String {
        match &self.proof {
            _ if self.phase == PhaseName::Waiting => {
                ", according to the active instance".to_owned()
            }
            _ if self.only_archive().is_some() => ": archiving, without a standby".to_owned(),
            _ if !self.source.traits().has_learner => format!(": {}", self.source.evidence),
            Some(proof) => format!(
                ": at index {} member {} had the standby's revision {} (verified {:.1} s ago)",
                proof.index, proof.member, proof.revision, proof.seconds_ago
            ),
            None => ", according to the leader (revisions are not verified); hint: set \
                     --primary-endpoints, with a user that may read the members' status"
                .to_owned(),
        }
    }

    /// Sets readiness, sync state and lag for the raft source. `proof` is `None` if there are no
    /// client URLs to query. `behind` and `followed` are the seconds since the standby fell behind,
    /// and since the learner started following the log.
    pub(super) fn derive_sync_state(
        &mut self,
        proof: Option<&RevisionVerifier>,
        missing: u64,
        [behind, followed]: [Option<f64>; 2],
    ) -> Option<Finding> {
        if self.phase != PhaseName::Waiting {
            self.not_ready = self.why_not_ready().map(|it| it.why);
        }
        let unknown = self.why_lag_unknown().map(|it| it.why);
        self.lag = Some(self.lag_of(missing, behind, unknown));
        self.why_not_in_sync(proof, missing, [behind, followed])
    }

    /// Sets readiness, sync state, lag and loss for the phases `promoting` and `promoted`. Such an
    /// instance is ready, as restarting it would not help.
    pub(super) fn derive_promotion_health(&mut self, mut promotion: PromotionPage) -> Finding {
        let why = Message::plain(match self.phase == PhaseName::Promoted {
            true => {
                "the standby was promoted, so replication has ended; hint: set up a standby for \
                 that cluster (runbook rejoin.md)"
            }
            false => {
                "the standby is being promoted; hint: if the promotion was interrupted, run the \
                 same command again, or abort it with --abort"
            }
        });
        let why = why.with_id(self.phase.id());
        self.not_ready = None;
        let state = match (&self.phase, promotion.old_primary) {
            (PhaseName::Promoted, OldPrimaryState::Writable) => State::SplitBrain,
            (PhaseName::Promoted, _) => State::Promoted,
            _ => State::Promoting,
        };
        self.lag = Some(self.lag_of(0, None, Some(why.clone())));
        self.loss = LossPage {
            unknown: Some(why.clone()),
            ..LossPage::default()
        };
        (self.check_every_seconds, self.ordered_writes) = (None, None);
        (promotion.summary, promotion.warnings) = (promotion.summarize(), promotion.warn());
        self.promotion = Some(promotion);
        state.because(why)
    }

    /// `unknown` is the reason, if the lag is currently unknown.
    pub(super) fn lag_of(
        &self,
        missing: u64,
        behind: Option<f64>,
        unknown: Option<Message>,
    ) -> LagPage {
        match unknown {
            None => LagPage {
                entries: missing,
                seconds: behind.unwrap_or_default(),
                unknown: None,
            },
            // Report at least one entry, so that no script mistakes an unknown lag for none.
            Some(why) => LagPage {
                entries: missing.max(1),
                seconds: behind
                    .or(self.raft.last_heard_seconds)
                    .unwrap_or(self.uptime_seconds),
                unknown: Some(why),
            },
        }
    }

    /// The lag, unless it is unknown.
    pub(super) fn known_lag(&self) -> Option<&LagPage> {
        self.lag.as_ref().filter(|lag| lag.unknown.is_none())
    }

    fn why_not_ready(&self) -> Option<Finding> {
        if let Some(why) = self.why_stopped() {
            return Some(why);
        }
        if let Some(snapshot) = self.needed_snapshot()
            && let Some(why) = &snapshot.error
        {
            let why = message![
                "the standby needs a snapshot of the primary, and the transfer failed: {why}"
            ];
            return Some(State::Installing.because(why.with_id("snapshot-transfer-failed")));
        }
        // The standby is inconsistent during an installation.
        let installing = || {
            self.why_lag_unknown()
                .filter(|_| self.phase == PhaseName::Installing)
        };
        self.why_no_leader_contact().or_else(installing)
    }

    pub(super) fn why_stopped(&self) -> Option<Finding> {
        if let Some(halted) = &self.halted {
            let why = message!["halted: ", halted.reason];
            return Some(State::Halted.because(why.or_id("halted")));
        }
        if self.waiting_for.is_some() {
            return self.why_not_streaming();
        }
        let why = self.standby_trouble.clone()?;
        Some(match why.id() {
            Some("standby-out-of-space") => State::StandbyFull.because(why),
            _ => State::StandbyUnavailable.because(why),
        })
    }

    fn why_no_leader_contact(&self) -> Option<Finding> {
        Some(match self.raft.last_heard_seconds {
            Some(seconds) if seconds <= LEADER_LOST_AFTER.as_secs_f64() => return None,
            Some(seconds) => State::PrimaryUnreachable.because(
                message!["no contact with the primary's leader for {seconds:.0} s"]
                    .with_id("no-leader-contact"),
            ),
            None => State::Starting.because(
                message!["no contact with the primary's leader yet"]
                    .with_id("no-leader-contact-yet"),
            ),
        })
    }

    pub(super) fn why_only_archive_fails(&self) -> Option<Finding> {
        let why = self.only_archive()?.problem.clone()?;
        Some(match why.id() {
            Some("archive-starting") => State::Starting.because(why),
            _ => State::ArchiveFailing.because(why),
        })
    }

    /// Why the standby is not verified to be in sync.
    fn why_not_in_sync(
        &self,
        proof: Option<&RevisionVerifier>,
        missing: u64,
        [behind, followed]: [Option<f64>; 2],
    ) -> Option<Finding> {
        let voter = self.why_a_voter().map(|why| State::Voter.because(why));
        if self.only_archive().is_some() {
            return voter
                .or_else(|| self.why_stopped())
                .or_else(|| self.why_no_leader_contact())
                .or_else(|| self.why_only_archive_fails());
        }
        voter
            .or_else(|| self.why_not_ready())
            .or_else(|| self.why_lag_unknown())
            .or_else(|| self.why_keys_differ())
            .or_else(|| match proof {
                Some(proof) => self.why_not_proven(proof).or_else(|| {
                    let behind = behind.filter(|_| missing > 0)?;
                    (behind > LAG_MAX.as_secs_f64()).then(|| lag_message(missing, "entry"))
                }),
                None => why_leader_shows_lag(missing, behind, followed?),
            })
    }

    /// As a voter, this instance may have acknowledged entries that never reach the standby.
    fn why_a_voter(&self) -> Option<Message> {
        let us = self.member_id.as_deref().unwrap_or("ID");
        self.is_voter.then(|| {
            message![
                "the primary counts this learner as a voter, but etcd-syncer never votes; it \
                 removes itself if --primary-user has permission; hint: if it is still a member, \
                 run ",
                Command::etcdctl(Side::Primary, "member remove").arg(us),
                "; hint: then run ",
                Command::add_learner(),
                " and restart etcd-syncer"
            ]
            .with_id("learner-is-voter")
        })
    }

    pub(super) fn why_keys_differ(&self) -> Option<Finding> {
        let left = self.check.as_ref().map(|check| check.left);
        let changed = left.filter(|left| *left > 0).map(|left| {
            let keys = pluralize(left, "key");
            message![
                "another client changed {keys} in the standby, not repaired yet; hint: make sure \
                 that --primary-endpoints is set and reachable, since the repair reads the primary"
            ]
            .with_id("keys-not-repaired")
        });
        let why = why_stray(&self.stray_writes).or(changed)?;
        Some(State::Differs.because(why))
    }

    /// Why the lag is unknown.
    fn why_lag_unknown(&self) -> Option<Finding> {
        if let Some(snapshot) = self.needed_snapshot() {
            let SnapshotPage {
                stage,
                received_bytes,
                keys,
                keys_compared,
                ..
            } = snapshot;
            let keys = pluralize(keys, "key");
            return Some(State::Installing.because(
                message![
                    "the standby needs a snapshot of the primary ({stage}, {received_bytes} bytes, \
                     {keys_compared} of {keys})"
                ]
                .with_id("snapshot-needed"),
            ));
        }
        let nothing = || {
            (self.raft.durable == 0).then(|| {
                let why = Message::plain("the primary has sent no entries yet");
                State::Starting.because(why.with_id("no-entries-yet"))
            })
        };
        self.why_not_streaming()
            .or_else(|| self.why_no_leader_contact())
            .or_else(nothing)
    }

    pub(super) fn why_not_streaming(&self) -> Option<Finding> {
        if self.phase != PhaseName::Streaming {
            let what = self.waiting_for.clone();
            let what = what.unwrap_or_else(|| "replication is paused".into());
            let why = message![self.phase.as_str(), ": ", what].or_id(self.phase.id());
            return Some(self.phase.state().because(why));
        }
        if self.is_frozen {
            return Some(State::Frozen.because(
                message![
                    "the primary is frozen for a switchover and accepts no writes; hint: if the \
                     switchover was interrupted, finish it with ",
                    Command::syncer("switch"),
                    " or abort it with ",
                    Command::syncer("switch --abort")
                ]
                .with_id("primary-frozen"),
            ));
        }
        None
    }

    fn needed_snapshot(&self) -> Option<&SnapshotPage> {
        let snapshot = self.snapshot.as_ref();
        snapshot.filter(|snapshot| self.raft.covered < snapshot.index)
    }

    fn why_not_proven(&self, proof: &RevisionVerifier) -> Option<Finding> {
        if let Some(why) = proof.unverified_reason() {
            let why = Message::plain(why).with_id("revision-mismatch");
            return Some(State::Differs.because(why));
        }
        let last = self.proof.as_ref().map(|last| last.seconds_ago);
        if last.is_some_and(|seconds| seconds <= PROVEN_FOR.as_secs_f64()) {
            return None;
        }
        let unverified = |id, why: Message| Some(State::Unverified.because(why.with_id(id)));
        if let Some(why) = &self.primary_login_error {
            // The error ends with its own hint.
            let why = message!["cannot log in to the primary to verify its revision: {why}"];
            return unverified("primary-login-rejected", why);
        }
        let durable = self.raft.durable;
        match proof.committed {
            None if !proof.has_queried => unverified(
                "revision-not-verified-yet",
                message!["the primary's revision has not been verified yet"],
            ),
            // The leader was heard just now, so this is no reason for a failover.
            None => unverified(
                "primary-endpoints-unreachable",
                message![
                    "no member of the primary responds at --primary-endpoints, so its revision \
                     cannot be verified; hint: check these URLs, and --primary-user if auth is \
                     enabled"
                ],
            ),
            Some(committed) if proof.is_primary_behind() => unverified(
                "primary-behind-standby",
                message![
                    "the members at --primary-endpoints have no entry after index {committed}, \
                     but the standby is at index {durable}; hint: if the primary was restored \
                     from a backup, run ",
                    Command::syncer("resync"),
                    " and restart etcd-syncer"
                ],
            ),
            Some(committed) => {
                let committed = committed.0.max(self.raft.leader_commit).max(durable);
                let why = message![
                    "the standby is at index {durable} of {committed}; its revision is verified \
                     once it has caught up"
                ];
                Some(State::Behind.because(why.with_id("catching-up")))
            }
        }
    }
}

fn why_stray(strays: &StrayStatus) -> Option<Message> {
    let keys = pluralize(strays.unrepaired_keys, "key");
    let what = match &strays.save_error {
        Some(error) => message![
            "{keys} not repaired, because the writes cannot be saved to {error}; hint: move that \
             file away, or make it writable"
        ]
        .with_id("stray-writes-not-saved"),
        None if strays.unrepaired_keys > 0 => message![
            "{keys} not repaired yet; hint: set --primary-endpoints, which is needed for values \
             that are no longer in the standby's history"
        ]
        .with_id("stray-writes-not-repaired"),
        None if strays.is_comparing => {
            message!["comparing all keys to find them"].with_id("stray-writes-comparing")
        }
        None => return None,
    };
    Some(message!["stray writes in the standby: ", what])
}

/// Why the leader's messages alone do not show that the standby is in sync.
fn why_leader_shows_lag(missing: u64, behind: Option<f64>, followed: f64) -> Option<Finding> {
    let known_after = COMMIT_INDEX_KNOWN_AFTER.as_secs_f64();
    if followed < known_after {
        let why = Message::plain("the leader has not reported its commit index yet");
        return Some(State::Starting.because(why.with_id("commit-index-unknown")));
    }
    let behind = behind.filter(|_| missing > 0)?;
    // Entries that were already missing at the start may be much older than `behind`.
    let is_late = behind > LAG_MAX.as_secs_f64() || followed - behind < known_after;
    is_late.then(|| lag_message(missing, "entry"))
}

pub(super) fn lag_message(missing: u64, unit: &str) -> Finding {
    let missing = pluralize(missing, unit);
    let why = message!["the standby is {missing} behind the primary"];
    State::Behind.because(why.with_id("standby-behind"))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::client::{StatusReading, StatusSample};
    use crate::etcd::ids::{MemberId, RaftIndex, Revision};
    use crate::exit::{Cause, Halt};
    use crate::replica::RevisionHistory;
    use crate::replica::install::{InstallCounts, Progress, Stage};
    use crate::status::{Board, Phase};

    /// A board that is streaming at index 12, revision 7.
    fn board(now: Instant) -> Board {
        let mut board = Board::new("test", String::new(), Vec::new());
        board.set_phase(Phase::Streaming);
        board.learner.send_modify(|view| {
            view.last_heard = Some(now);
            view.leader_commit = RaftIndex(12);
        });
        let follow = &board.replica.follow;
        follow.send_modify(|view| view.durable = RaftIndex(12));
        board
    }

    /// The result of comparing with a member that reports this index and revision.
    fn proof_at(index: u64, revision: i64, now: Instant) -> RevisionVerifier {
        let figures = StatusSample {
            committed: RaftIndex(index),
            applied: RaftIndex(index),
            revision: Revision(revision),
        };
        let reading = StatusReading {
            member: MemberId(0xabc),
            first: figures,
            second: figures,
        };
        let history = RevisionHistory::beginning(RaftIndex(12), Revision(7));
        let mut proof = RevisionVerifier::default();
        proof.note(now, (&history, RaftIndex(12)), &[reading]);
        proof
    }

    /// The commit index in a heartbeat is capped at the index that the learner has acknowledged.
    #[test]
    fn not_in_sync_until_the_leader_had_time_to_send_its_commit_index() {
        let now = Instant::now();
        let board = board(now);
        board
            .learner
            .send_modify(|view| view.following_since = Some(now));
        let why = Page::of(&board, now).not_in_sync;
        assert!(why.is_some_and(|why| why.contains("has not reported its commit index")));
        let told = Page::of(&board, now + COMMIT_INDEX_KNOWN_AFTER);
        assert_eq!(told.not_in_sync, None);
    }

    #[test]
    fn without_a_revision_check_a_small_lag_is_in_sync() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let board = board(start);
        // The learner has followed since `start`, and has been missing entries since `behind`.
        let is_in_sync = |now, behind: u64| {
            board.learner.send_modify(|view| {
                view.last_heard = Some(at(now));
                view.following_since = Some(start);
                view.leader_commit = RaftIndex(1_000_012);
                view.behind_since = Some(at(behind));
            });
            let why = Page::of(&board, at(now)).not_in_sync;
            assert!(
                why.as_ref()
                    .is_none_or(|why| why.contains(" 1000000 entries "))
            );
            why.is_none()
        };
        assert!(!is_in_sync(1_500, 100), "what it lacks since it began");
        assert!(is_in_sync(1_500, 1_400));
        assert!(is_in_sync(60_000, 58_100));
        assert!(!is_in_sync(60_000, 57_900));
    }

    #[test]
    fn a_recent_revision_check_does_not_hide_a_lag_of_seconds() {
        let start = Instant::now();
        let board = board(start);
        board.proof.send_replace(Some(proof_at(12, 7, start)));
        board.learner.send_modify(|view| {
            view.leader_commit = RaftIndex(5_012);
            view.behind_since = Some(start);
        });
        let why = |millis| Page::of(&board, start + Duration::from_millis(millis)).not_in_sync;
        assert_eq!(why(1_900), None);
        assert_eq!(why(2_100), Some(lag_message(5_000, "entry").why));
    }

    /// The sending leader died, and the next leader's log reached back far enough.
    #[test]
    fn no_snapshot_is_needed_for_entries_that_change_no_key() {
        let now = Instant::now();
        let board = board(now);
        board.learner.send_modify(|view| view.leader_commit.0 = 14);
        board.replica.install.send_replace(Some(Progress {
            index: RaftIndex(14),
            bytes: 0,
            stage: Stage::Reading,
            began: now,
            read: None,
            finished: None,
            keys: 0,
            tally: InstallCounts::default(),
        }));
        let why = Page::of(&board, now).not_in_sync;
        assert!(why.is_some_and(|why| why.contains("needs a snapshot")));
        board.replica.covered.send_replace(RaftIndex(14));
        assert_eq!(Page::of(&board, now).not_in_sync, None);
    }

    #[test]
    fn stray_writes_are_out_of_sync_until_they_are_repaired() {
        let now = Instant::now();
        let board = board(now);
        board.proof.send_replace(Some(proof_at(12, 7, now)));
        let why = |unrepaired_keys, is_comparing, save_error: Option<&str>| {
            board.replica.strays.send_replace(StrayStatus {
                total: 3,
                unrepaired_keys,
                is_comparing,
                save_error: save_error.map(str::to_owned),
            });
            Page::of(&board, now).not_in_sync
        };
        assert!(
            why(2, false, None)
                .unwrap()
                .contains("2 keys not repaired yet")
        );
        assert!(
            why(2, false, Some("f: full"))
                .unwrap()
                .contains("saved to f: full")
        );
        assert!(why(0, true, None).unwrap().contains("comparing all keys"));
        assert_eq!(why(0, false, None), None);
    }

    #[test]
    fn the_identifier_of_a_cause_reaches_every_reason_that_repeats_it() {
        let now = Instant::now();
        let mut board = board(now);
        let write_error = board.replica.write_error.clone();
        let mut ids = |phase| {
            board.set_phase(phase);
            let page = Page::of(&board, now);
            let halted = page.halted.and_then(|halted| halted.id);
            let trouble = page.standby_trouble_id;
            [page.not_in_sync_id, page.waiting_for_id, halted, trouble]
                .map(Option::unwrap_or_default)
        };
        let cause = Message::plain("text").with_id("x");
        assert_eq!(ids(Phase::Streaming), ["", "", "", ""]);
        assert_eq!(ids(Phase::Joining(cause.clone())), ["x", "x", "", ""]);
        assert_eq!(ids(Phase::Joining("text".into())), ["joining", "", "", ""]);
        let halt = Halt::new(Cause::Halted, &cause);
        assert_eq!(ids(Phase::Halted(halt)), ["x", "", "x", ""]);
        write_error.send_replace(Some(cause));
        assert_eq!(ids(Phase::Streaming), ["x", "", "", "x"]);
        assert!(Page::of(&board, now).not_ready.is_some());
    }

    #[test]
    fn a_voter_is_never_in_sync() {
        let now = Instant::now();
        let mut board = board(now);
        board.proof.send_replace(Some(proof_at(12, 7, now)));
        assert_eq!(Page::of(&board, now).not_in_sync, None);
        board.learner.send_modify(|view| view.is_voter = true);
        for phase in [
            Phase::Streaming,
            Phase::Contacting("x".into()),
            Phase::Halted(Halt::new(Cause::Halted, &"x")),
        ] {
            board.set_phase(phase);
            let why = Page::of(&board, now).sync_summary();
            assert!(
                why.contains("as a voter") && why.contains("=PRIMARY member remove ID`"),
                "{why}"
            );
        }
    }

    #[test]
    fn in_sync_follows_the_latest_revision_check() {
        let now = Instant::now();
        let board = board(now);
        let say = |proof| {
            board.proof.send_replace(proof);
            Page::of(&board, now).sync_summary()
        };
        assert_eq!(
            say(None),
            "yes, according to the leader (revisions are not verified); hint: set \
             --primary-endpoints, with a user that may read the members' status"
        );
        assert_eq!(
            say(Some(proof_at(12, 7, now))),
            "yes: at index 12 member abc had the standby's revision 7 (verified 0.0 s ago)"
        );
        let different = proof_at(12, 8, now);
        let reason = different.unverified_reason().unwrap();
        assert!(reason.contains("member abc has revision 8"), "{reason}");
        assert_eq!(say(Some(different)), format!("no: {reason}"));
        assert_eq!(
            say(Some(proof_at(9, 5, now))),
            "no: the members at --primary-endpoints have no entry after index 9, but the standby \
             is at index 12; hint: if the primary was restored from a backup, run `etcd-syncer \
             resync` and restart etcd-syncer"
        );
        assert_eq!(
            say(Some(proof_at(13, 8, now))),
            "no: the standby is at index 12 of 13; its revision is verified once it has caught up"
        );
        assert_eq!(
            say(Some(RevisionVerifier::default())),
            "no: the primary's revision has not been verified yet"
        );
        let mut unanswered = RevisionVerifier::default();
        unanswered.has_queried = true;
        assert_eq!(
            say(Some(unanswered)),
            "no: no member of the primary responds at --primary-endpoints, so its revision cannot \
             be verified; hint: check these URLs, and --primary-user if auth is enabled"
        );
    }

    /// The standby has advanced beyond the last reading of a slow primary.
    #[test]
    fn an_old_reading_is_no_sign_of_a_restore() {
        let now = Instant::now();
        let board = board(now);
        board.proof.send_replace(Some(proof_at(13, 8, now)));
        let follow = &board.replica.follow;
        follow.send_modify(|view| view.durable = RaftIndex(20));
        let id = Page::of(&board, now).not_in_sync_id;
        assert_eq!(id.as_deref(), Some("catching-up"));
    }

    #[test]
    fn a_rejected_login_is_reported_without_suggesting_a_failover() {
        let now = Instant::now();
        let board = board(now);
        let mut unanswered = RevisionVerifier::default();
        unanswered.has_queried = true;
        board.proof.send_replace(Some(unanswered));
        let error = "authentication failed".to_owned();
        board.primary_login_error.send_replace(Some(error));
        let why = Page::of(&board, now).sync_summary();
        assert!(why.starts_with("no: cannot log in to the primary"));
        for at in [now, now + LEADER_LOST_AFTER * 2] {
            let why = Page::of(&board, at).sync_summary();
            assert!(why.starts_with("no: ") && !why.contains("promote"), "{why}");
        }
    }

    #[test]
    fn a_lag_is_known_only_while_entries_are_replicated() {
        let now = Instant::now();
        let mut board = board(now);
        let lag = || Page::of(&board, now).known_lag().map(|lag| lag.entries);
        assert_eq!(lag(), Some(0));
        board.learner.send_modify(|view| view.leader_commit.0 = 15);
        assert_eq!(lag(), Some(3));
        for phase in [
            Phase::Joining("x".into()),
            Phase::Contacting("x".into()),
            Phase::Installing(None),
            Phase::Halted(Halt::new(Cause::Halted, &"x")),
        ] {
            board.set_phase(phase);
            let page = Page::of(&board, now);
            assert!(page.known_lag().is_none(), "{page:?}");
            assert!(page.not_in_sync.is_some() && page.not_ready.is_some());
            assert_eq!(
                page.lag.map(|lag| lag.entries),
                Some(3),
                "a number all the same"
            );
        }
        board.set_phase(Phase::Streaming);
        let late = now + LEADER_LOST_AFTER * 2;
        assert!(Page::of(&board, late).known_lag().is_none());
        let follow = &board.replica.follow;
        follow.send_modify(|view| view.durable = RaftIndex(0));
        let page = Page::of(&board, now);
        assert!(page.known_lag().is_none());
        assert_eq!(
            page.sync_summary(),
            "no: the primary has sent no entries yet"
        );
    }
}
