//! Finds the other streams and clients of a standby, and decides whether a stream may enable auth.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use etcd_client::{Compare, CompareOp};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_model::pipeline::plan::auth::{
    Names, Neighbour, Neighbours, Owners, Share, Store, Tenant, UserSelection, Version, names_of,
};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::AuthState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure};

use super::options::StoredOptions;
use super::owners::StoredOwners;
use super::recent_keys::has_recent_key;
use crate::ReplicaOptions;
use crate::standby::shared::{first_key, more_stream_names};

/// A stream's share of the users and roles, and the record of owners that it is based on.
#[derive(Debug)]
pub struct TenantShare {
    pub share: Share,
    pub stored: StoredOwners,
}

/// What the records of the other known streams show.
struct OtherStreams {
    neighbours: Neighbours,
    /// The ranges that belong to no stream of this primary.
    outside: RangeSet,
}

#[derive(Debug)]
pub struct Tenancy {
    cluster: Cluster,
    stream: String,
    primary: ClusterId,
    scope: Arc<Scope>,
    selection: UserSelection,
    inherited: Names,
    applied: Version,
    /// The streams that have been seen, including this one.
    known: BTreeSet<String>,
    /// True once a key of another client has been found.
    has_residents: bool,
    /// The mod revision of the stream's checkpoint, which guards a write of the record.
    guard: i64,
}

impl Tenancy {
    /// `None` if the stream owns the whole standby.
    pub fn new(cluster: &Cluster, options: &ReplicaOptions, primary: ClusterId) -> Option<Self> {
        let stream = &options.stream;
        let scope = Arc::clone(&options.scope);
        let selection = options.users.unwrap_or_default();
        Self::with(cluster, stream, primary, scope, selection)
    }

    /// Like [`Self::new`], for a command that has the stream's checkpoint.
    pub async fn of_stream(
        cluster: &Cluster,
        stream: &str,
        checkpoint: &Checkpoint,
    ) -> Result<Option<Self>, Fatal> {
        let scope = Arc::new(checkpoint.checked_scope()?);
        if scope.is_whole() {
            return Ok(None);
        }
        let selection = StoredOptions::read(cluster, stream).await?.users;
        Ok(Self::with(cluster, stream, checkpoint.primary, scope, selection))
    }

    fn with(
        cluster: &Cluster,
        stream: &str,
        primary: ClusterId,
        scope: Arc<Scope>,
        selection: UserSelection,
    ) -> Option<Self> {
        (!scope.is_whole()).then(|| Self {
            cluster: cluster.another_connection(),
            stream: stream.to_owned(),
            primary,
            scope,
            selection,
            inherited: Names::new(),
            applied: Version::default(),
            known: BTreeSet::from([stream.to_owned()]),
            has_residents: false,
            guard: 0,
        })
    }

    /// Sets the state in the stream's ledger, which the stream has applied earlier.
    pub fn inherit(&mut self, auth: &AuthState) {
        self.inherited = names_of(auth);
        self.note_applied(auth);
    }

    pub fn selection(&self) -> UserSelection {
        self.selection
    }

    /// The stream's share of `store`, if the primary has `auth`. Read `store` first: a stream
    /// writes its checkpoint before any user, so no user of a new stream goes unexplained.
    pub async fn share(
        &mut self,
        auth: &AuthState,
        store: &Store,
        own_user: &str,
    ) -> Result<TenantShare, Failure> {
        let stored = StoredOwners::read(&self.cluster).await?;
        let neighbours = self.neighbours_by(&stored.owners).await?;
        let tenant = Tenant {
            stream: &self.stream,
            primary: self.primary,
            scope: &self.scope,
            selection: self.selection,
            own_user,
            inherited: &self.inherited,
            applied: self.applied,
            neighbours: &neighbours,
            owners: &stored.owners,
            store,
        };
        Ok(TenantShare { share: tenant.share(auth), stored })
    }

    pub async fn neighbours(&mut self) -> Result<Neighbours, Failure> {
        let stored = StoredOwners::read(&self.cluster).await?;
        self.neighbours_by(&stored.owners).await
    }

    async fn neighbours_by(&mut self, owners: &Owners) -> Result<Neighbours, Failure> {
        self.known.extend(owners.streams().cloned());
        self.find_new_streams().await?;
        loop {
            let OtherStreams { mut neighbours, mut outside } = self.read_streams().await?;
            neighbours.has_residents |=
                self.has_residents || self.scope.is_shared() || owners.has_residents(self.primary);
            let has_key = !neighbours.has_residents
                && (has_recent_key(&self.cluster, &outside).await?
                    || first_key(&self.cluster, &mut outside).await?.is_some());
            if !has_key {
                return Ok(neighbours);
            }
            // The key may belong to a stream that has just started.
            self.has_residents = !self.find_new_streams().await?;
        }
    }

    async fn find_new_streams(&mut self) -> Result<bool, Failure> {
        let new = more_stream_names(&self.cluster, &self.known).await?;
        self.known.extend(new.iter().cloned());
        Ok(!new.is_empty())
    }

    async fn read_streams(&self) -> Result<OtherStreams, Failure> {
        let mut outside = RangeSet::from_iter([KeyRange::from(Bytes::from_static(b"\0"))]);
        outside.remove(&reserved::range());
        let mut remove =
            |scope: &Scope| scope.standby_ranges().iter().for_each(|range| outside.remove(range));
        remove(&self.scope);
        let others = self.known.iter().filter(|name| **name != self.stream);
        let keys = others.map(|name| reserved::checkpoint_key(name)).collect();
        let mut neighbours = Neighbours::default();
        self.cluster
            .read_each(keys, |kv| {
                let (Some(name), Ok(record)) =
                    (reserved::stream_of(kv.key()), StreamRecord::decode(kv.value()))
                else {
                    neighbours.has_residents = true;
                    return;
                };
                let checkpoint = record.checkpoint();
                let is_promoted = matches!(record, StreamRecord::Promoted(_));
                let scope = checkpoint.checked_scope().ok();
                match scope.filter(|scope| {
                    !scope.is_shared() && !is_promoted && checkpoint.primary == self.primary
                }) {
                    Some(scope) => remove(&scope),
                    None => neighbours.has_residents = true,
                }
                let neighbour = Neighbour { primary: checkpoint.primary, is_promoted };
                neighbours.streams.insert(name.to_owned(), neighbour);
            })
            .await?;
        Ok(OtherStreams { neighbours, outside })
    }

    pub(crate) fn set_guard(&mut self, checkpoint_written_at: i64) {
        self.guard = checkpoint_written_at;
    }

    /// Replaces the record. False if another stream has done so since it was read.
    pub(crate) async fn write(
        &self,
        stored: &mut StoredOwners,
        new: Owners,
    ) -> Result<bool, Failure> {
        let key = reserved::checkpoint_key(&self.stream);
        let guard = Compare::mod_revision(key.clone(), CompareOp::Equal, self.guard);
        if stored.replace(&self.cluster, new, Some(guard)).await? {
            return Ok(true);
        }
        let checkpoint = self.cluster.read(&key).await?;
        if checkpoint.is_some_and(|checkpoint| checkpoint.mod_revision == self.guard) {
            Ok(false)
        } else {
            Err(Failure::Refused("another process has taken over the stream".into()))
        }
    }

    pub(crate) fn note_applied(&mut self, auth: &AuthState) {
        self.applied = Version::of(auth);
    }

    pub(crate) fn switch_endpoint(&self) {
        self.cluster.switch_endpoint();
    }
}

/// True if the promotion of a stream with a partial scope may enable auth, as replication would.
pub(crate) async fn may_enable_auth(
    cluster: &Cluster,
    stream: &str,
    primary: ClusterId,
) -> Result<bool, Failure> {
    let selection = StoredOptions::read(cluster, stream).await?.users;
    let owners = StoredOwners::read(cluster).await?.owners;
    Ok(selection == UserSelection::All && !owners.has_residents(primary))
}
