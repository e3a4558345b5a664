//! Passes an operator's request, such as `allow-deletions`, through the standby to the instance
//! that replicates a ZooKeeper stream. IO.
//!
//! The request is a key with an empty value, and the instance writes its response into that value.
//! The key has a short lease, so that a stale permission to delete cannot apply to a later outage.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::{Mode, Scope};
use etcd_syncer_net::client::{Cluster, Failure, RetryTimer, over};
use etcd_syncer_replica::standby::lock_lease_id;
use etcd_syncer_replica::standby::shared::stream_names;
use strum::IntoEnumIterator as _;
use tokio_util::sync::CancellationToken;

const TTL_SECONDS: i64 = 3;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
pub enum Request {
    /// Report which deletions are held back, and why.
    Describe,
    AllowDeletions,
    Compare,
    /// Take over the unclaimed keys that shadow nodes.
    Take,
}

/// A request that has no response yet.
pub(super) struct PendingRequest {
    pub(super) request: Request,
    /// The revision at which the request was written.
    pub(super) revision: i64,
}

/// Returns the scope of a ZooKeeper stream, or `None` if the standby has no ZooKeeper stream under
/// any name.
pub async fn scope_of(standby: &Cluster, stream: &str) -> Result<Option<Scope>, Fatal> {
    let mut others = Vec::new();
    for name in stream_names(standby).await? {
        let stored = standby.read(&reserved::checkpoint_key(&name)).await?;
        match stored.map(|stored| Checkpoint::decode(&stored.value)) {
            Some(Ok(found)) if found.scope.mode != Mode::ZooKeeper => {}
            Some(Ok(found)) if name == stream => {
                return Scope::new(found.scope)
                    .map(Some)
                    .map_err(|error| Fatal::new(Cause::ForeignCheckpoint, error));
            }
            Some(Ok(_)) => others.push(name),
            Some(Err(error)) if name == stream => {
                return Err(Fatal::new(Cause::ForeignCheckpoint, error.to_string()));
            }
            Some(Err(_)) | None => {}
        }
    }
    if others.is_empty() {
        return Ok(None);
    }
    Err(fatal![
        Cause::Failed,
        "the standby has no ZooKeeper stream {stream:?}",
        hint = format!("pass --stream {}", others.join(" or "))
    ])
}

fn prefix(stream: &str) -> String {
    reserved::stream_prefix(stream) + "request/"
}

impl Request {
    fn key(self, stream: &str) -> Bytes {
        format!("{}{self}", prefix(stream)).into()
    }

    /// Sends the request and returns the running instance's response. Withdraws the request on
    /// `stop`.
    pub async fn send(
        self,
        standby: &Cluster,
        stream: &str,
        stop: &CancellationToken,
    ) -> Result<Message, Fatal> {
        if !standby.has_lease(lock_lease_id(stream)).await? {
            return Err(fatal![
                Cause::Failed,
                "no instance is running for stream {stream:?}",
                hint = "start etcd-syncer for this stream first"
            ]);
        }
        let key = self.key(stream);
        let lease = LeaseId(fastrand::i64(1..));
        for granted in standby.grant(&[(lease, TTL_SECONDS)]).await {
            granted?;
        }
        let put = TxnOp::put(key.as_ref(), "", Some(PutOptions::new().with_lease(lease.0)));
        standby.txn(&Txn::new().and_then([put])).await?;
        let mut wait = RetryTimer::new(RESPONSE_TIMEOUT);
        let mut response = None;
        let why = "the instance responds after it has read the whole tree";
        let mut keeps_waiting = true;
        while response.is_none() && keeps_waiting {
            let pause = stop.run_until_cancelled(wait.wait_for_retry("the active instance", &why));
            keeps_waiting = pause.await == Some(true);
            standby.renew(&[lease]).await?;
            response = standby.read(&key).await?.filter(|stored| !stored.value.is_empty());
        }
        standby.revoke(&[lease]).await?;
        let response = response.ok_or_else(|| {
            fatal![
                Cause::Failed,
                "the active instance did not respond, so the request was withdrawn",
                hint = "check `etcd-syncer status`"
            ]
        })?;
        Ok(Message::decode(&String::from_utf8_lossy(&response.value)))
    }

    pub(super) async fn next(
        standby: &Cluster,
        stream: &str,
    ) -> Result<Option<PendingRequest>, Failure> {
        let range = BoundedRange::unchecked(KeyRange::prefix(&prefix(stream).into()));
        let options = over(&range, GetOptions::new());
        let found = standby.get(range.start(), options).await?;
        let mut open = found.kvs().iter().filter(|kv| kv.value().is_empty());
        Ok(open.find_map(|kv| {
            Some(PendingRequest {
                request: Self::iter().find(|request| request.key(stream) == kv.key())?,
                revision: kv.mod_revision(),
            })
        }))
    }

    pub(super) async fn respond(
        self,
        standby: &Cluster,
        stream: &str,
        revision: i64,
        text: &str,
    ) -> Result<(), Failure> {
        let key = self.key(stream);
        let is_open = Compare::mod_revision(key.as_ref(), CompareOp::Equal, revision);
        let put = TxnOp::put(key.as_ref(), text, Some(PutOptions::new().with_ignore_lease()));
        standby.txn(&Txn::new().when([is_open]).and_then([put])).await.map(drop)
    }
}

/// The error for a standby that has no stream from ZooKeeper.
pub fn no_stream() -> Fatal {
    fatal![Cause::Failed, "the standby has no stream from ZooKeeper", hint = "start one first"]
}

/// Asks the running instance for the stream's state.
pub async fn describe(standby: &Cluster, stream: &str) -> Result<Message, Fatal> {
    let state = Request::Describe.send(standby, stream, &CancellationToken::new()).await?;
    Ok(message!["stream {stream:?}: ", state])
}
