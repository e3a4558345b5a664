//! The loads of the benchmark's "lag" part, each at a fixed rate.

use std::time::Duration;

use anyhow::Result;
use etcd_client::{Client, Compare, CompareOp, PutOptions, Txn, TxnOp};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::load::value;

const WRITES_PER_SECOND: u32 = 500;
const REGISTRATIONS_PER_SECOND: u32 = 200;
const REGISTERED_FOR: Duration = Duration::from_secs(1);
/// Half of the sessions wait for the lock at any time.
const SESSIONS: u32 = 16;
const OBJECTS: u32 = 1_000;
const TTL: i64 = 3_600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Traffic {
    NewKeys,
    HotKey,
    BusyLock,
    /// Each is a lease and a key with its name, and ends after a second.
    Registrations,
    /// Conditional updates of objects of 2 KB.
    Kubernetes,
}

impl Traffic {
    /// Starts each step on time, whether or not the earlier ones have finished.
    pub(crate) async fn run(self, primary: &Client, time: Duration) -> Result<()> {
        for session in 1..=SESSIONS {
            let options = etcd_client::LeaseGrantOptions::new().with_id(session.into());
            primary.lease_client().grant(TTL, Some(options)).await?;
        }
        let rate =
            if self == Self::Registrations { REGISTRATIONS_PER_SECOND } else { WRITES_PER_SECOND };
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        let mut steps = JoinSet::new();
        for number in 0..rate * u32::try_from(time.as_secs())? {
            ticks.tick().await;
            steps.spawn(self.step(primary.clone(), number));
        }
        steps.join_all().await.into_iter().collect()
    }

    async fn step(self, mut client: Client, number: u32) -> Result<()> {
        let with_lease = |lease: i64| Some(PutOptions::new().with_lease(lease));
        match self {
            Self::NewKeys => drop(client.put(format!("load/{number}"), value(256), None).await?),
            Self::HotKey => drop(client.put("load/counter", value(256), None).await?),
            Self::BusyLock if number.is_multiple_of(2) => {
                let session = number / 2 % SESSIONS + 1;
                client
                    .put(format!("load/lock/{session:x}"), "", with_lease(session.into()))
                    .await?;
            }
            Self::BusyLock => {
                let session = (number / 2 + SESSIONS / 2) % SESSIONS + 1;
                client.delete(format!("load/lock/{session:x}"), None).await?;
            }
            Self::Registrations => {
                let lease = client.lease_grant(TTL, None).await?.id();
                client.put(format!("load/api/{lease:x}"), value(256), with_lease(lease)).await?;
                tokio::time::sleep(REGISTERED_FOR).await;
                client.lease_revoke(lease).await?;
            }
            Self::Kubernetes => {
                let key = format!("load/pods/{}", fastrand::u32(..OBJECTS));
                let holds = Compare::mod_revision(key.as_str(), CompareOp::Greater, -1);
                let put = TxnOp::put(key, value(2_000), None);
                client.txn(Txn::new().when([holds]).and_then([put])).await?;
            }
        }
        Ok(())
    }
}
