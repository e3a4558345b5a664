//! Tests of how the learner's task handles a snapshot: it either continues from its own log, or
//! delivers the snapshot for installation.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::etcd::pb::raftpb::{ConfState, Message};
use etcd_syncer_fakes::peer::fake_member::FakeMember;
use etcd_syncer_fakes::peer::harness::{
    Learner, US, append, entry, eventually, heartbeat, outgoing, snapshot_message,
};
use etcd_syncer_fakes::peer::learner_task::LearnerTask;
use etcd_syncer_fakes::peer::raw_client::{Dialled, Upload};
use etcd_syncer_harness::PATIENCE;
use etcd_syncer_net::peer::Refused;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_source::raft::learner::{Delivery, LearnerEnd, LearnerError, conf_state_to_raft};
use prost::Message as _;
use tokio::time::timeout;

use crate::peer::snapshots::{A_WHILE, database};

fn is_unlisted(end: &LearnerEnd) -> bool {
    matches!(end, LearnerEnd::Raft(LearnerError::Other(why)) if why.contains("does not include this learner"))
}

/// The start of a log whose members are voter 7 and the learner.
fn log_start(index: u64, term: u64) -> LogPosition {
    let group = ConfState { voters: vec![7], learners: vec![US.0], ..ConfState::default() };
    LogPosition {
        index: RaftIndex(index),
        term: Term(term),
        members: MemberIds::from(&conf_state_to_raft(&group)),
        ..LogPosition::default()
    }
}

/// A learner at index 300 of term 2, and its leader, with streams connected in both directions.
struct Setup {
    learner: Learner,
    running: LearnerTask,
    leader: FakeMember,
    responses: Dialled,
}

impl Setup {
    async fn begin() -> Self {
        let leader = FakeMember::start(7).await;
        let mut learner = Learner::joined(&[&leader]).await;
        let transport = learner.transport.clone();
        eventually(|| transport.streams()[0].msgapp_dialled).await;
        let responses = learner.dialled_by(&leader, "message").await;
        let inbox = learner.take_inbox();
        let running = LearnerTask::start(US, Some(log_start(300, 2)), (inbox, transport));
        Self { learner, running, leader, responses }
    }

    /// Sends a message from the leader.
    async fn post(&self, message: &Message) {
        let bytes = message.encode_to_vec();
        let reply = self.learner.posted_by(&self.leader, "/raft", &bytes).await;
        assert_eq!(reply.unwrap().status, 204);
    }

    /// Receives the learner's next message.
    async fn recv(&mut self) -> Message {
        let received = timeout(PATIENCE, self.responses.take_message()).await;
        Message::decode(received.expect("the learner sends a message").as_slice()).unwrap()
    }

    fn ack(&self, term: u64, index: u64) -> Message {
        outgoing(self.leader.id, MessageKind::AppResp, term, index)
    }

    async fn send(&self, message: &Message) -> Upload {
        let mut upload = self.learner.upload_by(&self.leader).await;
        let envelope = etcd_syncer_net::peer::codec::encode_message(message);
        assert!(upload.chunk(&envelope).await);
        assert!(upload.chunk(&database(10_000)).await);
        upload.end().await;
        upload
    }
}

#[tokio::test]
async fn already_durable_snapshot_gets_204_immediately() {
    let mut setup = Setup::begin().await;
    setup.post(&append(setup.leader.id, 2, 300)).await;
    assert_eq!(setup.recv().await, setup.ack(2, 300));
    for index in [300, 299, 1] {
        let upload = setup.send(&snapshot_message(setup.leader.id, 2, index)).await;
        assert_eq!(upload.response().await.unwrap().status, 204, "{index}");
        assert_eq!(setup.recv().await, setup.ack(2, 300));
    }
    setup.learner.await_spooled(&[]).await;
    assert!(!setup.running.end.is_finished());
}

#[tokio::test]
async fn covered_snapshot_gets_204_once_its_index_is_durable() {
    let mut setup = Setup::begin().await;
    let mut entries = append(setup.leader.id, 2, 300);
    entries.entries = (301..=310).map(|index| entry(2, index, b"x")).collect();
    entries.commit = 303;
    setup.post(&entries).await;
    assert_eq!(setup.recv().await, setup.ack(2, 300));
    let mut upload = setup.send(&snapshot_message(setup.leader.id, 2, 306)).await;
    // The snapshot shows that entries up to its index are committed.
    assert_eq!(setup.recv().await, setup.ack(2, 300));
    let mut delivered = Vec::new();
    while delivered.len() < 6 {
        let Delivery::Entries(entries) = setup.running.deliver().await else {
            panic!("no entries");
        };
        delivered.extend(entries.iter().map(|committed| committed.entry.index.0));
    }
    assert_eq!(delivered, [301, 302, 303, 304, 305, 306]);
    setup.running.durable.send_replace(RaftIndex(305));
    assert_eq!(setup.recv().await, setup.ack(2, 305));
    assert!(upload.is_held(A_WHILE).await);
    setup.running.durable.send_replace(RaftIndex(306));
    assert_eq!(setup.recv().await, setup.ack(2, 306));
    assert_eq!(upload.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn snapshot_beyond_the_log_is_installed_and_the_learner_resumes() {
    let mut setup = Setup::begin().await;
    let leader = setup.leader.id;
    let mut upload = setup.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = setup.running.snapshot().await;
    assert_eq!(snapshot.at, log_start(400, 2));
    assert_eq!(std::fs::read(snapshot.database.path()).unwrap(), database(10_000));
    // During the installation, messages are dropped without a response and do not accumulate.
    let beat = heartbeat(leader, 4, b"12345678");
    for _ in 0..500 {
        setup.post(&beat).await;
    }
    assert!(upload.is_held(A_WHILE).await);
    // The transport is not muted, because the learner will resume shortly.
    let transport = setup.learner.transport.clone();
    let probe = outgoing(leader, MessageKind::HeartbeatResp, 4, 0);
    assert_ne!(transport.send(leader, &probe), Err(Refused::Muted));
    assert_eq!(setup.recv().await, probe);

    // A durable index from before the installation must not apply to the new log.
    setup.running.durable.send_replace(RaftIndex(999));
    snapshot.installed.notify();
    assert_eq!(setup.recv().await, setup.ack(4, 400));
    assert_eq!(upload.response().await.unwrap().status, 204);
    assert_eq!(setup.running.view.borrow().leader, Some(leader));
    drop(snapshot.database);
    setup.learner.await_spooled(&[]).await;
    // Messages are processed again.
    setup.post(&beat).await;
    let reply = setup.recv().await;
    assert_eq!(reply.r#type, MessageKind::HeartbeatResp.number());
    setup.running.stop.cancel();
    assert!(matches!(setup.running.end().await, LearnerEnd::Stopped));
}

/// The leader retains its log while the request is open, and any response would trigger a new
/// snapshot.
#[tokio::test]
async fn stuck_standby_aborts_the_request_and_stops_responses() {
    let mut setup = Setup::begin().await;
    let leader = setup.leader.id;
    let beat = heartbeat(leader, 4, b"12345678");
    setup.post(&beat).await;
    let reply = setup.recv().await;
    assert_eq!(reply.r#type, MessageKind::HeartbeatResp.number());
    setup
        .running
        .standby_error
        .send_replace(Some(etcd_syncer_base::text::Message::plain("no space").into()));
    setup.post(&beat).await;
    let upload = setup.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = setup.running.snapshot().await;
    assert!(upload.response().await.is_none());
    // The spooled snapshot is still installed, and the next message acknowledges it.
    setup.running.standby_error.send_replace(None);
    snapshot.installed.notify();
    assert_eq!(setup.recv().await, setup.ack(4, 400));
    setup.post(&beat).await;
    let reply = setup.recv().await;
    assert_eq!(reply.r#type, MessageKind::HeartbeatResp.number());
}

/// The leader's connections break during the installation, so it does not learn of the result and
/// sends another snapshot.
#[tokio::test]
async fn installed_snapshot_is_acked_when_the_leader_sends_another() {
    let mut setup = Setup::begin().await;
    let leader = setup.leader.id;
    let upload = setup.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = setup.running.snapshot().await;
    drop(upload);
    setup.leader.hang_up("msgapp");
    setup.leader.await_streams("msgapp", 2).await;
    let transport = setup.learner.transport.clone();
    eventually(|| transport.streams()[0].msgapp_dialled).await;
    snapshot.installed.notify();
    eventually(|| transport.stats().snapshots_installed.value() == 1).await;
    // No acknowledgement yet: the leader may have restarted with a shorter log.
    setup.post(&heartbeat(leader, 4, b"12345678")).await;
    let reply = setup.recv().await;
    assert_eq!(reply.r#type, MessageKind::HeartbeatResp.number());

    let mut upload = setup.learner.upload_by(&setup.leader).await;
    let envelope = etcd_syncer_net::peer::codec::encode_message(&snapshot_message(leader, 4, 420));
    assert!(upload.chunk(&envelope).await);
    assert_eq!(setup.recv().await, setup.ack(4, 400));
    assert!(upload.response().await.is_none());
    assert_eq!(transport.stats().snapshots_begun.value(), 1);
    // If the leader's log does not reach back to the first snapshot, its next one is accepted.
    let _upload = setup.send(&snapshot_message(leader, 4, 420)).await;
    assert_eq!(setup.running.snapshot().await.at.index, RaftIndex(420));
}

#[tokio::test]
async fn newer_snapshot_during_an_installation_is_installed_next() {
    let mut setup = Setup::begin().await;
    let first = setup.send(&snapshot_message(setup.leader.id, 4, 400)).await;
    let snapshot = setup.running.snapshot().await;
    let second = setup.send(&snapshot_message(setup.leader.id, 5, 500)).await;
    assert!(first.response().await.is_none());
    let stats = setup.learner.transport.stats();
    eventually(|| stats.snapshots_received.value() == 2).await;
    snapshot.installed.notify();
    let newer = setup.running.snapshot().await;
    assert_eq!(newer.at.index, RaftIndex(500));
    newer.installed.notify();
    assert_eq!(second.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn duplicate_snapshot_gets_204_once_the_first_is_installed() {
    let mut setup = Setup::begin().await;
    let _first = setup.send(&snapshot_message(setup.leader.id, 4, 400)).await;
    let snapshot = setup.running.snapshot().await;
    let second = setup.send(&snapshot_message(setup.leader.id, 5, 400)).await;
    let stats = setup.learner.transport.stats();
    eventually(|| stats.snapshots_received.value() == 2).await;
    snapshot.installed.notify();
    assert_eq!(second.response().await.unwrap().status, 204);
}

#[tokio::test]
async fn snapshot_without_the_learner_halts_and_mutes() {
    let mut setup = Setup::begin().await;
    let mut message = snapshot_message(setup.leader.id, 4, 400);
    let metadata = message.snapshot.as_mut().unwrap().metadata.as_mut().unwrap();
    metadata.conf_state.as_mut().unwrap().learners = vec![8];
    let upload = setup.send(&message).await;
    let end = setup.running.end().await;
    assert!(is_unlisted(&end), "{end:?}");
    let reply = outgoing(setup.leader.id, MessageKind::HeartbeatResp, 4, 0);
    let sent = setup.learner.transport.send(setup.leader.id, &reply);
    assert_eq!(sent, Err(Refused::Muted));
    assert!(upload.response().await.is_none());
    setup.learner.await_spooled(&[]).await;
}

#[tokio::test]
async fn waiting_learner_rejects_a_snapshot_that_does_not_list_it() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let peer = (learner.take_inbox(), learner.transport.clone());
    let mut running = LearnerTask::start(US, None, peer);
    let mut message = snapshot_message(leader.id, 4, 400);
    let metadata = message.snapshot.as_mut().unwrap().metadata.as_mut().unwrap();
    metadata.conf_state.as_mut().unwrap().learners.clear();
    let mut upload = learner.upload_by(&leader).await;
    let envelope = etcd_syncer_net::peer::codec::encode_message(&message);
    assert!(upload.chunk(&[&envelope, &b"database"[..]].concat()).await);
    upload.end().await;
    let end = running.end().await;
    assert!(is_unlisted(&end), "{end:?}");
    assert!(upload.response().await.is_none());
}

/// A leader that still has its first entry never sends a snapshot.
#[tokio::test]
async fn waiting_learner_accepts_the_log_from_its_first_entry() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let transport = learner.transport.clone();
    eventually(|| transport.streams()[0].msgapp_dialled).await;
    let responses = learner.dialled_by(&leader, "message").await;
    let peer = (learner.take_inbox(), transport);
    let running = LearnerTask::start(US, None, peer);
    let mut setup = Setup { learner, running, leader, responses };
    let leader = setup.leader.id;
    setup.post(&heartbeat(leader, 2, b"12345678")).await;
    assert_eq!(setup.recv().await.context, b"12345678"[..]);
    let mut all = append(leader, 2, 0);
    (all.log_term, all.commit) = (0, 2);
    all.entries = vec![entry(2, 1, b"a"), entry(2, 2, b"b")];
    setup.post(&all).await;
    let Delivery::LogFromStart(installed) = setup.running.deliver().await else {
        panic!("an unexpected event");
    };
    installed.notify();
    // A leader resends an unacknowledged append.
    eventually(|| setup.running.view.borrow().following_since.is_some()).await;
    setup.post(&all).await;
    let Delivery::Entries(entries) = setup.running.deliver().await else {
        panic!("an unexpected event");
    };
    assert_eq!(entries.len(), 2);
}

#[tokio::test]
async fn lost_snapshot_ack_does_not_cause_another_snapshot() {
    let mut setup = Setup::begin().await;
    let leader = setup.leader.id;
    let upload = setup.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = setup.running.snapshot().await;
    // The msgapp stream is down when the learner resumes, so its first acknowledgement is withheld.
    let transport = setup.learner.transport.clone();
    setup.leader.set_reply("/raft/stream/", etcd_syncer_fakes::peer::fake_member::Reply::Hang);
    setup.leader.hang_up("msgapp");
    eventually(|| !transport.streams()[0].msgapp_dialled).await;
    snapshot.installed.notify();
    assert_eq!(upload.response().await.unwrap().status, 204);
    // The learner withholds responses for 3 s; a longer sleep changes nothing. A real leader then
    // probes at the snapshot's index after the next heartbeat response.
    tokio::time::sleep(Duration::from_millis(3200)).await;
    let mut probe = append(leader, 4, 400);
    probe.log_term = 2;
    let probe = probe.encode_to_vec();
    setup.learner.posted_by(&setup.leader, "/raft", &probe).await;
    let ack = setup.recv().await;
    assert_eq!(ack, outgoing(leader, MessageKind::AppResp, 4, 400));
}
