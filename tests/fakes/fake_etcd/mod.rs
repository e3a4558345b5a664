//! An etcd cluster of one member in memory: keys, leases, roles, alarms, a raft log,
//! snapshots, restarts, a learner. It serves gRPC, so etcd-syncer's own client talks to it.
//! `tests/real/fake_etcd_suite.rs` holds it to real etcd.

pub mod auth;
pub mod grpc;
mod membership;
mod snapshot;
pub mod store;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use etcd_client::proto::{PbResponseHeader, PbTxnResponse};
use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RequestHeader, RequestOp, TxnRequest,
};
use prost::Message as _;
use tokio::time::Instant;
use tonic::Status;

use self::store::Store;

pub const MEMBER: u64 = 1;
pub const LEARNER: u64 = 2;
/// Follows from etcd's default election timeout.
const TTL_MIN: i64 = 2;
/// A new leader adds its election timeout to every lease.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How often etcd revokes expired leases.
const EXPIRE_EVERY: Duration = Duration::from_millis(500);

/// A handle to the cluster.
#[derive(Clone)]
pub struct FakeEtcd(Arc<Mutex<Member>>);

/// A clone serves as a backup.
#[derive(Clone)]
pub struct Member {
    pub cluster_id: u64,
    pub version: &'static str,
    pub is_running: bool,
    /// Counts the starts, each of which ends all streams.
    starts: u64,
    pub term: u64,
    /// The term and the data of each entry, from index 1 on.
    pub log: Vec<(u64, Bytes)>,
    pub store: Store,
    pub auth: auth::Auth,
    /// When each revision was created.
    pub times: BTreeMap<i64, Instant>,
    leases: BTreeMap<i64, Lease>,
    pub alarms: BTreeSet<(u64, AlarmType)>,
    /// The types of alarm that reject requests. Up to etcd 3.5, these can differ from `alarms`.
    effective: BTreeSet<AlarmType>,
    /// The peer URLs of the one learner that etcd admits. Its id is `LEARNER`.
    pub learner: Option<Vec<String>>,
    /// Notified of each entry, stop and start.
    pub changed: tokio::sync::watch::Sender<()>,
}

#[derive(Clone, Copy)]
struct Lease {
    ttl: i64,
    expires_at: Instant,
}

pub enum Renewal {
    Renewed {
        ttl: i64,
    },
    NotFound,
    /// etcd waits until an expired lease is revoked, which a frozen cluster never does.
    Hangs,
}

impl Lease {
    fn starting_now(ttl: i64) -> Self {
        let expires_at = Instant::now() + Duration::from_secs(ttl.unsigned_abs());
        Self { ttl, expires_at }
    }
}

impl FakeEtcd {
    /// Starts an empty cluster, and the task that revokes its expired leases.
    pub fn start(cluster_id: u64, version: &'static str) -> Self {
        let etcd = Self(Arc::new(Mutex::new(Member::empty(cluster_id, version))));
        etcd.lock().start();
        let expiring = etcd.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(EXPIRE_EVERY).await;
                expiring.lock().revoke_expired();
            }
        });
        etcd
    }

    pub fn lock(&self) -> MutexGuard<'_, Member> {
        self.0.try_lock().expect("only one thread uses the cluster")
    }
}

impl Member {
    pub fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        Some(self.store.keys.get(key)?.value.clone())
    }

    fn empty(cluster_id: u64, version: &'static str) -> Self {
        Self {
            cluster_id,
            version,
            is_running: false,
            starts: 0,
            term: 1,
            log: vec![(1, Bytes::new())],
            store: Store::new(),
            auth: auth::Auth::unused(),
            times: BTreeMap::new(),
            leases: BTreeMap::new(),
            alarms: BTreeSet::new(),
            effective: BTreeSet::new(),
            learner: None,
            changed: tokio::sync::watch::Sender::default(),
        }
    }

    pub fn stop(&mut self) {
        self.is_running = false;
        self.changed.send_replace(());
    }

    /// Starts the member, or restarts it.
    pub fn start(&mut self) {
        (self.is_running, self.starts, self.term) = (true, self.starts + 1, self.term + 1);
        self.log.push((self.term, Bytes::new()));
        for lease in self.leases.values_mut() {
            lease.expires_at = Lease::starting_now(lease.ttl).expires_at + ELECTION_TIMEOUT;
        }
        self.effective = self.alarm_types();
        self.changed.send_replace(());
    }

    /// Deletes the data directory and starts the member with its old flags, which keeps its ids.
    pub fn rebuild(&mut self) {
        *self = Self {
            starts: self.starts,
            changed: self.changed.clone(),
            ..Self::empty(self.cluster_id, self.version)
        };
        self.start();
    }

    /// Like `rebuild`, from a snapshot: the log starts again, and the alarms return too.
    pub fn restore(&mut self, backup: &Self) {
        self.rebuild();
        self.store = backup.store.clone();
        self.auth = backup.auth.clone();
        self.leases = backup.leases.clone();
        self.alarms = backup.alarms.clone();
        self.start();
    }

    /// True if no key can change.
    pub fn is_frozen(&self) -> bool {
        self.effective.contains(&AlarmType::Corrupt)
    }

    pub fn accepts_writes(&self) -> bool {
        self.is_running && self.effective.is_empty()
    }

    /// `None` if the lease does not exist.
    pub fn granted_ttl(&self, lease: i64) -> Option<i64> {
        self.leases.get(&lease).map(|lease| lease.ttl)
    }

    fn header(&self) -> Option<PbResponseHeader> {
        Some(PbResponseHeader {
            cluster_id: self.cluster_id,
            member_id: MEMBER,
            revision: self.store.revision,
            raft_term: self.term,
        })
    }

    fn alarm_types(&self) -> BTreeSet<AlarmType> {
        self.alarms.iter().map(|(_, kind)| *kind).collect()
    }

    /// Adds a request to the log, which also contains those that an alarm rejects.
    fn append(&mut self, fill: impl FnOnce(&mut InternalRaftRequest)) {
        let mut header = RequestHeader { id: self.log.len() as u64, ..RequestHeader::default() };
        if self.auth.is_enabled {
            (header.username, header.auth_revision) = (auth::ROOT.to_owned(), self.auth.revision);
        }
        let mut request =
            InternalRaftRequest { header: Some(header), ..InternalRaftRequest::default() };
        fill(&mut request);
        self.log.push((self.term, request.encode_to_vec().into()));
        self.changed.send_replace(());
    }

    fn check_alarms(&self, needs_space: bool) -> Result<(), Status> {
        if self.is_frozen() {
            return Err(Status::data_loss("etcdserver: corrupt cluster"));
        }
        if needs_space && self.effective.contains(&AlarmType::Nospace) {
            let text = "etcdserver: mvcc: database space exceeded";
            return Err(Status::resource_exhausted(text));
        }
        Ok(())
    }

    fn note_time(&mut self) {
        let revision = self.times.entry(self.store.revision);
        revision.or_insert_with(Instant::now);
    }

    pub fn txn(&mut self, txn: &TxnRequest) -> Result<PbTxnResponse, Status> {
        store::check_size(txn)?;
        if !store::is_read_only(txn) {
            self.append(|entry| entry.txn = Some(txn.clone()));
            self.check_alarms(store::has_put(txn))?;
        }
        let leases = &self.leases;
        let response = self.store.txn(txn, &|lease| leases.contains_key(&lease))?;
        self.note_time();
        Ok(PbTxnResponse { header: self.header(), ..response })
    }

    /// Applies one operation as a transaction.
    fn apply(&mut self, request: Request) -> Result<PbTxnResponse, Status> {
        let request = Some(request);
        self.txn(&TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() })
    }

    pub fn put(&mut self, key: &str, value: &str, lease: i64) -> Result<(), Status> {
        let put = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease,
            ..PutRequest::default()
        };
        self.apply(Request::RequestPut(put)).map(drop)
    }

    pub fn delete(&mut self, key: &str) -> Result<(), Status> {
        let delete =
            DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
        self.apply(Request::RequestDeleteRange(delete)).map(drop)
    }

    pub fn compact(&mut self, revision: i64) -> Result<(), Status> {
        let physical = false;
        self.append(|entry| entry.compaction = Some(CompactionRequest { revision, physical }));
        self.check_alarms(false)?;
        self.store.compact(revision)
    }

    /// Returns the granted TTL.
    pub fn grant(&mut self, id: i64, ttl: i64) -> Result<i64, Status> {
        assert_ne!(id, 0, "the fake chooses no lease id");
        self.append(|entry| entry.lease_grant = Some(LeaseGrantRequest { ttl, id }));
        self.check_alarms(true)?;
        if self.leases.contains_key(&id) {
            let text = "etcdserver: lease already exists";
            return Err(Status::failed_precondition(text));
        }
        let ttl = ttl.max(TTL_MIN);
        self.leases.insert(id, Lease::starting_now(ttl));
        Ok(ttl)
    }

    fn revoke(&mut self, id: i64) -> Result<(), Status> {
        self.append(|entry| entry.lease_revoke = Some(LeaseRevokeRequest { id }));
        self.check_alarms(false)?;
        self.leases.remove(&id).ok_or_else(store::lease_not_found)?;
        self.store.delete_leased(id);
        self.note_time();
        Ok(())
    }

    pub fn renew(&mut self, id: i64) -> Renewal {
        let is_frozen = self.is_frozen();
        match self.leases.get_mut(&id) {
            Some(lease) if lease.expires_at > Instant::now() => {
                *lease = Lease::starting_now(lease.ttl);
                Renewal::Renewed { ttl: lease.ttl }
            }
            Some(_) if is_frozen => Renewal::Hangs,
            Some(_) => {
                self.revoke_expired();
                Renewal::NotFound
            }
            None => Renewal::NotFound,
        }
    }

    fn revoke_expired(&mut self) {
        if !self.is_running || self.is_frozen() {
            return;
        }
        let now = Instant::now();
        let mut expired = self.leases.clone();
        expired.retain(|_, lease| lease.expires_at <= now);
        for id in expired.into_keys() {
            self.revoke(id).expect("an expired lease is revoked");
        }
    }

    /// Returns the alarms that the response lists.
    pub fn alarm(
        &mut self,
        action: AlarmAction,
        member_id: u64,
        kind: AlarmType,
    ) -> Vec<(u64, AlarmType)> {
        let request = AlarmRequest { action: action as i32, member_id, alarm: kind as i32 };
        self.append(|entry| entry.alarm = Some(request));
        let alarm = (member_id, kind);
        let before = self.alarm_types();
        match action {
            AlarmAction::Get => return self.alarms.iter().copied().collect(),
            AlarmAction::Activate => drop(self.alarms.insert(alarm)),
            AlarmAction::Deactivate if self.alarms.remove(&alarm) => {}
            AlarmAction::Deactivate => return Vec::new(),
        }
        tracing::info!("cluster {:x}: {action:?} {alarm:x?}", self.cluster_id);
        let after = self.alarm_types();
        if !self.version.starts_with("3.5.") {
            self.effective = after;
        } else if after != before {
            // The first alarm of a type replaces the other type, and the last one lifts both.
            self.effective = &after - &before;
        }
        vec![alarm]
    }
}

/// The metrics of a member that counts no rejected writes. Tests on real etcd cover the counters.
pub fn metrics() -> String {
    format!("etcd_server_id{{server_id=\"{MEMBER:x}\"}} 1\n")
}
