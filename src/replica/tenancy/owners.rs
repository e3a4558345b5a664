//! Reads and replaces the record of which primary owns which users and roles.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_model::pipeline::plan::auth::Owners;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure, RetryTimer};
use serde::de::DeserializeOwned;

const RETRY_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub struct StoredOwners {
    pub owners: Owners,
    /// 0 if the key does not exist.
    mod_revision: i64,
}

impl StoredOwners {
    pub async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        let key = reserved::owners_key();
        let Some(stored) = cluster.read(&key).await? else {
            return Ok(Self::default());
        };
        Ok(Self { owners: decode(&key, &stored.value)?, mod_revision: stored.mod_revision })
    }

    /// Stores `new`. False if the record has changed, or `guard` does not hold.
    pub(super) async fn replace(
        &mut self,
        cluster: &Cluster,
        new: Owners,
        guard: Option<Compare>,
    ) -> Result<bool, Failure> {
        if new == self.owners {
            return Ok(true);
        }
        let key = reserved::owners_key();
        let write = if new == Owners::default() {
            TxnOp::delete(key.as_ref(), None)
        } else {
            TxnOp::put(key.as_ref(), serde_json::json!(new).to_string(), None)
        };
        let unchanged = Compare::mod_revision(key, CompareOp::Equal, self.mod_revision);
        let guards = guard.into_iter().chain([unchanged]);
        let txn = Txn::new().when(Vec::from_iter(guards)).and_then([write]);
        let response = cluster.txn(&txn).await?;
        if response.succeeded() {
            self.owners = new;
            self.mod_revision = response.header().map_or(0, |header| header.revision());
        }
        Ok(response.succeeded())
    }
}

/// Changes the record for a command, while streams may be changing it too.
pub async fn update_owners(cluster: &Cluster, change: impl Fn(&mut Owners)) -> Result<(), Failure> {
    let mut wait = RetryTimer::new(RETRY_FOR);
    loop {
        let mut stored = StoredOwners::read(cluster).await?;
        let mut new = stored.owners.clone();
        change(&mut new);
        if stored.replace(cluster, new, None).await? {
            return Ok(());
        }
        let why = Failure::NotApplied("other streams keep changing it".into());
        if !wait.wait_for_retry("the record of users", &why).await {
            return Err(why);
        }
    }
}

pub(super) fn decode<T: DeserializeOwned>(key: &Bytes, value: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(value).map_err(|error| {
        let key = key.in_quotes();
        let column = error.column();
        let why = message![
            "key {key} of the standby is invalid at byte {column}",
            hint = "upgrade etcd-syncer if a newer version wrote the key, or else delete the key \
                    and restart the streams"
        ];
        Failure::Refused(why)
    })
}
