//! The watch source's client for the primary: connections, the range that the user may read, and
//! the reads that accompany a watch. IO.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::{GetOptions, GetResponse};
use etcd_syncer_base::etcd::ids::{ClusterId, Revision};
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure, KnownError, Responder, Role, Watch, over};
use etcd_syncer_replica::PrimaryAuth;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Interruption, WatchProgress};
use crate::primary_auth::root_login;

const CONTACT_EVERY: Duration = Duration::from_millis(1_500);
/// Such a database has about 10,000 keys at most.
const SMALL_DATABASE_BYTES: u64 = 1 << 20;

/// Clones share one connection.
#[derive(Clone)]
pub struct WatchedPrimary {
    pub id: ClusterId,
    pub cluster: Arc<Cluster>,
    pub progress: watch::Sender<WatchProgress>,
    /// The watch is closed when more than this many bytes are received but not yet written.
    pub held_bytes_max: usize,
    /// Size limit for a snapshot, or for all pages of a copy, written to a file.
    pub snapshot_bytes_max: u64,
    /// The endpoints are known to expose only a namespace, so snapshots cannot be used.
    pub is_namespace: bool,
    client: ClusterConfig,
    pub(super) scope: Scope,
    /// All keys, or the smallest range that covers the scope if the user may not read all keys.
    pub(super) range: KeyRange,
    /// Shared by all clones. Empty until the keys have been copied.
    pub(super) landmarks: watch::Sender<Landmarks>,
}

pub(super) struct OpenedWatch {
    pub(super) watch: Watch,
    /// The primary's revision when the watch was opened.
    pub(super) head: Revision,
}

struct RangeSummary {
    /// The number of keys in the range.
    count: usize,
    /// Whether the request returned any key.
    has_keys: bool,
}

impl WatchedPrimary {
    /// Tries each endpoint once, and determines which keys the user may read.
    pub async fn discover(client: &ClusterConfig, scope: &Scope) -> Result<Self, Interruption> {
        let cluster = client.cluster(Role::PRIMARY, Duration::ZERO);
        let mut found = readable_range(&cluster, scope).await;
        for _ in 1..client.endpoints.len() {
            if found.as_ref().is_err_and(Failure::is_retryable) {
                cluster.switch_endpoint();
                found = readable_range(&cluster, scope).await;
            }
        }
        let range = found.map_err(|failure| {
            if failure.is_permission_denied() {
                Interruption::Refused(no_readable_range(&client.user, scope))
            } else {
                failure.into()
            }
        })?;
        Ok(Self {
            id: cluster.read_header_via_key(range.start()).await?.cluster,
            cluster: Arc::new(cluster),
            progress: watch::Sender::default(),
            held_bytes_max: 256 << 20,
            snapshot_bytes_max: u64::MAX,
            is_namespace: false,
            client: client.clone(),
            scope: scope.clone(),
            range,
            landmarks: watch::Sender::new(Landmarks::unavailable()),
        })
    }

    /// Returns a clone with its own connection: over TLS, large reads starve a watch on the same
    /// connection (etcd issue 15402).
    #[must_use]
    pub(super) fn with_own_connection(&self) -> Self {
        Self { cluster: Arc::new(self.connect()), ..self.clone() }
    }

    /// Returns a new connection that tries the current endpoint first.
    pub(super) fn connect(&self) -> Cluster {
        let mut client = self.client.clone();
        client.endpoints.sort_by_key(|endpoint| endpoint != self.cluster.endpoint());
        client.cluster(Role::PRIMARY, Duration::ZERO)
    }

    pub fn sees_all_keys(&self) -> bool {
        self.range == all_keys() && !self.is_namespace
    }

    /// Describes the guarantees that are lost if not all keys are visible.
    pub fn limitations(&self) -> Option<Message> {
        if self.is_namespace {
            return Some(
                "--primary-endpoints exposes only a namespace, so the standby does not preserve \
                 revisions, and a lost event is detected only by a later audit"
                    .into(),
            );
        }
        (!self.sees_all_keys()).then(|| {
            message![
                "only the keys in scope are watched, so the standby does not preserve revisions, \
                 and a lost event is detected only by a later audit",
                hint = "grant --primary-user permission to read all keys"
            ]
        })
    }

    /// `None` if the primary has auth disabled.
    pub async fn auth(&self) -> Result<Option<PrimaryAuth>, Message> {
        let reading = async {
            let Some(root) = root_login(&self.cluster).await? else {
                return Ok(None);
            };
            match self.cluster.try_listing_users().await {
                Err(failure) if failure.is_access_denied() => Ok(Some(PrimaryAuth::Hidden)),
                listed => listed.map(|()| Some(PrimaryAuth::Replicated { root })),
            }
        };
        reading.await.map_err(|failure| {
            self.cluster.switch_endpoint();
            failure.detail()
        })
    }

    /// Returns the primary's current revision, from a linearizable read.
    pub async fn head(&self) -> Result<Revision, Interruption> {
        Ok(Revision(self.head_with_member().await?.revision))
    }

    /// Like `head`, but also returns the responding member. That member has every entry committed
    /// before the call.
    pub(super) async fn head_with_member(&self) -> Result<Responder, Interruption> {
        let count_only = GetOptions::new().with_count_only();
        let response = self.cluster.get(self.range.start(), count_only).await?;
        let responder = Responder::of(response.header())
            .map_err(|_| Interruption::Unreachable("a response has no header".into()))?;
        if responder.cluster != self.id {
            return Err(Interruption::OtherCluster { found: responder.cluster, expected: self.id });
        }
        Ok(responder)
    }

    /// Polls for a freeze, which produces no event. Also keeps the lag up to date while no watch is
    /// open, so that a long comparison is not mistaken for an unreachable primary.
    pub async fn poll_status(&self) -> Infallible {
        let primary = self.with_own_connection();
        loop {
            tokio::time::sleep(CONTACT_EVERY).await;
            let queried_at = Instant::now();
            let (Ok(head), Ok(status)) = tokio::join!(primary.head(), primary.status()) else {
                // The watch reports an unreachable primary.
                primary.cluster.switch_endpoint();
                continue;
            };
            let alarms = status.iter().flat_map(|status| &status.alarms);
            let frozen_by = alarms.map(|(member, _)| *member).find(|id| freeze::is_member(*id));
            self.progress.send_modify(|progress| {
                progress.note_head(head, queried_at);
                progress.frozen_by = frozen_by;
            });
        }
    }

    /// True if the primary may have too many keys for one request, and a snapshot can list them.
    pub(super) async fn is_large(&self) -> Result<bool, Failure> {
        let status = self.status().await?.filter(|_| self.sees_all_keys());
        Ok(status.is_some_and(|status| status.used_bytes > SMALL_DATABASE_BYTES))
    }

    /// Checks that a watch can be opened, and returns the revision at which it opened.
    pub async fn try_watch(&self) -> Result<Revision, Interruption> {
        Ok(self.open_watch(None).await?.head)
    }

    /// Distinguishes a watch that fails to open from a primary that does not respond at all.
    pub(super) async fn open_watch(
        &self,
        from: Option<Revision>,
    ) -> Result<OpenedWatch, Interruption> {
        match self.cluster.watch(&self.range, from).await.map_err(Interruption::from) {
            Err(Interruption::Unreachable(why)) if self.head().await.is_ok() => {
                Err(Interruption::NoWatch(why))
            }
            opened => opened.map(|(watch, head)| OpenedWatch { watch, head }),
        }
    }

    /// Returns `None` if the revision is compacted.
    pub(super) async fn read_at(
        &self,
        range: &BoundedRange,
        revision: Revision,
        options: GetOptions,
    ) -> Result<Option<GetResponse>, Failure> {
        let options = over(range, options).with_revision(revision.0);
        match self.cluster.get_large(range.start(), options).await {
            Err(Failure::AlreadyDone(_)) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Sends the request for each part of `range`. Returns `None` if the revision is compacted.
    async fn read_parts_at(
        &self,
        range: &KeyRange,
        revision: Revision,
        options: GetOptions,
    ) -> Result<Option<RangeSummary>, Failure> {
        let mut count = 0;
        let mut has_keys = false;
        let parts = self.landmarks.borrow().split(range);
        for part in parts {
            let Some(response) = self.read_at(&part, revision, options.clone()).await? else {
                return Ok(None);
            };
            count += usize::try_from(response.count()).unwrap_or_default();
            has_keys |= !response.kvs().is_empty();
        }
        Ok(Some(RangeSummary { count, has_keys }))
    }

    /// Whether no watched key was written or deleted between revision `earlier`, which had `count`
    /// keys, and `revision`. `None` if `revision` is compacted. The member reads every key.
    pub(super) async fn is_same_at(
        &self,
        revision: Revision,
        earlier: Revision,
        count: usize,
    ) -> Result<Option<bool>, Failure> {
        let newer =
            GetOptions::new().with_keys_only().with_limit(1).with_min_mod_revision(earlier.0 + 1);
        let now = self.read_parts_at(&self.range, revision, newer).await?;
        Ok(now.map(|newer| !newer.has_keys && newer.count == count))
    }

    /// Returns the number of watched keys, or `None` if the revision is compacted.
    pub async fn count_at(&self, revision: Revision) -> Result<Option<usize>, Failure> {
        self.count_in(&self.range, revision).await
    }

    pub(super) async fn count_in(
        &self,
        range: &KeyRange,
        revision: Revision,
    ) -> Result<Option<usize>, Failure> {
        let options = GetOptions::new().with_count_only();
        let read = self.read_parts_at(range, revision, options).await?;
        Ok(read.map(|summary| summary.count))
    }

    pub(super) async fn has_revision(&self, revision: Revision) -> Result<bool, Failure> {
        let key = BoundedRange::single(self.range.start());
        let count_only = GetOptions::new().with_count_only();
        Ok(revision.0 > 0 && self.read_at(&key, revision, count_only).await?.is_some())
    }

    /// Finds the compact revision by binary search between `known` and `replicated`. Only a watch
    /// from a past revision would report it directly, and that makes the member read its whole
    /// history if nothing is compacted.
    pub(super) async fn compact_revision(
        &self,
        known: Revision,
        replicated: Revision,
    ) -> Result<Revision, Failure> {
        let mut compacted = known.0.max(1);
        let mut available = replicated.0;
        if self.has_revision(Revision(compacted)).await? {
            return Ok(known);
        }
        while available - compacted > 1 {
            let middle = compacted.midpoint(available);
            if self.has_revision(Revision(middle)).await? {
                available = middle;
            } else {
                compacted = middle;
            }
        }
        Ok(Revision(available))
    }
}

fn no_readable_range(user: &str, scope: &Scope) -> Message {
    let prefixes = scope.prefixes();
    message![
        "user {user:?} has no permission to read a single range that covers all keys in scope \
         ({prefixes})",
        hint = "grant one of the user's roles permission to read all keys",
        hint = "or skip the seed and run one stream per readable prefix, each with its own \
                --include-prefix"
    ]
}

/// etcd checks the permission first, and then rejects a future revision without walking the range.
/// The read is linearizable, because grpc-proxy serves others from a cache that all users share.
async fn try_reading(cluster: &Cluster, range: &KeyRange) -> Result<(), Failure> {
    let options = over(&BoundedRange::unchecked(range.clone()), GetOptions::new())
        .with_count_only()
        .with_revision(i64::MAX);
    match cluster.get(range.start(), options).await {
        Err(failure) if !failure.is(KnownError::FUTURE_REVISION) => Err(failure),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) fn all_keys() -> KeyRange {
    KeyRange::from(Bytes::from_static(b"\0"))
}

async fn readable_range(cluster: &Cluster, scope: &Scope) -> Result<KeyRange, Failure> {
    let denied = match try_reading(cluster, &all_keys()).await {
        Err(failure) if failure.is_permission_denied() => failure,
        read => return read.map(|()| all_keys()),
    };
    // Use one range: separate watches have no common order, and would split revisions.
    let parts = scope.parts().map(|(part, _)| part.clone());
    let hull = parts.reduce(|hull, part| hull.hull(&part)).ok_or(denied)?;
    try_reading(cluster, &hull).await?;
    Ok(hull)
}
