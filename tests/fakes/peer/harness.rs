//! Starts a peer transport for tests, and builds raft messages for it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::pb::raftpb::{ConfState, Entry, Message, Snapshot, SnapshotMetadata};
use etcd_syncer_harness::PATIENCE;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_net::peer::version::{ClusterVersion, Version, Versions};
use etcd_syncer_net::peer::{
    Identity, Inbound, ReceivedSnapshot, Refused, Transport, TransportConfig,
};
use etcd_syncer_net::tls::HttpServer;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::peer::fake_member::FakeMember;
use crate::peer::raw_client::{Dialled, RawResponse, Upload, call};

pub const CLUSTER: ClusterId = ClusterId(0x1db5_8371_7a90_2f9c);
pub const US: MemberId = MemberId(0x0535_bc51_9408_92e3);
pub const IDENTITY: Identity = Identity { cluster: CLUSTER, us: US };
pub const VERSIONS: Versions = Versions {
    server: Version::new(3, 5, 1),
    cluster: ClusterVersion::Decided(Version::new(3, 5, 0)),
    storage: None,
};

/// A running transport.
pub struct Learner {
    pub port: Arc<HttpServer>,
    pub transport: Transport,
    pub inbox: mpsc::Receiver<Inbound>,
    pub address: SocketAddr,
    /// The spool directory, by default inside `_directory`.
    pub spool: PathBuf,
    _directory: tempfile::TempDir,
    ended: CancellationToken,
    run: JoinHandle<()>,
}

impl Drop for Learner {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

/// A timeout that no test outlasts. A test of a timeout sets a shorter one, or calls [`skip`].
pub const NEVER: Duration = Duration::from_secs(3600);

/// A configuration with short intervals, and with timeouts that a starved process cannot trip.
pub fn config() -> TransportConfig {
    TransportConfig {
        link_heartbeat: Duration::from_millis(100),
        poll_interval: Duration::from_millis(100),
        hold_after_mute: Duration::from_millis(500),
        response_timeout: NEVER,
        stream_idle_timeout: NEVER,
        snapshot_idle_timeout: NEVER,
        snapshot_retry_min: NEVER,
        snapshot_retry_max: NEVER,
        ..TransportConfig::default()
    }
}

/// The limit on concurrent connections. One address may use half of them.
pub const CONNECTIONS_MAX: usize = 80;

pub fn port(listener: TcpListener) -> Arc<HttpServer> {
    let port = HttpServer::new("the peer port", listener, None, CONNECTIONS_MAX);
    Arc::new(port)
}

impl Learner {
    /// Starts a transport that has not joined. Uses a temporary spool unless `config` has one.
    pub async fn start(mut config: TransportConfig) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let own = || directory.path().join("spool");
        let spool = config.spool.get_or_insert_with(own).clone();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let port = port(listener);
        let (transport, inbox) = Transport::new(config);
        let ended = CancellationToken::new();
        let run = {
            let transport = transport.clone();
            let port = port.clone();
            let ended = ended.clone();
            tokio::spawn(async move { transport.run(port, ended).await })
        };
        Self { transport, port, inbox, address, spool, _directory: directory, ended, run }
    }

    /// Starts a transport and joins these members.
    pub async fn joined(members: &[&FakeMember]) -> Self {
        Self::joined_with(config(), members).await
    }

    pub async fn joined_with(config: TransportConfig, members: &[&FakeMember]) -> Self {
        let learner = Self::start(config).await;
        learner.join(members);
        learner
    }

    pub fn join(&self, members: &[&FakeMember]) {
        for member in members {
            member.list(members, &self.url());
        }
        let listed = self.roster(members);
        self.transport.join(IDENTITY, listed, Some(VERSIONS));
    }

    /// These members and the learner.
    pub fn roster(&self, members: &[&FakeMember]) -> Vec<Member> {
        let us = Member {
            id: US,
            peer_urls: vec![self.url()],
            name: String::new(),
            client_urls: Vec::new(),
            is_learner: true,
        };
        members.iter().map(|m| m.member()).chain([us]).collect()
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Receives the next event for the learner.
    pub async fn recv(&mut self) -> Inbound {
        let received = timeout(PATIENCE, self.inbox.recv()).await;
        received.expect("an event arrives").expect("the transport runs")
    }

    /// Takes the inbox for a real learner task. The test receives no more events itself.
    pub fn take_inbox(&mut self) -> mpsc::Receiver<Inbound> {
        std::mem::replace(&mut self.inbox, Transport::new(config()).1)
    }

    /// Receives the next event, which must be a snapshot.
    pub async fn recv_snapshot(&mut self) -> ReceivedSnapshot {
        match self.recv().await {
            Inbound::Snapshot(received) => received,
            other => panic!("{other:?}"),
        }
    }

    /// The names of the files in the spool, sorted.
    pub fn spooled(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(&self.spool) else {
            return Vec::new();
        };
        let name = |entry: std::io::Result<std::fs::DirEntry>| entry.unwrap().file_name();
        let mut names: Vec<String> =
            entries.map(|entry| name(entry).into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Waits until the spool contains exactly these files.
    pub async fn await_spooled(&self, names: &[&str]) {
        eventually(|| self.spooled() == names).await;
    }

    /// Whether responses to this member are being withheld after a failed snapshot.
    pub fn is_paused(&self, member: &FakeMember) -> bool {
        let response = outgoing(member.id, MessageKind::HeartbeatResp, 1, 0);
        match self.transport.send(member.id, &response) {
            Err(Refused::Paused { to }) => to == member.id,
            _ => false,
        }
    }

    /// Starts a snapshot POST from this member.
    pub async fn upload_by(&self, member: &FakeMember) -> Upload {
        let headers = raft_headers(member.id);
        Upload::begin(self.address, "/raft/snapshot", &borrowed(&headers)).await
    }

    /// Receives the next event, which must be a message.
    pub async fn recv_message(&mut self) -> Message {
        match self.recv().await {
            Inbound::Message(message) => message,
            other => panic!("{other:?}"),
        }
    }

    /// Dials the transport's stream of this kind as this member.
    pub async fn dialled_by(&self, member: &FakeMember, kind: &str) -> Dialled {
        let headers = raft_headers(member.id);
        let path = format!("/raft/stream/{kind}/{}", member.id);
        Dialled::open(self.address, &path, &borrowed(&headers)).await
    }

    /// POSTs to the transport as this member.
    pub async fn posted_by(
        &self,
        member: &FakeMember,
        path: &str,
        body: &[u8],
    ) -> Option<RawResponse> {
        let headers = raft_headers(member.id);
        call(self.address, "POST", path, &borrowed(&headers), body).await
    }

    /// Delivers an append from a leader with this term and last index, and marks the index durable.
    pub async fn receive_append_from(&mut self, leader: &FakeMember, term: u64, index: u64) {
        let message = append(leader.id, term, index);
        let bytes = prost::Message::encode_to_vec(&message);
        let response = self.posted_by(leader, "/raft", &bytes).await.unwrap();
        assert_eq!(response.status, 204);
        assert_eq!(self.recv_message().await, message);
        self.transport.set_durable(RaftIndex(index));
    }

    /// Stops the transport, and waits for its task.
    pub async fn stop(mut self) {
        self.ended.cancel();
        let run = std::mem::replace(&mut self.run, tokio::spawn(async {}));
        timeout(PATIENCE, run).await.expect("the task exits").expect("the task does not panic");
    }
}

/// The headers of a member's request.
pub fn raft_headers(from: MemberId) -> Vec<(&'static str, String)> {
    vec![
        ("X-Server-From", from.to_string()),
        ("X-Server-Version", "3.5.1".into()),
        ("X-Min-Cluster-Version", "3.0.0".into()),
        ("X-Etcd-Cluster-ID", CLUSTER.to_string()),
        ("X-Raft-To", US.to_string()),
        ("X-PeerURLs", "http://127.0.0.1:1".into()),
    ]
}

pub fn borrowed<'a>(headers: &'a [(&'static str, String)]) -> Vec<(&'a str, &'a str)> {
    headers.iter().map(|(n, v)| (*n, v.as_str())).collect()
}

/// An empty `MsgApp` for the learner.
pub fn append(from: MemberId, term: u64, index: u64) -> Message {
    Message {
        r#type: MessageKind::App.number(),
        from: from.0,
        to: US.0,
        term,
        log_term: term,
        index,
        commit: index,
        ..Message::default()
    }
}

/// The `MsgSnap` that precedes the database of a snapshot at this index.
pub fn snapshot_message(from: MemberId, term: u64, index: u64) -> Message {
    Message {
        r#type: MessageKind::Snap.number(),
        from: from.0,
        to: US.0,
        term,
        snapshot: Some(Snapshot {
            data: Bytes::from_static(
                br#"{"Root":{"Children":{"0":{"Children":{"members":{"Children":{
                "7":{"Children":{"raftAttributes":{"Value":"{\"peerURLs\":[\"http://a\"]}"}}},
                "535bc51940892e3":{"Children":{"raftAttributes":{"Value":
                "{\"peerURLs\":[\"http://b\"],\"isLearner\":true}"}}}}}}}}}}"#,
            ),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(ConfState {
                    voters: vec![7],
                    learners: vec![US.0],
                    ..ConfState::default()
                }),
                index,
                term: term.min(2),
            }),
        }),
        ..Message::default()
    }
}

pub fn entry(term: u64, index: u64, data: &[u8]) -> Entry {
    Entry { term, index, data: Bytes::copy_from_slice(data), ..Entry::default() }
}

/// A heartbeat for the learner.
pub fn heartbeat(from: MemberId, term: u64, context: &[u8]) -> Message {
    Message {
        r#type: MessageKind::Heartbeat.number(),
        from: from.0,
        to: US.0,
        term,
        context: Bytes::copy_from_slice(context),
        ..Message::default()
    }
}

/// A message from the learner.
pub fn outgoing(to: MemberId, kind: MessageKind, term: u64, index: u64) -> Message {
    Message { r#type: kind.number(), from: US.0, to: to.0, term, index, ..Message::default() }
}

/// Polls until the condition holds, and panics after `PATIENCE`.
pub async fn eventually(mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < PATIENCE, "the condition does not become true");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Moves tokio's clock forward, and lets it continue from there in real time.
pub async fn skip(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

/// Runs `work` while tokio's clock stands still, so that no timeout can expire meanwhile.
pub async fn without_timers<T>(work: impl Future<Output = T>) -> T {
    tokio::time::pause();
    // A paused clock does not advance by itself while a blocking task runs.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    let watchdog = tokio::task::spawn_blocking(move || finished.recv_timeout(PATIENCE));
    let result = tokio::select! {
        biased;
        _ = watchdog => panic!("the work hangs, or waits for a timer"),
        result = work => result,
    };
    tokio::time::resume();
    result
}
