//! What the learner makes of a snapshot: it goes on by itself, or has it installed.

use std::time::Duration;

use etcd_syncer::etcd::ids::{RaftIndex, Term};
use etcd_syncer::etcd::pb::raftpb::{ConfState, Message};
use etcd_syncer::learner::{Cut, Delivery, LearnerEnd, conf_state_to_raft};
use etcd_syncer::peer::Refused;
use etcd_syncer::peer::kind::MessageKind;
use prost::Message as _;
use tokio::time::timeout;

use crate::fast::peer::client::{Dialled, SOON, Upload};
use crate::fast::peer::harness::{
    Learner, US, append, config, entry, eventually, heartbeat, outgoing, snapshot_message,
};
use crate::fast::peer::member::FakeMember;
use crate::fast::peer::running::{Delivered, Running};
use crate::fast::peer::snapshots::{A_WHILE, database};

impl Running {
    /// Its end, which comes soon.
    async fn end(&mut self) -> LearnerEnd {
        let end = timeout(SOON, &mut self.end).await;
        end.expect("it ends").unwrap()
    }

    async fn deliver(&mut self) -> Delivery {
        let delivery = timeout(SOON, self.deliveries.recv()).await;
        delivery.expect("something comes").expect("it runs")
    }

    async fn snapshot(&mut self) -> Delivered {
        match self.deliver().await {
            Delivery::Snapshot {
                database,
                at,
                installed,
            } => Delivered {
                database,
                at,
                installed,
            },
            other => panic!("{other:?}"),
        }
    }
}

/// Where a log was cut whose primary has voter 7, and us.
fn cut(index: u64, term: u64) -> Cut {
    let group = ConfState {
        voters: vec![7],
        learners: vec![US.0],
        ..ConfState::default()
    };
    Cut {
        index: RaftIndex(index),
        term: Term(term),
        members: conf_state_to_raft(&group),
        ..Cut::default()
    }
}

/// A learner cut at index 300 of term 2, and its leader, who has dialled both streams.
struct Stage {
    learner: Learner,
    running: Running,
    leader: FakeMember,
    answers: Dialled,
}

impl Stage {
    async fn begin() -> Self {
        let leader = FakeMember::start(7).await;
        let mut learner = Learner::joined(&[&leader]).await;
        let transport = learner.transport.clone();
        eventually(|| transport.streams()[0].msgapp_dialled).await;
        let answers = learner.dialled_by(&leader, "message").await;
        let inbox = learner.take_inbox();
        let running = Running::start(US, Some(cut(300, 2)), (inbox, transport));
        Self {
            learner,
            running,
            leader,
            answers,
        }
    }

    /// The leader sends a message.
    async fn say(&self, message: &Message) {
        let bytes = message.encode_to_vec();
        let answer = self.learner.posted_by(&self.leader, "/raft", &bytes).await;
        assert_eq!(answer.unwrap().status, 204);
    }

    /// What we say next.
    async fn hear(&mut self) -> Message {
        let heard = timeout(SOON, self.answers.take_message()).await;
        Message::decode(heard.expect("we say something").as_slice()).unwrap()
    }

    fn ack(&self, term: u64, index: u64) -> Message {
        outgoing(self.leader.id, MessageKind::AppResp, term, index)
    }

    async fn send(&self, message: &Message) -> Upload {
        let mut upload = self.learner.upload_by(&self.leader).await;
        let envelope = etcd_syncer::peer::codec::encode_message(message);
        assert!(upload.chunk(&envelope).await);
        assert!(upload.chunk(&database(10_000)).await);
        upload.end().await;
        upload
    }
}

#[tokio::test]
async fn a_snapshot_that_is_durable_already_is_answered_at_once() {
    let mut stage = Stage::begin().await;
    stage.say(&append(stage.leader.id, 2, 300)).await;
    assert_eq!(stage.hear().await, stage.ack(2, 300));
    for index in [300, 299, 1] {
        let upload = stage
            .send(&snapshot_message(stage.leader.id, 2, index))
            .await;
        assert_eq!(upload.answer().await.unwrap().status, 204, "{index}");
        assert_eq!(stage.hear().await, stage.ack(2, 300));
    }
    stage.learner.await_spooled(&[]).await;
    assert!(!stage.running.end.is_finished());
}

#[tokio::test]
async fn a_snapshot_that_is_received_but_not_durable_is_answered_when_it_is() {
    let mut stage = Stage::begin().await;
    let mut entries = append(stage.leader.id, 2, 300);
    entries.entries = (301..=310).map(|index| entry(2, index, b"x")).collect();
    entries.commit = 303;
    stage.say(&entries).await;
    assert_eq!(stage.hear().await, stage.ack(2, 300));
    let mut upload = stage.send(&snapshot_message(stage.leader.id, 2, 306)).await;
    // By the snapshot we learn that it is committed.
    assert_eq!(stage.hear().await, stage.ack(2, 300));
    let mut delivered = Vec::new();
    while delivered.len() < 6 {
        let Delivery::Entries(entries) = stage.running.deliver().await else {
            panic!("no entries");
        };
        delivered.extend(entries.iter().map(|committed| committed.entry.index.0));
    }
    assert_eq!(delivered, [301, 302, 303, 304, 305, 306]);
    stage.running.durable.send_replace(RaftIndex(305));
    assert_eq!(stage.hear().await, stage.ack(2, 305));
    assert!(upload.is_held(A_WHILE).await);
    stage.running.durable.send_replace(RaftIndex(306));
    assert_eq!(stage.hear().await, stage.ack(2, 306));
    assert_eq!(upload.answer().await.unwrap().status, 204);
}

#[tokio::test]
async fn a_snapshot_beyond_our_log_is_installed_and_entries_go_on_from_there() {
    let mut stage = Stage::begin().await;
    let leader = stage.leader.id;
    let mut upload = stage.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = stage.running.snapshot().await;
    assert_eq!(snapshot.at, cut(400, 2));
    assert_eq!(
        std::fs::read(snapshot.database.path()).unwrap(),
        database(10_000)
    );
    // Nobody answers, and nothing piles up.
    let beat = heartbeat(leader, 4, b"12345678");
    for _ in 0..500 {
        stage.say(&beat).await;
    }
    assert!(upload.is_held(A_WHILE).await);
    // Not muted: it goes on in a moment.
    let transport = stage.learner.transport.clone();
    let probe = outgoing(leader, MessageKind::HeartbeatResp, 4, 0);
    assert_ne!(transport.send(leader, &probe), Err(Refused::Muted));
    assert_eq!(stage.hear().await, probe);

    // What was durable before is no concern of the log that begins now.
    stage.running.durable.send_replace(RaftIndex(999));
    snapshot.installed.tell();
    assert_eq!(stage.hear().await, stage.ack(4, 400));
    assert_eq!(upload.answer().await.unwrap().status, 204);
    assert_eq!(stage.running.view.borrow().leader, Some(leader));
    drop(snapshot.database);
    stage.learner.await_spooled(&[]).await;
    // And messages are read again.
    stage.say(&beat).await;
    let answer = stage.hear().await;
    assert_eq!(answer.r#type, MessageKind::HeartbeatResp.number());
    stage.running.stop.cancel();
    assert!(matches!(stage.running.end().await, LearnerEnd::Stopped));
}

/// The leader keeps its log for the snapshot's answer, and sends a new one to whoever speaks.
#[tokio::test]
async fn while_the_standby_takes_nothing_the_leader_is_let_go_and_hears_nothing() {
    let mut stage = Stage::begin().await;
    let leader = stage.leader.id;
    let beat = heartbeat(leader, 4, b"12345678");
    stage.say(&beat).await;
    let answer = stage.hear().await;
    assert_eq!(answer.r#type, MessageKind::HeartbeatResp.number());
    stage.running.trouble.send_replace(Some("no space".into()));
    tokio::time::sleep(A_WHILE).await;
    stage.say(&beat).await;
    let upload = stage.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = stage.running.snapshot().await;
    let ended = timeout(Duration::from_secs(6), upload.answer()).await;
    assert!(ended.expect("it is cut").is_none());
    // What is here is installed all the same, and the first thing said is that it is.
    stage.running.trouble.send_replace(None);
    snapshot.installed.tell();
    assert_eq!(stage.hear().await, stage.ack(4, 400));
    stage.say(&beat).await;
    let answer = stage.hear().await;
    assert_eq!(answer.r#type, MessageKind::HeartbeatResp.number());
}

/// Its connections break meanwhile: it does not know that we have it, and sends the next one.
#[tokio::test]
async fn a_leader_is_told_of_an_installation_when_it_sends_the_next_snapshot() {
    let mut stage = Stage::begin().await;
    let leader = stage.leader.id;
    let upload = stage.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = stage.running.snapshot().await;
    drop(upload);
    stage.leader.hang_up("msgapp");
    stage.leader.await_streams("msgapp", 2).await;
    let transport = stage.learner.transport.clone();
    eventually(|| transport.streams()[0].msgapp_dialled).await;
    snapshot.installed.tell();
    eventually(|| transport.stats().snapshots_installed.value() == 1).await;
    // It may be another one by now, as far as we know.
    stage.say(&heartbeat(leader, 4, b"12345678")).await;
    let answer = stage.hear().await;
    assert_eq!(answer.r#type, MessageKind::HeartbeatResp.number());

    let mut upload = stage.learner.upload_by(&stage.leader).await;
    let envelope = etcd_syncer::peer::codec::encode_message(&snapshot_message(leader, 4, 420));
    assert!(upload.chunk(&envelope).await);
    assert_eq!(stage.hear().await, stage.ack(4, 400));
    assert!(upload.answer().await.is_none());
    assert_eq!(transport.stats().snapshots_begun.value(), 1);
    // If its log does not reach back to there, the next one is taken.
    let _upload = stage.send(&snapshot_message(leader, 4, 420)).await;
    assert_eq!(stage.running.snapshot().await.at.index, RaftIndex(420));
}

#[tokio::test]
async fn a_newer_snapshot_that_comes_meanwhile_is_installed_next() {
    let mut stage = Stage::begin().await;
    let first = stage.send(&snapshot_message(stage.leader.id, 4, 400)).await;
    let snapshot = stage.running.snapshot().await;
    let second = stage.send(&snapshot_message(stage.leader.id, 5, 500)).await;
    assert!(first.answer().await.is_none());
    let stats = stage.learner.transport.stats();
    eventually(|| stats.snapshots_received.value() == 2).await;
    snapshot.installed.tell();
    let newer = stage.running.snapshot().await;
    assert_eq!(newer.at.index, RaftIndex(500));
    newer.installed.tell();
    assert_eq!(second.answer().await.unwrap().status, 204);
}

#[tokio::test]
async fn one_that_is_no_newer_is_answered_once_the_first_is_installed() {
    let mut stage = Stage::begin().await;
    let _first = stage.send(&snapshot_message(stage.leader.id, 4, 400)).await;
    let snapshot = stage.running.snapshot().await;
    let second = stage.send(&snapshot_message(stage.leader.id, 5, 400)).await;
    let stats = stage.learner.transport.stats();
    eventually(|| stats.snapshots_received.value() == 2).await;
    snapshot.installed.tell();
    assert_eq!(second.answer().await.unwrap().status, 204);
}

#[tokio::test]
async fn a_snapshot_without_us_ends_the_stream_in_silence() {
    let mut stage = Stage::begin().await;
    let mut message = snapshot_message(stage.leader.id, 4, 400);
    let metadata = message
        .snapshot
        .as_mut()
        .unwrap()
        .metadata
        .as_mut()
        .unwrap();
    metadata.conf_state.as_mut().unwrap().learners = vec![8];
    let upload = stage.send(&message).await;
    let end = stage.running.end().await;
    assert!(matches!(end, LearnerEnd::Raft(_)), "{end:?}");
    assert!(
        end.to_string().contains("does not have this member"),
        "{end}"
    );
    let answer = outgoing(stage.leader.id, MessageKind::HeartbeatResp, 4, 0);
    let sent = stage.learner.transport.send(stage.leader.id, &answer);
    assert_eq!(sent, Err(Refused::Muted));
    assert!(upload.answer().await.is_none());
    stage.learner.await_spooled(&[]).await;
}

#[tokio::test]
async fn one_that_waits_for_a_snapshot_refuses_one_without_us_too() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let peer = (learner.take_inbox(), learner.transport.clone());
    let mut running = Running::start(US, None, peer);
    let mut message = snapshot_message(leader.id, 4, 400);
    let metadata = message
        .snapshot
        .as_mut()
        .unwrap()
        .metadata
        .as_mut()
        .unwrap();
    metadata.conf_state.as_mut().unwrap().learners.clear();
    let mut upload = learner.upload_by(&leader).await;
    let envelope = etcd_syncer::peer::codec::encode_message(&message);
    assert!(upload.chunk(&[&envelope, &b"database"[..]].concat()).await);
    upload.end().await;
    let end = running.end().await;
    assert!(
        end.to_string().contains("does not have this member"),
        "{end}"
    );
    assert!(upload.answer().await.is_none());
}

/// The primary's log may reach back to its first entry: then no snapshot ever comes.
#[tokio::test]
async fn one_that_waits_for_a_snapshot_takes_a_whole_log_instead() {
    let leader = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&leader]).await;
    let transport = learner.transport.clone();
    eventually(|| transport.streams()[0].msgapp_dialled).await;
    let answers = learner.dialled_by(&leader, "message").await;
    let peer = (learner.take_inbox(), transport);
    let running = Running::start(US, None, peer);
    let mut stage = Stage {
        learner,
        running,
        leader,
        answers,
    };
    let leader = stage.leader.id;
    stage.say(&heartbeat(leader, 2, b"12345678")).await;
    assert_eq!(stage.hear().await.context, b"12345678"[..]);
    let mut all = append(leader, 2, 0);
    (all.log_term, all.commit) = (0, 2);
    all.entries = vec![entry(2, 1, b"a"), entry(2, 2, b"b")];
    stage.say(&all).await;
    let Delivery::Beginning(installed) = stage.running.deliver().await else {
        panic!("something else");
    };
    installed.tell();
    // A leader repeats what was not answered.
    eventually(|| stage.running.view.borrow().last_heard.is_some()).await;
    tokio::time::sleep(A_WHILE).await;
    stage.say(&all).await;
    let Delivery::Entries(entries) = stage.running.deliver().await else {
        panic!("something else");
    };
    assert_eq!(entries.len(), 2);
}

#[tokio::test]
async fn a_snapshot_whose_answer_gets_lost_is_no_reason_for_another_one() {
    let mut stage = Stage::begin().await;
    let leader = stage.leader.id;
    let upload = stage.send(&snapshot_message(leader, 4, 400)).await;
    let snapshot = stage.running.snapshot().await;
    // The leader's stream is not read when the learner goes on: its first answer is held back.
    let transport = stage.learner.transport.clone();
    stage
        .leader
        .answer("/raft/stream/", crate::fast::peer::member::Reply::Hang);
    stage.leader.hang_up("msgapp");
    eventually(|| !transport.streams()[0].msgapp_dialled).await;
    snapshot.installed.tell();
    assert_eq!(upload.answer().await.unwrap().status, 204);
    // What a leader does then: it probes behind the snapshot, after the next answer.
    tokio::time::sleep(config().answer_timeout + Duration::from_millis(1200)).await;
    let mut probe = append(leader, 4, 400);
    probe.log_term = 2;
    let probe = probe.encode_to_vec();
    stage
        .learner
        .posted_by(&stage.leader, "/raft", &probe)
        .await;
    let ack = stage.hear().await;
    assert_eq!(ack, outgoing(leader, MessageKind::AppResp, 4, 400));
}
