//! Tests with malformed input from peers: the transport must not panic, must bound memory and time,
//! and must keep serving other members.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use etcd_syncer_fakes::peer::fake_member::{FakeMember, Reply};
use etcd_syncer_fakes::peer::harness::{
    CLUSTER, CONNECTIONS_MAX, Learner, append, borrowed, config, entry, eventually, heartbeat,
    raft_headers, snapshot_message,
};
use etcd_syncer_fakes::peer::raw_client::{get, request};
use etcd_syncer_harness::PATIENCE;
use etcd_syncer_net::peer::TransportConfig;
use etcd_syncer_net::peer::codec::encode_message;
use etcd_syncer_net::peer::stats::Channel;
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The allowed growth of resident memory, in bytes. Generous, because other tests may share the
/// process.
const GROWTH_MAX: usize = 256 << 20;

/// The number of rounds of random input.
const ROUNDS: u8 = 40;

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    let kib: usize = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kib << 10
}

/// Corrupts a few bytes, truncates the input, or repeats a part of it.
fn mutate(random: &mut fastrand::Rng, bytes: &mut Vec<u8>) {
    for _ in 0..random.usize(1..6) {
        let at = random.usize(0..bytes.len());
        match random.u8(0..4) {
            0 => bytes[at] = random.u8(..),
            1 => bytes[at] ^= 1 << random.u8(0..8),
            2 => bytes.truncate(at.max(1)),
            _ => {
                let part = bytes[at..].to_vec();
                bytes.extend(part.iter().take(64));
            }
        }
    }
}

/// Sends bytes and reads briefly. Returns the status, if there was a response.
async fn poke(address: SocketAddr, bytes: &[u8]) -> Option<u16> {
    let mut tcp = TcpStream::connect(address).await.ok()?;
    tcp.write_all(bytes).await.ok()?;
    let mut response = [0; 64];
    let read = timeout(Duration::from_millis(20), tcp.read(&mut response)).await;
    let length = read.ok()?.ok()?;
    let text = String::from_utf8_lossy(&response[..length]).into_owned();
    text.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()
}

fn valid_requests() -> Vec<Vec<u8>> {
    let headers = raft_headers(etcd_syncer_base::etcd::ids::MemberId(7));
    let headers = borrowed(&headers);
    let mut message = append(etcd_syncer_base::etcd::ids::MemberId(7), 2, 10);
    message.entries = vec![entry(2, 11, b"data"); 3];
    let member = etcd_syncer_base::etcd::ids::MemberId(7);
    let envelope = encode_message(&snapshot_message(member, 2, 10));
    let snapshot = [&envelope[..], &[0xda; 5000]].concat();
    let mut chunked = request("POST", "/raft", &headers, b"");
    let text = String::from_utf8(chunked).unwrap();
    let text = text.replace("Content-Length: 0", "Transfer-Encoding: chunked");
    chunked = [text.as_bytes(), b"5\r\nhello\r\n0\r\n\r\n"].concat();
    vec![
        request("GET", "/raft/stream/msgapp/7", &headers, b""),
        request("GET", "/raft/stream/message/8", &headers, b""),
        request("POST", "/raft", &headers, &message.encode_to_vec()),
        request("POST", "/raft/snapshot", &headers, &snapshot),
        request("GET", "/raft/probing", &headers, b""),
        request("GET", "/version", &headers, b""),
        request("GET", "/members", &headers, b""),
        request("GET", "/members/hashkv", &headers, b"{\"revision\":1}"),
        chunked,
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_and_corrupted_requests_do_no_harm() {
    let member = FakeMember::start(9).await;
    let hostile = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member, &hostile]).await;
    let mut stream = learner.dialled_by(&member, "message").await;
    let before = resident_bytes();
    let mut random = fastrand::Rng::with_seed(1);
    let requests = valid_requests();
    for _ in 0..ROUNDS {
        let batch = (0..8).map(|_| {
            let mut bytes = requests[random.usize(0..requests.len())].clone();
            if random.u8(0..8) == 0 {
                bytes.iter_mut().for_each(|byte| *byte = random.u8(..));
            } else {
                mutate(&mut random, &mut bytes);
            }
            let address = learner.address;
            async move { (poke(address, &bytes).await, bytes) }
        });
        for (status, bytes) in futures_util::future::join_all(batch).await {
            let request = String::from_utf8_lossy(&bytes);
            assert!(!matches!(status, Some(403 | 410)), "{status:?} to {request}");
        }
        // Drain the messages that got through, as the learner would.
        while learner.inbox.try_recv().is_ok() {}
        // The other member's stream must stay up.
        assert!(timeout(PATIENCE, stream.read()).await.unwrap().is_some());
    }
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grown by {grown} bytes");
    assert_eq!(get(learner.address, "/raft/probing", &[]).await.status, 200);
    learner.stop().await;
}

#[tokio::test]
async fn oversized_requests_are_rejected() {
    let member = FakeMember::start(7).await;
    let config = TransportConfig { frame_bytes_max: 1 << 20, ..config() };
    let learner = Learner::joined_with(config, &[&member]).await;
    let before = resident_bytes();
    // Too large by `Content-Length`, then by actual size.
    let headers = raft_headers(member.id);
    let mut claimed = borrowed(&headers);
    claimed.push(("Content-Length", "18446744073709551615"));
    let mut head = request("GET", "/raft", &claimed, b"");
    head.splice(..3, *b"POST");
    head.extend(vec![0; 4 << 20]);
    assert!(matches!(poke(learner.address, &head).await, None | Some(400 | 413)));
    let large = vec![0; 1 << 21];
    let response = learner.posted_by(&member, "/raft", &large).await;
    assert!(response.is_none_or(|response| response.status == 413));
    let envelope = [&[0; 4][..], &[0xff; 4], &[0; 1 << 16]].concat();
    let response = learner.posted_by(&member, "/raft/snapshot", &envelope).await;
    assert!(response.is_none_or(|response| response.status == 400));
    // A request head that never ends.
    let endless = [b"GET /version HTTP/1.1\r\nX: ".as_slice(), &vec![b'x'; 1 << 20]].concat();
    assert!(matches!(poke(learner.address, &endless).await, None | Some(400 | 431)));
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grown by {grown} bytes");
}

#[tokio::test]
async fn idle_connections_are_limited_and_closed() {
    let learner = Learner::start(config()).await;
    let mut idle = Vec::new();
    for n in 0..CONNECTIONS_MAX {
        let mut tcp = TcpStream::connect(learner.address).await.unwrap();
        if n % 2 == 0 {
            tcp.write_all(b"GET /version HTT").await.unwrap();
        }
        idle.push(tcp);
    }
    // One address gets at most half of the connections.
    let half = CONNECTIONS_MAX / 2;
    eventually(|| learner.port.open() == half).await;
    eventually(|| learner.port.refused() == half as u64).await;
    // On the paused clock, the time that passes depends only on the server's timeouts.
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    eventually(|| learner.port.open() == 0).await;
    let elapsed = started.elapsed();
    assert!(elapsed < Duration::from_secs(7), "{elapsed:?}");
    tokio::time::resume();
    for tcp in &mut idle {
        let mut rest = Vec::new();
        let end = timeout(PATIENCE, tcp.read_to_end(&mut rest)).await;
        end.expect("the connection is closed").ok();
    }
    assert_eq!(get(learner.address, "/raft/probing", &[]).await.status, 200);
}

#[tokio::test]
async fn member_that_stops_reading_is_disconnected() {
    let member = FakeMember::start(7).await;
    let mut learner = Learner::joined(&[&member]).await;
    learner.receive_append_from(&member, 2, 10).await;
    let mut lame = learner.dialled_by(&member, "message").await;
    let mut beat = heartbeat(member.id, 2, &[b'c'; 64]);
    beat.commit = 10;
    member.write("message", &encode_message(&beat)).await;
    learner.recv_message().await;
    let kind = etcd_syncer_net::peer::message_kind::MessageKind::HeartbeatResp;
    let mut response = etcd_syncer_fakes::peer::harness::outgoing(member.id, kind, 2, 0);
    response.context = beat.context;
    let started = Instant::now();
    let served = || learner.transport.streams()[0].message_served;
    // Fills the socket buffers and then the send queue. Further sends are refused without blocking.
    while served() {
        for _ in 0..4096 {
            let _ = learner.transport.send(member.id, &response);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert!(started.elapsed() < PATIENCE, "the member is never disconnected");
    }
    assert!(started.elapsed() >= Duration::from_secs(5));
    while lame.read().await.is_some() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_streams_from_a_member_do_no_harm() {
    let hostile = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    let mut learner = Learner::joined(&[&hostile, &other]).await;
    let before = resident_bytes();
    let mut random = fastrand::Rng::with_seed(2);
    let mut message = append(hostile.id, 2, 10);
    message.entries = (11..40).map(|index| entry(2, index, b"data of an entry")).collect();
    let framed = encode_message(&message);
    for round in 0..ROUNDS {
        for kind in ["msgapp", "message"] {
            let mut bytes = framed.repeat(3);
            if kind == "msgapp" {
                bytes.insert(0, 2);
            }
            match random.u8(0..4) {
                0 => bytes.iter_mut().for_each(|byte| *byte = random.u8(..)),
                // An unknown field stops the dial task permanently, so mostly avoid corrupting
                // field numbers.
                1 => bytes.truncate(random.usize(1..bytes.len())),
                2 => bytes[random.usize(0..9)] = random.u8(..),
                _ => {}
            }
            let _ = timeout(Duration::from_millis(50), hostile.write(kind, &bytes)).await;
            hostile.hang_up(kind);
        }
        let beat = heartbeat(other.id, 2, &[round; 8]);
        other.write("message", &encode_message(&beat)).await;
        loop {
            let received = timeout(PATIENCE, learner.inbox.recv())
                .await
                .expect("the other member's message arrives");
            let Some(etcd_syncer_net::peer::Inbound::Message(message)) = received else {
                continue;
            };
            if message.from == other.id.0 {
                assert_eq!(message, beat);
                break;
            }
        }
        // Paces the rounds, so that the closed streams are redialled.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grown by {grown} bytes");
    assert_eq!(other.streams_begun("message"), 1);
    learner.stop().await;
}

#[tokio::test]
async fn malformed_responses_to_dials_and_polls_do_no_harm() {
    let hostile = FakeMember::start(7).await;
    let other = FakeMember::start(8).await;
    let learner = Learner::joined(&[&other, &hostile]).await;
    let before = resident_bytes();
    let mut endless = b"HTTP/1.1 200 OK\r\n\r\n".to_vec();
    endless.extend(vec![b'['; 8 << 20]);
    let headers = [b"HTTP/1.1 200 OK\r\n".as_slice(), &b"X: y\r\n".repeat(100_000)].concat();
    let cluster = format!("X-Etcd-Cluster-Id: {CLUSTER}\r\n");
    let nested = "[".repeat(500_000);
    let replies = [
        Reply::Raw(endless),
        Reply::Raw(headers),
        Reply::Raw(b"HTTP/1.1 410 Gone\r\nContent-Length: 18446744073709551615\r\n\r\nx".to_vec()),
        Reply::Raw(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nfffffffffffffffff\r\n".to_vec(),
        ),
        Reply::Text(200, cluster.clone(), nested),
        Reply::Text(200, cluster.clone(), "[{\"id\":1},{\"id\":1}]".into()),
        Reply::Text(200, cluster.clone(), "[{\"id\":-1}]".into()),
        Reply::Text(200, cluster, "null".into()),
    ];
    for reply in replies {
        for path in ["/raft/stream/", "/members", "/version", "/raft"] {
            hostile.set_reply(path, reply.clone());
        }
        let asked = hostile.requests("/members").len();
        eventually(|| hostile.requests("/members").len() > asked + 1).await;
    }
    assert_eq!(learner.transport.members().len(), 3);
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grown by {grown} bytes");
    assert!(learner.transport.streams().iter().any(|streams| streams.message_dialled));
    assert_eq!(learner.transport.stats().bytes_received(Channel::Post), 0);
    learner.stop().await;
}
