//! Tests the decoding of synthetic `.snap` files.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::pb::{raftpb, storagepb};
use etcd_syncer_base::text::Message;
use prost::Message as _;

use crate::files::offline::{SnapFile, SnapName, v2_store};

const NAME: SnapName = SnapName { term: Term(2), index: RaftIndex(0x1f4) };

fn snapshot() -> raftpb::Snapshot {
    let tree = r#"{"Root":{"Children":{"0":{"Children":{"members":{"Children":{
        "1":{"Children":{"raftAttributes":{"Value":"{\"peerURLs\":[\"http://a\"]}"}}}}},
        "removed_members":{"Children":{"3":{"Value":""}}}}}}}}"#;
    raftpb::Snapshot {
        data: Bytes::from(tree),
        metadata: Some(raftpb::SnapshotMetadata {
            conf_state: Some(raftpb::ConfState {
                voters: vec![1],
                learners: vec![2],
                ..raftpb::ConfState::default()
            }),
            index: 0x1f4,
            term: 2,
        }),
    }
}

fn file(snapshot: &raftpb::Snapshot) -> Vec<u8> {
    let data = Bytes::from(snapshot.encode_to_vec());
    let crc = crc32c::crc32c(&data);
    storagepb::SnapFile { crc, data }.encode_to_vec()
}

fn decode(bytes: Vec<u8>) -> Result<SnapFile, Message> {
    SnapFile::decode(NAME, Bytes::from(bytes))
}

#[test]
fn file_names_encode_term_and_index() {
    let text = "0000000000000002-00000000000001f4.snap";
    assert_eq!(SnapName::parse(text), Some(NAME));
    assert_eq!(NAME.to_string(), text);
    for other in [
        "0000000000000002-00000000000001f4.snap.broken",
        "00000000000001f4.snap.db",
        "db",
        "2-1f4.snap",
    ] {
        assert_eq!(SnapName::parse(other), None, "{other}");
    }
}

#[test]
fn membership_is_read_from_a_snap_file() {
    let snap = decode(file(&snapshot())).unwrap();
    assert_eq!(snap.removed, [MemberId(3)]);
    // The learner is in raft's conf state, but not in the v2 store.
    let membership = snap.membership();
    let members: Vec<_> = membership.members().collect();
    assert_eq!(members.len(), 2);
    assert_eq!(members[0].peer_urls, ["http://a"]);
    assert!(members[1].is_learner && members[1].peer_urls.is_empty());
    let state = membership.conf_state();
    assert_eq!((&*state.voters, &*state.learners), (&[1][..], &[2][..]));
}

#[test]
fn invalid_snap_files_are_rejected() {
    let good = file(&snapshot());
    let mut flipped = good.clone();
    flipped[40] ^= 1;
    assert!(decode(flipped).unwrap_err().starts_with("checksum mismatch"));
    assert_eq!(decode(Vec::new()), Err("the file is empty".into()));
    let undecodable = decode(good[..good.len() - 1].to_vec());
    assert!(undecodable.unwrap_err().starts_with("cannot decode"));
    let mut other = snapshot();
    other.metadata.as_mut().unwrap().term = 3;
    assert!(decode(file(&other)).unwrap_err().contains("index 500, term 3, which does not match"));
    let mut other = snapshot();
    other.data = Bytes::from_static(b"{}");
    let no_tree = v2_store::parse(&other.data).err().unwrap();
    assert_eq!(decode(file(&other)), Err(no_tree.into()));
    other.metadata = None;
    assert_eq!(decode(file(&other)), Err("the file is empty".into()));
}
