//! Tests of how the transport receives, holds, completes and replaces snapshot requests.

use std::time::{Duration, Instant};

use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_fakes::peer::fake_member::{FakeMember, Reply};
use etcd_syncer_fakes::peer::harness::{
    Learner, NEVER, append, config, eventually, heartbeat, outgoing, skip, snapshot_message,
};
use etcd_syncer_fakes::peer::raw_client::Upload;
use etcd_syncer_harness::PATIENCE;
use etcd_syncer_net::peer::codec::encode_message;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_net::peer::snapshot::{Cancelled, TransferPhase};
use etcd_syncer_net::peer::{Inbound, ReceivedSnapshot, TransportConfig};
use prost::Message as _;

/// How long a test waits to check that nothing happens. A slow machine cannot fail the check.
pub(crate) const A_WHILE: Duration = Duration::from_millis(300);

/// A configuration in which a held request stays open, so that any abort is an immediate one.
pub(crate) fn patient() -> TransportConfig {
    TransportConfig { hold_after_mute: NEVER, ..config() }
}

/// A fake database of this length, without repeating sections.
pub(crate) fn database(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect()
}

/// The body of a snapshot request: the envelope and a database.
pub(crate) fn body(member: &FakeMember, term: u64, index: u64, database: &[u8]) -> Vec<u8> {
    let envelope = encode_message(&snapshot_message(member.id, term, index));
    [&envelope, database].concat()
}

/// Sends a complete snapshot.
async fn send(learner: &Learner, member: &FakeMember, term: u64, index: u64) -> Upload {
    let mut upload = learner.upload_by(member).await;
    assert!(upload.chunk(&body(member, term, index, &database(100_000))).await);
    upload.end().await;
    upload
}

/// Starts a snapshot request, and leaves its body unfinished.
pub(crate) async fn begin(learner: &Learner, member: &FakeMember, term: u64, index: u64) -> Upload {
    let started = learner.transport.stats().snapshots_begun.value();
    let mut upload = learner.upload_by(member).await;
    assert!(upload.chunk(&body(member, term, index, &database(100_000))).await);
    let stats = learner.transport.stats();
    eventually(|| stats.snapshots_begun.value() > started).await;
    upload
}

/// Waits until the request is cancelled.
async fn cancelled(received: &ReceivedSnapshot) -> Cancelled {
    eventually(|| received.cancelled().is_some()).await;
    received.cancelled().unwrap()
}

#[tokio::test]
async fn snapshot_is_spooled_and_gets_204_after_installation() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let content = database(5_000_001);
    let bytes = body(&leader, 4, 285, &content);
    let mut upload = learner.upload_by(&leader).await;
    // Chunk boundaries that ignore the structure of the body.
    for piece in [&bytes[..3], &bytes[3..100], &bytes[100..3_000_000]] {
        assert!(upload.chunk(piece).await);
    }
    learner.await_spooled(&["4-285-7-0.part"]).await;
    assert!(upload.chunk(&bytes[3_000_000..]).await);
    upload.end().await;

    let received = learner.recv_snapshot().await;
    assert_eq!(learner.spooled(), ["4-285-7-0.db"]);
    assert_eq!(received.database.path(), learner.spool.join("4-285-7-0.db"));
    assert_eq!(std::fs::read(received.database.path()).unwrap(), content);
    assert_eq!(received.database.bytes(), 5_000_001);
    assert_eq!(
        (
            received.offer().from,
            received.offer().term,
            received.offer().index,
            received.offer().snapshot_term
        ),
        (leader.id, Term(4), RaftIndex(285), Term(2))
    );
    let mut message = snapshot_message(leader.id, 4, 285);
    message.snapshot.as_mut().unwrap().data.clear();
    assert_eq!(*received.message, message);

    assert!(upload.is_held(Duration::from_secs(2)).await);
    assert_eq!(received.cancelled(), None);
    received.installed();
    let reply = upload.response().await.unwrap();
    assert_eq!((reply.status, reply.body.as_str()), (204, ""));
    learner.await_spooled(&[]).await;
    let stats = learner.transport.stats();
    assert_eq!(stats.snapshots_installed.value(), 1);
    assert_eq!(stats.snapshots_failed.value() + stats.snapshots_cancelled.value(), 0);
    assert!(!learner.is_paused(&leader));
}

#[tokio::test]
async fn acks_are_allowed_up_to_the_snapshot_index() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let upload = send(&learner, &leader, 4, 285).await;
    let received = learner.recv_snapshot().await;
    learner.transport.set_durable(RaftIndex(1000));
    let ack = |term, index| {
        let ack = outgoing(leader.id, MessageKind::AppResp, term, index);
        learner.transport.send(leader.id, &ack)
    };
    assert_eq!(ack(4, 285), Ok(()));
    assert!(ack(4, 286).is_err());
    assert!(ack(5, 285).is_err());
    received.installed();
    assert_eq!(upload.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn h13_failed_snapshot_is_aborted_after_a_silent_period() {
    let leader = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    let mut learner = Learner::joined(&[&leader, &other]).await;
    let upload = send(&learner, &leader, 4, 285).await;
    let received = learner.recv_snapshot().await;
    assert!(!learner.is_paused(&leader));
    let dropped = Instant::now();
    drop(received);
    // Responses to that leader are now withheld.
    assert!(learner.is_paused(&leader) && !learner.is_paused(&other));
    learner.await_spooled(&[]).await;
    assert!(upload.response().await.is_none());
    let held = dropped.elapsed();
    assert!(held >= config().hold_after_mute, "{held:?}");
    assert!(learner.is_paused(&leader));
}

/// Fails several snapshots in a row, each resent immediately as a leader would, and measures how
/// long each takes to be accepted.
#[tokio::test]
async fn h13_backoff_grows_with_failures_and_resets_on_success() {
    let leader = FakeMember::start(7).await;
    let settings = TransportConfig {
        hold_after_mute: Duration::from_millis(100),
        snapshot_retry_min: Duration::from_millis(400),
        snapshot_retry_max: Duration::from_millis(1600),
        ..config()
    };
    let mut learner = Learner::joined_with(settings, &[&leader]).await;
    let mut failed = Instant::now();
    for backoff in [0, 400, 800, 1600].map(Duration::from_millis) {
        // During the backoff a request is held unread, and aborted after `hold_after_mute`.
        let received = loop {
            let mut upload = learner.upload_by(&leader).await;
            upload.chunk(&body(&leader, 4, 285, &database(1000))).await;
            upload.end().await;
            tokio::select! {
                biased;
                received = learner.inbox.recv() => break received,
                reply = upload.response() => assert!(reply.is_none(), "{reply:?}"),
            }
            assert!(failed.elapsed() < PATIENCE, "the backoff does not end");
            // Paces the attempts.
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        assert!(failed.elapsed() >= backoff, "{:?}", failed.elapsed());
        failed = Instant::now();
        drop(received);
    }
    let stats = learner.transport.stats();
    assert_eq!(stats.snapshots_failed.value(), 4);
    eventually(|| !learner.is_paused(&leader)).await;
    let upload = send(&learner, &leader, 4, 285).await;
    learner.recv_snapshot().await.installed();
    assert_eq!(upload.response().await.unwrap().status, 204);
    assert!(!learner.is_paused(&leader));
}

#[tokio::test]
async fn h13_snapshot_is_aborted_unread_while_muted() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined_with(patient(), &[&leader]).await;
    learner.transport.set_muted(true);
    let mut upload = send(&learner, &leader, 4, 285).await;
    assert!(upload.is_held(A_WHILE).await);
    skip(patient().hold_after_mute).await;
    assert!(upload.response().await.is_none());
    // Muted for long enough already: the request is aborted immediately.
    let upload = send(&learner, &leader, 4, 285).await;
    assert!(upload.response().await.is_none());
    let stats = learner.transport.stats();
    assert_eq!(stats.snapshots_begun.value(), 0);
    // Unmuted while the request is held: the snapshot is accepted.
    learner.transport.set_muted(false);
    learner.transport.set_muted(true);
    let mut upload = send(&learner, &leader, 4, 285).await;
    assert!(upload.is_held(A_WHILE).await);
    learner.transport.set_muted(false);
    learner.recv_snapshot().await.installed();
    assert_eq!(upload.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn newer_term_aborts_a_transfer_without_backoff() {
    let old = FakeMember::start(7).await;
    let new = FakeMember::start(8).await;
    let mut learner = Learner::joined_with(patient(), &[&old, &new]).await;
    let upload = begin(&learner, &old, 4, 285).await;
    learner.await_spooled(&["4-285-7-0.part"]).await;
    let beat = heartbeat(new.id, 5, b"");
    new.write("message", &encode_message(&beat)).await;
    assert!(upload.response().await.is_none());
    learner.await_spooled(&[]).await;
    assert_eq!(learner.recv_message().await, beat);
    assert!(!learner.is_paused(&old));
    assert!(learner.inbox.try_recv().is_err());
    let progress = learner.transport.snapshot_progress().unwrap();
    assert_eq!(progress.phase, TransferPhase::Cancelled(Cancelled::NewerTerm(Term(5))));
    // Further snapshots from the old leader are refused too.
    let upload = send(&learner, &old, 4, 300).await;
    assert!(upload.response().await.is_none());
    assert!(!learner.is_paused(&old));
    assert_eq!(learner.transport.stats().snapshots_begun.value(), 1);
}

#[tokio::test]
async fn newer_term_cancels_a_held_request() {
    let old = FakeMember::start(7).await;
    let new = FakeMember::start(8).await;
    let mut learner = Learner::joined_with(patient(), &[&old, &new]).await;
    let upload = send(&learner, &old, 4, 285).await;
    let received = learner.recv_snapshot().await;
    let newer = append(new.id, 5, 290).encode_to_vec();
    assert_eq!(learner.posted_by(&new, "/raft", &newer).await.unwrap().status, 204);
    assert!(upload.response().await.is_none());
    assert_eq!(cancelled(&received).await, Cancelled::NewerTerm(Term(5)));
    // The database is still a valid state of the primary, and may be installed.
    assert!(received.database.path().exists());
    received.installed();
    learner.await_spooled(&[]).await;
    assert!(!learner.is_paused(&old));
}

#[tokio::test]
async fn new_leaders_snapshot_replaces_the_previous_one() {
    let old = FakeMember::start(7).await;
    let new = FakeMember::start(8).await;
    let mut learner = Learner::joined_with(patient(), &[&old, &new]).await;
    // First a held snapshot is replaced, then one that is still being received.
    let first = send(&learner, &old, 4, 285).await;
    let held = learner.recv_snapshot().await;
    let second = begin(&learner, &new, 5, 290).await;
    assert!(first.response().await.is_none());
    assert!(matches!(cancelled(&held).await, Cancelled::NewerTerm(Term(5)) | Cancelled::Replaced));
    let mut third = begin(&learner, &old, 6, 295).await;
    assert!(second.response().await.is_none());
    learner.await_spooled(&["4-285-7-0.db", "6-295-7-2.part"]).await;
    third.end().await;
    let latest = learner.recv_snapshot().await;
    assert_eq!((latest.offer().from, latest.offer().index), (old.id, RaftIndex(295)));
    drop(held);
    learner.await_spooled(&["6-295-7-2.db"]).await;
    assert!(!learner.is_paused(&old) && !learner.is_paused(&new));
    latest.installed();
    assert_eq!(third.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn second_snapshot_from_a_leader_replaces_the_first() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    // The same index each time, as when a connection is lost without the learner noticing.
    let first = begin(&learner, &leader, 4, 285).await;
    let second = send(&learner, &leader, 4, 285).await;
    assert!(first.response().await.is_none());
    let held = learner.recv_snapshot().await;
    assert_eq!(held.database.path(), learner.spool.join("4-285-7-1.db"));
    let third = send(&learner, &leader, 4, 285).await;
    assert!(second.response().await.is_none());
    assert_eq!(cancelled(&held).await, Cancelled::Replaced);
    let latest = learner.recv_snapshot().await;
    assert_ne!(held, latest);
    learner.await_spooled(&["4-285-7-1.db", "4-285-7-2.db"]).await;
    drop(held);
    assert!(!learner.is_paused(&leader), "the snapshot was replaced");
    latest.installed();
    assert_eq!(third.response().await.unwrap().status, 204);
    learner.await_spooled(&[]).await;
}

#[tokio::test]
async fn snapshot_from_a_second_leader_in_one_term_is_refused() {
    let leader = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    let mut learner = Learner::joined(&[&leader, &other]).await;
    let mut upload = begin(&learner, &leader, 4, 285).await;
    let started = Instant::now();
    let second = send(&learner, &other, 4, 285).await;
    assert!(second.response().await.is_none());
    assert!(started.elapsed() >= config().hold_after_mute);
    assert!(learner.is_paused(&other) && !learner.is_paused(&leader));
    upload.end().await;
    learner.recv_snapshot().await.installed();
    assert_eq!(upload.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn leader_disconnect_cancels_a_held_request() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let upload = send(&learner, &leader, 4, 285).await;
    let received = learner.recv_snapshot().await;
    drop(upload);
    assert_eq!(cancelled(&received).await, Cancelled::Disconnected);
    assert!(received.database.path().exists());
    assert!(!learner.is_paused(&leader), "the snapshot may still be installed");
    drop(received);
    assert!(learner.is_paused(&leader));
    learner.await_spooled(&[]).await;
}

#[tokio::test]
async fn removing_the_sender_cancels_its_request() {
    let leader = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    let mut learner = Learner::joined(&[&leader, &other]).await;
    let upload = send(&learner, &leader, 4, 285).await;
    let received = learner.recv_snapshot().await;
    let unlisted = learner.roster(&[&other]);
    leader.set_reply("/members", Reply::Hang);
    other.list(&[&other], &learner.url());
    learner.transport.set_members(unlisted);
    assert!(upload.response().await.is_none());
    assert_eq!(cancelled(&received).await, Cancelled::Gone);
}

/// A leader that removes the learner aborts its request immediately. The next stream dial reveals
/// the reason.
#[tokio::test]
async fn learner_removal_is_reported_after_an_interrupted_transfer() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    leader.await_streams("message", 1).await;
    let upload = begin(&learner, &leader, 4, 285).await;
    let gone = "X-Etcd-Cluster-Id: 1db583717a902f9c\r\n";
    let removed = Reply::Text(410, gone.into(), "removed member\n".into());
    leader.set_reply("/raft/stream/", removed);
    drop(upload);
    leader.hang_up("message");
    assert_eq!(learner.recv().await, Inbound::Removed { by: leader.id });
    learner.await_spooled(&[]).await;
}

#[tokio::test]
async fn open_snapshot_requests_do_not_block_shutdown() {
    let leader = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    for is_whole in [true, false] {
        let mut learner = Learner::joined(&[&leader, &other]).await;
        let (upload, received) = if is_whole {
            let upload = send(&learner, &leader, 4, 285).await;
            (upload, Some(learner.recv_snapshot().await))
        } else {
            (begin(&learner, &leader, 4, 285).await, None)
        };
        learner.stop().await;
        assert!(upload.response().await.is_none());
        if let Some(received) = received {
            assert_eq!(cancelled(&received).await, Cancelled::Gone);
        }
    }
}

#[tokio::test]
async fn transfer_progress_is_reported() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let transport = learner.transport.clone();
    assert_eq!(transport.snapshot_progress(), None);
    let shown = || transport.snapshot_progress().unwrap();
    let mut upload = begin(&learner, &leader, 4, 285).await;
    eventually(|| shown().bytes == 100_000).await;
    let first = shown();
    let offer = first.offer;
    assert_eq!(
        (offer.from, offer.term, offer.index, first.phase),
        (leader.id, Term(4), RaftIndex(285), TransferPhase::Receiving)
    );
    assert!(first.bytes_per_second > 0);
    assert!(upload.chunk(&database(50_000)).await);
    upload.end().await;
    let received = learner.recv_snapshot().await;
    assert_eq!(shown().bytes, 150_000);
    assert!(matches!(shown().phase, TransferPhase::Held));
    received.installed();
    assert_eq!(shown().phase, TransferPhase::Installed);
    assert_eq!(upload.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn leftover_spool_files_are_removed_at_start() {
    let directory = tempfile::tempdir().unwrap();
    let spool = directory.path().join("spool");
    std::fs::create_dir(&spool).unwrap();
    for name in ["3-100-7-0.part", "3-90-7-0.db", "notes.txt"] {
        std::fs::write(spool.join(name), "x").unwrap();
    }
    let settings = TransportConfig { spool: Some(spool), ..config() };
    let learner = Learner::start(settings).await;
    learner.await_spooled(&["notes.txt"]).await;
}
