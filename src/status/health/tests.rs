//! Tests of the health rule, through the status page.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_net::client::{Failure, StatusReading, StatusSample};
use etcd_syncer_replica::install::{InstallCounts, InstallProgress, Stage};
use etcd_syncer_replica::{RevisionHistory, RevisionVerifier, StrayStatus};
use tokio::time::Instant;

use super::in_sync_limits::CONTACT_LOST_AFTER;
use super::in_sync_rule::lag_message;
use super::*;
use crate::facts::board::Board;
use crate::{ArchiveSetup, Page, Phase, SourceView};

/// A board that is streaming at index 12, revision 7.
fn board(now: Instant) -> Board {
    let mut board = Board::new("test", String::new(), Vec::new());
    board.facts.set_phase(Phase::Streaming);
    board.facts.learner.send_modify(|view| {
        view.last_heard = Some(now);
        view.leader_commit = RaftIndex(12);
    });
    let follow = &board.facts.replica.follow;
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
    let reading = StatusReading { member: MemberId(0xabc), first: figures, second: figures };
    let history = RevisionHistory::beginning(RaftIndex(12), Revision(7));
    let mut proof = RevisionVerifier::default();
    proof.note(now, &history, RaftIndex(12), &[reading]);
    proof
}

/// The commit index in a heartbeat is capped at the index that the learner has acknowledged.
#[test]
fn not_in_sync_until_the_leader_had_time_to_send_its_commit_index() {
    let now = Instant::now();
    let board = board(now);
    board.facts.learner.send_modify(|view| view.following_since = Some(now));
    let why = Page::of(&board, now).not_in_sync;
    assert!(why.is_some_and(|why| why.contains("has not reported its commit index")));
    let later = Page::of(&board, now + COMMIT_INDEX_KNOWN_AFTER);
    assert_eq!(later.not_in_sync, None);
}

#[test]
fn without_a_revision_check_a_small_lag_is_in_sync() {
    let start = Instant::now();
    let at = |millis| start + Duration::from_millis(millis);
    let board = board(start);
    // The learner has followed since `start`, and has been missing entries since `behind`.
    let is_in_sync = |now, behind: u64| {
        board.facts.learner.send_modify(|view| {
            view.last_heard = Some(at(now));
            view.following_since = Some(start);
            view.leader_commit = RaftIndex(1_000_012);
            view.behind_since = Some(at(behind));
        });
        let why = Page::of(&board, at(now)).not_in_sync;
        assert!(why.as_ref().is_none_or(|why| why.contains(" 1000000 entries ")));
        why.is_none()
    };
    assert!(!is_in_sync(1_500, 100), "missing since the start");
    assert!(is_in_sync(1_500, 1_400));
    assert!(is_in_sync(60_000, 58_100));
    assert!(!is_in_sync(60_000, 57_900));
}

#[test]
fn a_recent_revision_check_does_not_hide_a_lag_of_seconds() {
    let start = Instant::now();
    let board = board(start);
    board.facts.proof.send_replace(Some(proof_at(12, 7, start)));
    board.facts.learner.send_modify(|view| {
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
    board.facts.learner.send_modify(|view| view.leader_commit.0 = 14);
    board.facts.replica.install.send_replace(Some(InstallProgress {
        index: RaftIndex(14),
        bytes: 0,
        stage: Stage::Reading,
        began: now,
        read: None,
        finished: None,
        keys: 0,
        revisions_left: 0,
        revisions_time: None,
        tally: InstallCounts::default(),
    }));
    let why = Page::of(&board, now).not_in_sync;
    assert!(why.is_some_and(|why| why.contains("needs a snapshot")));
    board.facts.replica.covered.send_replace(RaftIndex(14));
    assert_eq!(Page::of(&board, now).not_in_sync, None);
}

#[test]
fn stray_writes_are_out_of_sync_until_they_are_repaired() {
    let now = Instant::now();
    let board = board(now);
    board.facts.proof.send_replace(Some(proof_at(12, 7, now)));
    let why = |unrepaired_keys, is_comparing, save_error: Option<&str>| {
        board.facts.replica.strays.send_replace(StrayStatus {
            total: 3,
            unrepaired_keys,
            is_comparing,
            save_error: save_error.map(str::to_owned),
            unreviewed_file: None,
        });
        Page::of(&board, now).not_in_sync
    };
    assert!(why(2, false, None).unwrap().contains("2 keys not repaired yet"));
    assert!(why(2, false, Some("f: full")).unwrap().contains("saved to f: full"));
    assert!(why(0, true, None).unwrap().contains("comparing all keys"));
    assert_eq!(why(0, false, None), None);
}

#[test]
fn the_identifier_of_a_cause_reaches_every_reason_that_repeats_it() {
    let now = Instant::now();
    let mut board = board(now);
    let write_error = board.facts.replica.write_error.clone();
    let mut ids = |phase| {
        board.facts.set_phase(phase);
        let page = Page::of(&board, now);
        let halted = page.halted.and_then(|halted| halted.id);
        let write_id = page.standby_trouble_id;
        [page.not_in_sync_id, page.waiting_for_id, halted, write_id].map(Option::unwrap_or_default)
    };
    let cause = Message::plain("text").with_id("x");
    assert_eq!(ids(Phase::Streaming), ["", "", "", ""]);
    assert_eq!(ids(Phase::Joining(cause.clone())), ["x", "x", "", ""]);
    assert_eq!(ids(Phase::Joining("text".into())), ["joining", "", "", ""]);
    let halt = Halt::new(Cause::Halted, &cause);
    assert_eq!(ids(Phase::Halted(halt)), ["x", "", "x", ""]);
    write_error.send_replace(Some(cause.into()));
    assert_eq!(ids(Phase::Streaming), ["x", "", "", "x"]);
    assert!(Page::of(&board, now).not_ready.is_some());
}

#[test]
fn a_voter_is_never_in_sync() {
    let now = Instant::now();
    let mut board = board(now);
    board.facts.proof.send_replace(Some(proof_at(12, 7, now)));
    assert_eq!(Page::of(&board, now).not_in_sync, None);
    board.facts.learner.send_modify(|view| view.is_voter = true);
    for phase in [
        Phase::Streaming,
        Phase::Contacting("x".into()),
        Phase::Halted(Halt::new(Cause::Halted, &"x")),
    ] {
        board.facts.set_phase(phase);
        let why = Page::of(&board, now).sync_summary();
        assert!(why.contains("as a voter") && why.contains("=PRIMARY member remove ID`"), "{why}");
    }
}

#[test]
fn in_sync_follows_the_latest_revision_check() {
    let now = Instant::now();
    let board = board(now);
    let summary = |proof| {
        board.facts.proof.send_replace(proof);
        Page::of(&board, now).sync_summary()
    };
    assert_eq!(
        summary(None),
        "yes, according to the leader (revisions are not verified); hint: set --primary-endpoints, \
         with a user that may read the members' status"
    );
    assert_eq!(
        summary(Some(proof_at(12, 7, now))),
        "yes: at index 12 member abc had the standby's revision 7 (verified 0.0 s ago)"
    );
    let different = proof_at(12, 8, now);
    let reason = different.unverified_reason().unwrap();
    assert!(reason.contains("member abc has revision 8"), "{reason}");
    assert_eq!(summary(Some(different)), format!("no: {reason}"));
    assert_eq!(
        summary(Some(proof_at(9, 5, now))),
        "no: the members at --primary-endpoints have no entry after index 9, but the standby is at \
         index 12; hint: if the primary was restored from a backup, run `etcd-syncer resync` and \
         restart etcd-syncer"
    );
    assert_eq!(
        summary(Some(proof_at(13, 8, now))),
        "no: the standby is at index 12 of 13; its revision is verified once it has caught up"
    );
    assert_eq!(
        summary(Some(RevisionVerifier::default())),
        "no: the primary's revision has not been verified yet"
    );
    let mut unanswered = RevisionVerifier::default();
    unanswered.has_queried = true;
    assert_eq!(
        summary(Some(unanswered)),
        "no: no member of the primary responds at --primary-endpoints, so its revision cannot be \
         verified; hint: check these URLs, and --primary-user if auth is enabled"
    );
}

/// The standby has advanced beyond the last reading of a slow primary.
#[test]
fn an_old_reading_is_no_sign_of_a_restore() {
    let now = Instant::now();
    let board = board(now);
    board.facts.proof.send_replace(Some(proof_at(13, 8, now)));
    let follow = &board.facts.replica.follow;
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
    board.facts.proof.send_replace(Some(unanswered));
    let error = Message::plain("authentication failed");
    board.facts.primary_login_error.send_replace(Some(error));
    let why = Page::of(&board, now).sync_summary();
    assert!(why.starts_with("no: cannot log in to the primary"));
    for at in [now, now + CONTACT_LOST_AFTER * 2] {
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
    board.facts.learner.send_modify(|view| view.leader_commit.0 = 15);
    assert_eq!(lag(), Some(3));
    for phase in [
        Phase::Joining("x".into()),
        Phase::Contacting("x".into()),
        Phase::Installing(None),
        Phase::Halted(Halt::new(Cause::Halted, &"x")),
    ] {
        board.facts.set_phase(phase);
        let page = Page::of(&board, now);
        assert!(page.known_lag().is_none(), "{page:?}");
        assert!(page.not_in_sync.is_some() && page.not_ready.is_some());
        assert_eq!(page.lag.entries, 3, "a number all the same");
    }
    board.facts.set_phase(Phase::Streaming);
    let late = now + CONTACT_LOST_AFTER * 2;
    assert!(Page::of(&board, late).known_lag().is_none());
    let follow = &board.facts.replica.follow;
    follow.send_modify(|view| view.durable = RaftIndex(0));
    let page = Page::of(&board, now);
    assert!(page.known_lag().is_none());
    assert_eq!(page.sync_summary(), "no: the primary has sent no entries yet");
}

#[test]
fn in_sync_requires_recent_contact_and_a_small_lag() {
    let start = Instant::now();
    let now = start + Duration::from_secs(6);
    let mut board = Board::new("test", String::new(), Vec::new());
    board.facts.source_name = "watch";
    board.facts.set_phase(Phase::Streaming);
    let summary = |change: &dyn Fn(&mut SourceView)| {
        let mut view =
            SourceView { last_heard: Some(now), evidence: "seen".into(), ..SourceView::default() };
        change(&mut view);
        board.facts.source.send_replace(view);
        let page = Page::of(&board, now);
        (page.sync_summary(), page.not_ready.is_none())
    };
    assert_eq!(summary(&|_| ()), ("yes: seen".into(), true));
    assert_eq!(summary(&|view| view.error = Some("x".into())), ("no: x".into(), false));
    assert_eq!(summary(&|view| view.not_in_sync = Some("y".into())), ("no: y".into(), true));
    assert_eq!(
        summary(&|view| view.last_heard = Some(start)),
        (
            "no: no contact with the primary for 6 s; hint: if the primary is lost, fail over with \
             `etcd-syncer promote`"
                .into(),
            false
        )
    );
    let (late, _) = summary(&|view| {
        view.missing = 2;
        view.behind_since = Some(start);
    });
    assert!(late.starts_with("no: the standby is 2 updates behind"), "{late}");
}

#[test]
fn the_daemon_and_the_page_get_the_same_result() {
    let now = Instant::now();
    let mut board = board(now);
    for source_name in ["raft", "watch", "zookeeper"] {
        board.facts.source_name = source_name;
        for (phase, is_in_sync, is_ready) in [
            (Phase::Streaming, true, true),
            (Phase::Installing(None), false, false),
            (Phase::Waiting("x".into()), false, true),
            (Phase::Promoted, false, true),
        ] {
            board.facts.set_phase(phase);
            let health = Health::of(&board.facts, now);
            let page = Page::of(&board, now);
            assert_eq!(health.is_in_sync(), is_in_sync, "{page:?}");
            assert_eq!(health.is_ready(), is_ready, "{page:?}");
            assert_eq!(page.not_in_sync.is_none(), is_in_sync, "{page:?}");
            assert_eq!(page.not_ready.is_none(), is_ready, "{page:?}");
        }
    }
}

#[test]
fn an_archive_without_a_restorable_state_is_starting() {
    let now = Instant::now();
    let mut board = board(now);
    board.facts.archive_setup = Some(ArchiveSetup { url: String::new(), has_standby: false });
    for source_name in ["raft", "watch"] {
        board.facts.source_name = source_name;
        let page = Page::of(&board, now);
        assert_eq!(page.verdict.state, State::Starting);
        assert_eq!(page.not_in_sync_id.as_deref(), Some("archive-starting"));
    }
}

#[test]
fn a_full_standby_is_distinguished_from_an_unavailable_one() {
    let now = Instant::now();
    let board = board(now);
    for (failure, state) in [
        (&Failure::NoSpace("x".into()), State::StandbyFull),
        (&Failure::Unknown("x".into()), State::StandbyUnavailable),
    ] {
        board.facts.replica.write_error.send_replace(Some(failure.into()));
        assert_eq!(Page::of(&board, now).verdict.state, state);
    }
}
