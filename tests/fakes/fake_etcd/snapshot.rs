//! Writes the fake cluster's database file, as `Maintenance/Snapshot` sends it.

use std::collections::BTreeMap;
use std::io::Cursor;

use etcd_client::proto::{PbAlarmMember, PbKeyValue};
use etcd_syncer_base::etcd::pb::storagepb;
use etcd_syncer_model::snapshot::bbolt::BboltWriter;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::store::Store;
use super::{MEMBER, Member};

type Bucket = BTreeMap<Vec<u8>, Vec<u8>>;

/// A bbolt file, followed by its hash.
pub(super) fn save(member: &Member) -> Vec<u8> {
    let mut writer = BboltWriter::new(Cursor::new(Vec::new())).unwrap();
    let mut write = |name: &str, records: Bucket| {
        let mut bucket = writer.bucket(name);
        for (key, value) in records {
            bucket.put(&key, &value).unwrap();
        }
        bucket.finish().unwrap();
    };
    write("key", keys(&member.store));
    write("lease", leases(member));
    write("alarm", alarms(member));
    write("meta", meta(member));
    let record = format!(r#"{{"id":{MEMBER},"peerURLs":[]}}"#);
    write("members", single(&format!("{MEMBER:x}"), &record));
    let (minor, _patch) = member.version.rsplit_once('.').unwrap();
    write("cluster", single("clusterVersion", &format!("{minor}.0")));
    for (name, bucket) in ["auth", "authUsers", "authRoles"].into_iter().zip(member.auth.buckets())
    {
        write(name, bucket);
    }
    write("members_removed", Bucket::new());
    let mut file = writer.finish().unwrap().into_inner();
    file.extend(Sha256::digest(&file));
    file
}

fn single(key: &str, value: &str) -> Bucket {
    Bucket::from([(key.into(), value.into())])
}

fn revision_key(main: i64, sub: i64) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
}

fn keys(store: &Store) -> Bucket {
    let kept = store.keys_at(store.compacted);
    let mut bucket = Bucket::new();
    let is_same_revision = |a: &PbKeyValue, b: &PbKeyValue| a.mod_revision == b.mod_revision;
    for changes in store.changes.chunk_by(is_same_revision) {
        for (sub, change) in (0..).zip(changes) {
            if change.mod_revision <= store.compacted && kept.get(&change.key) != Some(change) {
                continue;
            }
            let mut key = revision_key(change.mod_revision, sub);
            let mut record = change.clone();
            if change.version == 0 {
                key.push(b't');
                record.mod_revision = 0;
            }
            bucket.insert(key, record.encode_to_vec());
        }
    }
    bucket
}

fn leases(member: &Member) -> Bucket {
    let mut bucket = Bucket::new();
    for (&id, lease) in &member.leases {
        let record = storagepb::Lease { id, ttl: lease.ttl, remaining_ttl: 0 };
        bucket.insert(id.to_be_bytes().into(), record.encode_to_vec());
    }
    bucket
}

fn alarms(member: &Member) -> Bucket {
    let mut bucket = Bucket::new();
    for &(member_id, kind) in &member.alarms {
        let alarm = kind as i32;
        let record = PbAlarmMember { member_id, alarm };
        bucket.insert(record.encode_to_vec(), Vec::new());
    }
    bucket
}

fn meta(member: &Member) -> Bucket {
    let mut bucket = Bucket::new();
    let index = member.log.len() as u64;
    bucket.insert("consistent_index".into(), index.to_be_bytes().into());
    bucket.insert("term".into(), member.term.to_be_bytes().into());
    if member.store.compacted > 0 {
        for name in ["finishedCompactRev", "scheduledCompactRev"] {
            bucket.insert(name.into(), revision_key(member.store.compacted, 0));
        }
    }
    bucket
}
