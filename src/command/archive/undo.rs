//! Puts keys of a past state back on a running cluster. IO.
//!
//! Each put is conditional on the key's mod revision at the preview, so a retry or a late copy
//! overwrites nothing. Keys are read one by one, because a range would block the cluster's writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse};
use itertools::Itertools as _;

use crate::archive::read::{PastState, Selection};
use crate::client::{Cluster, Failure, parse_alarm};
use crate::etcd::ids::LeaseId;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline::resolve::KeyMeta;
use crate::pipeline::{freeze, reserved};

/// Half of etcd's default for `--max-txn-ops`, and a third of that for `--max-request-bytes`.
const BATCH_KEYS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 512 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoState {
    /// The key does not exist, and is to be created.
    Missing,
    /// The key has another value or lease, and is to be overwritten.
    Differs,
    Restored,
    Unchanged,
    /// The key differs, and only missing keys are wanted.
    Kept,
    LeaseExpired,
    /// A client has changed the key since the preview.
    Conflict,
}

impl UndoState {
    #[must_use]
    pub fn is_pending(self) -> bool {
        matches!(self, Self::Missing | Self::Differs)
    }
}

#[derive(Debug)]
pub struct UndoItem<'a> {
    pub key: &'a [u8],
    pub state: UndoState,
    wanted: &'a KeyMeta,
    /// The mod revision at the preview; 0 for a missing key.
    seen: i64,
}

pub struct Undo<'a> {
    past: &'a PastState,
    cluster: &'a Cluster,
    /// In the order of their creation, so that a controller finds an owner before its dependents.
    pub items: Vec<UndoItem<'a>>,
}

fn is_as_before(past: &PastState, live: &KeyValue) -> bool {
    let now = (
        past.state.digest_key().digest(live.value()),
        LeaseId(live.lease()),
    );
    past.state
        .key(live.key())
        .is_some_and(|it| (it.digest, it.lease) == now)
}

impl<'a> Undo<'a> {
    /// Changes nothing.
    pub async fn preview(
        past: &'a PastState,
        cluster: &'a Cluster,
        selection: &Selection,
        is_missing_only: bool,
    ) -> Result<Self, Fatal> {
        let keys = past.state.keys().filter(|it| selection.contains(it.0));
        let keys = keys.sorted_by_key(|it| it.1.created).collect_vec();
        if keys.is_empty() {
            let text = format!(
                "no selected key existed at revision {}; hint: check the selection and the time",
                past.state.position().revision
            );
            return Err(Fatal::new(Cause::Failed, text).with_id("nothing-selected"));
        }
        let (names, mut live) = (
            keys.iter().map(|it| Bytes::copy_from_slice(it.0)),
            BTreeMap::new(),
        );
        let reading = cluster.read_each(names.collect(), |found| {
            let state = match (is_as_before(past, &found), is_missing_only) {
                (true, _) => UndoState::Unchanged,
                (false, true) => UndoState::Kept,
                (false, false) => UndoState::Differs,
            };
            live.insert(found.key().to_vec(), (state, found.mod_revision()));
        });
        reading.await.map_err(|it| cluster.fatal("read", &it))?;
        let items = keys.into_iter().map(|(key, wanted)| {
            let (state, seen) = live.remove(key).unwrap_or((UndoState::Missing, 0));
            UndoItem {
                key,
                state,
                wanted,
                seen,
            }
        });
        let mut undo = Self {
            past,
            cluster,
            items: items.collect(),
        };
        undo.skip_expired_leases().await?;
        Ok(undo)
    }

    /// After a move, a configuration file still calls the old primary its primary. A user with
    /// permissions for a prefix only may be unable to tell.
    pub async fn check_is_primary(&self, stream: &str) -> Result<(), Fatal> {
        let cluster = self.cluster;
        let unless_denied = |failure: Failure| match failure.is_access_denied() {
            true => Ok(false),
            false => Err(cluster.fatal("read", &failure)),
        };
        let is_frozen = cluster.try_status().await.map(|status| {
            status
                .errors()
                .iter()
                .filter_map(|it| parse_alarm(it))
                .any(|it| freeze::is_member(it.0))
        });
        let is_standby = cluster
            .read(&reserved::checkpoint_key(stream))
            .await
            .map(|stored| {
                // The record of a promotion is no checkpoint.
                let scope =
                    stored.and_then(|it| Checkpoint::decode(&it.value).ok()?.checked_scope().ok());
                scope.is_some_and(|scope| {
                    self.items
                        .iter()
                        .any(|it| scope.to_primary(&Bytes::copy_from_slice(it.key)).is_some())
                })
            });
        let what = match (
            is_frozen.or_else(unless_denied)?,
            is_standby.or_else(unless_denied)?,
        ) {
            (true, _) => "is frozen, because its clients were moved",
            (_, true) => "is a standby of these keys",
            (false, false) => return Ok(()),
        };
        let text = format!(
            "the cluster at {} {what}; hint: set --primary-endpoints to the current primary, or \
             add --reverse to --config",
            cluster.endpoint()
        );
        Err(Fatal::new(Cause::Failed, text).with_id("not-the-primary"))
    }

    /// A lock or a registration must not outlive its owner. Returns whether any key was skipped.
    async fn skip_expired_leases(&mut self) -> Result<bool, Fatal> {
        let pending = self.items.iter().filter(|it| it.state.is_pending());
        let leases: BTreeSet<_> = pending
            .map(|it| it.wanted.lease)
            .filter(|it| it.0 != 0)
            .collect();
        let ttls = self
            .cluster
            .granted_ttls(leases.into_iter().collect())
            .await;
        let ttls = ttls.map_err(|it| self.cluster.fatal("read the leases of", &it))?;
        for item in self.items.iter_mut().filter(|it| it.state.is_pending()) {
            if ttls.get(&item.wanted.lease) == Some(&None) {
                item.state = UndoState::LeaseExpired;
            }
        }
        Ok(ttls.values().any(Option::is_none))
    }

    /// After an error, the items still show what was written.
    pub async fn apply(&mut self) -> Result<(), Fatal> {
        let (mut next, mut keys_max) = (0, BATCH_KEYS_MAX);
        loop {
            let (places, puts) = self.batch(next, keys_max)?;
            let Some(last) = places.last() else {
                return Ok(());
            };
            match self.cluster.txn(&Txn::new().and_then(puts)).await {
                Ok(response) => {
                    for (place, response) in places.iter().zip(response.op_responses()) {
                        self.items[*place].state = self.outcome(&response);
                    }
                    next = last + 1;
                }
                Err(Failure::LeaseNotFound(_)) if self.skip_expired_leases().await? => {}
                Err(Failure::TooLarge(_) | Failure::TooManyOps(_)) if places.len() > 1 => {
                    keys_max = places.len() / 2;
                }
                Err(failure) => {
                    let hint = "; hint: fix the cause, and run the command again";
                    return Err(self.cluster.fatal("write to", &failure).followed_by(hint));
                }
            }
        }
    }

    fn batch(&self, first: usize, keys_max: usize) -> Result<(Vec<usize>, Vec<TxnOp>), Fatal> {
        let (mut places, mut puts, mut bytes) = (Vec::new(), Vec::new(), 0);
        let pending = self
            .items
            .iter()
            .enumerate()
            .skip(first)
            .filter(|it| it.1.state.is_pending());
        for (place, item) in pending.take(keys_max) {
            let value = self.past.value(item.wanted)?;
            bytes += 3 * item.key.len() + value.len();
            if bytes > BATCH_BYTES_MAX && !puts.is_empty() {
                break;
            }
            let lease = PutOptions::new().with_lease(item.wanted.lease.0);
            let put = Txn::new()
                .when([Compare::mod_revision(item.key, CompareOp::Equal, item.seen)])
                .and_then([TxnOp::put(item.key, value, Some(lease))])
                .or_else([TxnOp::get(item.key, None)]);
            places.push(place);
            puts.push(TxnOp::txn(put));
        }
        Ok((places, puts))
    }

    /// A comparison also fails if an earlier attempt, whose response was lost, has written the key.
    fn outcome(&self, response: &TxnOpResponse) -> UndoState {
        let has_key = |read: &TxnOpResponse| {
            let is_wanted = |it| is_as_before(self.past, it);
            matches!(read, TxnOpResponse::Get(it) if it.kvs().iter().any(is_wanted))
        };
        let is_restored = matches!(response, TxnOpResponse::Txn(it)
            if it.succeeded() || it.op_responses().iter().any(has_key));
        if is_restored {
            UndoState::Restored
        } else {
            UndoState::Conflict
        }
    }
}
