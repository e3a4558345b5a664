//! Tests of the checkpoint's stored format.

use super::*;
use crate::ledger::checkpoint::{Holder, RecordedLearner};
use crate::pipeline::scope::Mode;

fn checkpoint() -> Checkpoint {
    Checkpoint {
        source: RecordedSource::Watch(Some(-7)),
        primary: ClusterId(u64::MAX),
        member: MemberId(2).into(),
        index: RaftIndex(3),
        term: Term(4),
        voters: vec![MemberId(1), MemberId(u64::MAX)],
        learners: vec![MemberId(2)],
        revision: Revision(5),
        compact_revision: Revision(-1),
        phase: Phase::Streaming,
        writer: 6,
        batch: 7,
        ledger: LedgerExtent {
            generation: 8,
            base_chunks: 9,
            first_journal: 10,
            next_journal: 11,
            grouped: 0,
            digest_key: [12; 32],
        },
        detaching: Some(LeaseId(-15)),
        scope: Prefixes::default(),
        time: 16,
        etcd_versions: Some(VersionRange {
            lowest: Version::new(3, 4, 23),
            highest: Version::new(3, 5, 33),
        }),
        frozen: Some(MemberId(17)),
        holder: Some(Holder {
            replica: 17,
            url: "http://us".to_owned(),
            since: 18,
            others: vec!["http://others".to_owned()],
        }),
        numbering: Numbering::Aligned {
            merged: Some(Merged::between(Revision(26), Revision(28), 28)),
            meant_for: Some(29),
        },
        fingerprint: Some(Fingerprint(0)),
        index_before_reset: RaftIndex(19),
        deletion: Some(Deletion {
            lease: LeaseId(20),
            is_attached: true,
            index: RaftIndex(21),
            term: Term(22),
            fingerprint: Fingerprint(23),
            revision: Revision(24),
            next_journal: 25,
        }),
        resync: true,
        backlog: 700,
    }
}

#[test]
fn checkpoint_round_trips() {
    let mut written = checkpoint();
    assert_eq!(Checkpoint::decode(&written.encode()), Ok(written.clone()));
    for basis in [Basis::Ledger, Basis::Content, Basis::Revisions] {
        written.phase = Phase::Installing { index: RaftIndex(13), term: Term(14), basis };
        assert_eq!(Checkpoint::decode(&written.encode()), Ok(written.clone()));
    }
    let record = checkpointpb::Checkpoint::decode(&*written.encode()).unwrap();
    assert_eq!(record.scope, None, "every key");
    written.scope = Prefixes {
        mode: Mode::Exclusive,
        include: vec!["a/".into(), "b/".into()],
        exclude: vec!["a/tmp".into()],
        rewrite: vec![Rewrite { from: "b/".into(), to: vec![0xff].into() }],
    };
    assert_eq!(Checkpoint::decode(&written.encode()), Ok(written.clone()));
}

#[test]
fn unknown_formats_phases_and_fields_are_rejected() {
    let mut record = checkpointpb::Checkpoint::decode(&*checkpoint().encode()).unwrap();
    record.phase = 9;
    record.crc = 0;
    record.crc = checksum(&record);
    assert_eq!(Checkpoint::decode(&record.encode_to_vec()), Err(CheckpointError::Phase(9)));
    record.format = 1;
    record.version = "9.1.0".to_owned();
    let error = Checkpoint::decode(&record.encode_to_vec()).unwrap_err();
    let version = "9.1.0".to_owned();
    assert_eq!(error, CheckpointError::Format { format: 1, version });
    assert!(error.to_string().contains("by etcd-syncer 9.1.0"), "{error}");
    let mut longer = checkpoint().encode();
    longer.extend([0xf8, 0x07, 0x01]);
    assert_eq!(Checkpoint::decode(&longer), Err(CheckpointError::Unknown));
    assert_eq!(Checkpoint::decode(b"\xff"), Err(CheckpointError::Bytes));
    assert!(matches!(Checkpoint::decode(b""), Err(CheckpointError::Format { .. })));
}

#[test]
fn the_learner_is_stored_as_a_member_id() {
    for (member, stored) in [
        (RecordedLearner::None, 0),
        (RecordedLearner::Member(MemberId(2)), 2),
        (RecordedLearner::Diverged, u64::MAX),
    ] {
        let written = Checkpoint { member, ..checkpoint() };
        let bytes = written.encode();
        let record = checkpointpb::Checkpoint::decode(&*bytes).unwrap();
        assert_eq!(record.member_id, stored);
        assert_eq!(Checkpoint::decode(&bytes), Ok(written));
    }
}

#[test]
fn any_flipped_bit_is_detected() {
    let whole = checkpoint().encode();
    for bit in 0..whole.len() * 8 {
        let mut changed = whole.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(Checkpoint::decode(&changed).is_err(), "bit {bit}");
    }
}

#[test]
fn an_aligned_standby_of_format_4_may_have_merged_any_revision() {
    for aligned in [true, false] {
        let written = Checkpoint { numbering: Numbering::new(aligned), ..checkpoint() };
        let mut record = checkpointpb::Checkpoint::decode(&*written.encode()).unwrap();
        record.format = 4;
        record.crc = 0;
        record.crc = checksum(&record);
        let read = Checkpoint::decode(&record.encode_to_vec()).unwrap();
        let all = Merged { first: Revision(1), last: written.revision };
        assert_eq!(read.merged(), aligned.then_some(all));
    }
}
