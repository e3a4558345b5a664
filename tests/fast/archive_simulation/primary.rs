//! A model of a primary: its keys, its log and its snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Cursor, Write as _};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use etcd_syncer_archive::write::{Applied, SnapshotMember, Snapshots, Voters};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::pb::etcdpb::{DeleteRangeRequest, PutRequest};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::snapshot;
use etcd_syncer_model::snapshot::bbolt::BboltWriter;
use itertools::Itertools as _;
use prost::Message;

pub(super) const TERM: Term = Term(2);
/// Fields of etcd's `InternalRaftRequest`.
const PUT: u32 = 4;
const DELETE_RANGE: u32 = 5;
pub(super) const TXN: u32 = 6;
pub(super) const ROLE_ADD: u32 = 1200;
pub(super) const UNKNOWN_REQUEST: u32 = 77;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct State {
    pub(super) revision: i64,
    pub(super) keys: BTreeMap<Bytes, KeyValue>,
}

pub(super) struct Model {
    pub(super) id: ClusterId,
    pub(super) learner: MemberId,
    pub(super) removed: Vec<MemberId>,
    pub(super) state: State,
    pub(super) log: Vec<CommittedEntry>,
    /// One for each revision since the cluster was created or restored.
    pub(super) events: Vec<KeyValue>,
    /// The state at the last compaction. `None` for a cluster that keeps no history.
    pub(super) compacted: Option<State>,
    pub(super) snapshots: usize,
    pub(super) voters: Vec<MemberId>,
    /// The database of this member lacks the key "schema", and has another value of "secret".
    pub(super) damaged: Option<MemberId>,
    /// How many snapshots a member has sent while it was damaged.
    pub(super) damaged_snapshots: usize,
    /// The member that has opened the last watch.
    pub(super) watched: Option<MemberId>,
    /// Each open watch has a clone.
    pub(super) watches: Arc<()>,
}

#[derive(Clone)]
pub(super) struct Primary(Arc<Mutex<Model>>);

impl Primary {
    /// Clusters from one template have the same ID, keys and revisions, and differ in one value.
    pub(super) fn from_template(unique: u64) -> Self {
        let empty = State { revision: 1, keys: BTreeMap::new() };
        let primary = Self::of(ClusterId(0xc1), MemberId(unique), empty);
        primary.lock().put("schema", "1");
        primary.lock().put("secret", &unique.to_string());
        primary
    }

    pub(super) fn restored(mut state: State, unique: u64) -> Self {
        state.revision += 1_000_000_000;
        Self::of(ClusterId(unique), MemberId(unique), state)
    }

    fn of(id: ClusterId, learner: MemberId, state: State) -> Self {
        Self(Arc::new(Mutex::new(Model {
            id,
            learner,
            removed: Vec::new(),
            state,
            log: Vec::new(),
            events: Vec::new(),
            compacted: None,
            snapshots: 0,
            voters: vec![MemberId(1)],
            damaged: None,
            damaged_snapshots: 0,
            watched: None,
            watches: Arc::default(),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap()
    }
}

impl Model {
    pub(super) fn index(&self) -> RaftIndex {
        RaftIndex(self.log.len() as u64)
    }

    /// The voters get the IDs from 1 to `count`.
    pub(super) fn set_voters(&mut self, count: u64) {
        self.voters = (1..=count).map(MemberId).collect();
    }

    /// A healthy member with a new ID takes the damaged one's place.
    pub(super) fn replace_damaged(&mut self, new: MemberId) {
        let damaged = self.damaged.take();
        self.voters.iter_mut().filter(|id| Some(**id) == damaged).for_each(|id| *id = new);
    }

    pub(super) fn put(&mut self, key: &str, value: &str) {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        };
        self.append(PUT, &request);
        self.state.revision += 1;
        let stored = self.state.keys.entry(request.key.clone()).or_insert(KeyValue {
            key: request.key,
            create_revision: self.state.revision,
            ..KeyValue::default()
        });
        stored.value = request.value;
        stored.mod_revision = self.state.revision;
        stored.version += 1;
        self.events.push(stored.clone());
    }

    pub(super) fn delete(&mut self, key: &str) {
        let request =
            DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
        self.append(DELETE_RANGE, &request);
        if self.state.keys.remove(&request.key).is_some() {
            self.state.revision += 1;
            self.events.push(KeyValue {
                key: request.key,
                mod_revision: self.state.revision,
                ..KeyValue::default()
            });
        }
    }

    pub(super) fn compact(&mut self) {
        self.compacted = Some(self.state.clone());
    }

    pub(super) fn oldest_state(&self) -> &State {
        self.compacted.as_ref().unwrap_or(&self.state)
    }

    pub(super) fn events_after(&self, revision: i64) -> &[KeyValue] {
        &self.events[self.events.partition_point(|event| event.mod_revision <= revision)..]
    }

    /// Does not change the state.
    pub(super) fn append(&mut self, field: u32, request: &impl Message) {
        // The header, with a request ID.
        let mut data = vec![0xa2, 0x06, 2, 0x08, 1];
        prost::encoding::message::encode(field, request, &mut data);
        let entry =
            Committed { index: self.index().next(), term: TERM, kind: 0, data: data.into() };
        self.log.push(CommittedEntry { entry, members: None });
    }

    fn database(&self, member: MemberId) -> io::Result<Vec<u8>> {
        let revision_key = |revision: i64| [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
        let mut writer = BboltWriter::new(Cursor::new(Vec::new()))?;
        let mut write = |name, records: Vec<(Vec<u8>, Vec<u8>)>| {
            let mut bucket = writer.bucket(name);
            for (key, value) in records.iter().sorted() {
                bucket.put(key, value)?;
            }
            bucket.finish()
        };
        let oldest = self.oldest_state();
        let records = oldest
            .keys
            .values()
            .chain(self.events_after(oldest.revision))
            .filter(|record| self.damaged != Some(member) || record.key != "schema");
        let records = records.cloned().map(|record| {
            let is_altered = self.damaged == Some(member) && record.key == "secret";
            if is_altered { KeyValue { value: "altered".into(), ..record } } else { record }
        });
        let records = records.map(|record| match record.version {
            0 => {
                let tombstone = KeyValue { key: record.key.clone(), ..KeyValue::default() };
                ([&revision_key(record.mod_revision)[..], b"t"].concat(), tombstone.encode_to_vec())
            }
            _ => (revision_key(record.mod_revision), record.encode_to_vec()),
        });
        write("key", records.collect())?;
        write(
            "meta",
            vec![
                ("consistent_index".into(), self.index().0.to_be_bytes().into()),
                ("finishedCompactRev".into(), revision_key(oldest.revision)),
                ("scheduledCompactRev".into(), revision_key(oldest.revision)),
            ],
        )?;
        let learner = format!(r#"{{"id":{},"isLearner":true}}"#, self.learner.0);
        write("members", vec![(self.learner.to_string().into(), learner.into())])?;
        let removed = self.removed.iter().map(|id| (id.to_string().into(), "removed".into()));
        write("members_removed", removed.collect())?;
        for name in ["alarm", "auth", "authRoles", "authUsers", "cluster", "lease"] {
            write(name, Vec::new())?;
        }
        Ok(writer.finish()?.into_inner())
    }
}

#[async_trait::async_trait]
impl Snapshots for Primary {
    async fn choose_member(&self, attempt: usize) -> Result<Box<dyn SnapshotMember>, Fatal> {
        let model = self.lock();
        let id = model.voters[attempt % model.voters.len()];
        Ok(Box::new(Member { primary: self.clone(), id }))
    }

    async fn voters(&self, _: ClusterId) -> Option<Voters> {
        let all = BTreeSet::from_iter(self.lock().voters.iter().copied());
        Some(Voters { reachable: all.clone(), all })
    }
}

struct Member {
    primary: Primary,
    id: MemberId,
}

#[async_trait::async_trait]
impl SnapshotMember for Member {
    async fn applied(&self) -> Result<Applied, Fatal> {
        let model = self.primary.lock();
        Ok(Applied {
            member: self.id,
            index: model.index(),
            revision: Revision(model.state.revision),
            database_bytes: 0,
        })
    }

    async fn save(&self, mut file: File) -> Result<(), Fatal> {
        self.primary.lock().snapshots += 1;
        let is_damaged = self.primary.lock().damaged == Some(self.id);
        self.primary.lock().damaged_snapshots += usize::from(is_damaged);
        let database = self.primary.lock().database(self.id).unwrap();
        let hash = snapshot::hash(&database[..], database.len() as u64).unwrap();
        file.write_all(&[&database[..], &hash].concat()).unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        Ok(())
    }
}
