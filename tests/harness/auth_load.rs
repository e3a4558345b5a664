//! Background load for a primary with auth, used by `Scene`: writes as root, expiring leases, user
//! changes, and requests of a restricted user whose permission check differs between etcd versions.

use std::time::Duration;

use anyhow::{Context, Result};
use etcd_client::{Client, ConnectOptions, Permission, PutOptions, Txn, TxnOp, UserAddOptions};
use tokio::task::JoinSet;

use super::cluster::Cluster;

/// Runs until dropped, even through outages. Failed requests are not retried.
#[derive(Debug)]
pub struct Load {
    _clients: JoinSet<()>,
}

/// A user that may write the key range from `w` to `x`, and may read nothing.
const WRITER: &str = "writer";
/// A lease attached to a key that the writer may not write.
const LEASE: i64 = 0x1ea5e;
const PAUSE: Duration = Duration::from_millis(40);
const REQUEST_WITHIN: Duration = Duration::from_secs(2);
/// The number of revisions that compaction retains, because an observer may still read them.
const KEPT_REVISIONS: i64 = 2_000;

impl Load {
    /// Creates the writer and the lease. Call this once per primary.
    pub async fn prepare(primary: &Cluster) -> Result<()> {
        let mut root = primary.client().await?;
        root.role_add(WRITER).await?;
        let permission = Permission::write("w").with_range_end("x");
        root.role_grant_permission(WRITER, permission).await?;
        let without_password = UserAddOptions::new().with_no_pwd();
        root.user_add(WRITER, "", Some(without_password)).await?;
        root.user_grant_role(WRITER, WRITER).await?;
        let id = etcd_client::LeaseGrantOptions::new().with_id(LEASE);
        root.lease_grant(3600, Some(id)).await?;
        let leased = PutOptions::new().with_lease(LEASE);
        root.put("a/leased", "", Some(leased)).await?;
        Ok(())
    }

    pub async fn start(primary: &Cluster) -> Result<Self> {
        let mut clients = JoinSet::new();
        let security = primary.security().context("a primary without auth")?;
        let connect_as = async |user: &str| {
            let options = ConnectOptions::new()
                .with_tls(security.as_user(user)?)
                .with_connect_timeout(REQUEST_WITHIN)
                .with_timeout(REQUEST_WITHIN);
            let endpoints = primary.client_endpoints();
            anyhow::Ok(Client::connect(endpoints, Some(options)).await?)
        };
        let seed = fastrand::u32(..);
        let root = connect_as("root").await?;
        let writer = connect_as(WRITER).await?;
        clients.spawn(async move {
            for number in 0_u32.. {
                let _refused = write(root.clone(), number, seed).await;
                tokio::time::sleep(PAUSE).await;
            }
        });
        clients.spawn(async move {
            for number in 0_u32.. {
                let _refused = send_restricted(writer.clone(), number, seed).await;
                tokio::time::sleep(2 * PAUSE).await;
            }
        });
        Ok(Self { _clients: clients })
    }

    /// Sends each of the restricted user's requests twice, ignoring rejections.
    pub async fn send_version_dependent_requests(primary: &Cluster) -> Result<()> {
        let security = primary.security().context("a primary without auth")?;
        let options = ConnectOptions::new().with_tls(security.as_user(WRITER)?);
        let client = Client::connect(primary.client_endpoints(), Some(options)).await?;
        let seed = fastrand::u32(..);
        for number in 0..8 {
            let _refused = send_restricted(client.clone(), number, seed).await;
        }
        Ok(())
    }
}

async fn write(mut root: Client, number: u32, seed: u32) -> Result<()> {
    let key = format!("k/{:02}", number % 60);
    let value = format!("{seed}-{number}");
    match number % 25 {
        3 => {
            root.delete(key, None).await?;
        }
        7 => {
            let lease = root.lease_grant(3, None).await?.id();
            let leased = PutOptions::new().with_lease(lease);
            root.put(format!("leased/{number}"), value, Some(leased)).await?;
        }
        11 => {
            let one = [TxnOp::put(key, value, None), TxnOp::delete("k/07", None)];
            root.txn(Txn::new().and_then(one)).await?;
        }
        15 => {
            let name = format!("guest-{}", number % 4);
            let without_password = UserAddOptions::new().with_no_pwd();
            if root.user_add(&name, "", Some(without_password)).await.is_ok() {
                root.user_grant_role(&name, WRITER).await?;
            } else {
                root.user_delete(&name).await?;
            }
        }
        19 if number % 250 == 19 => {
            let response = root.get("k/00", None).await?;
            let revision = response.header().map_or(0, |header| header.revision());
            root.compact(revision - KEPT_REVISIONS, None).await?;
        }
        _ => {
            root.put(key, value, None).await?;
        }
    }
    Ok(())
}

/// Sends one of four transactions. Apart from the plain put, some etcd versions permit them for the
/// writer and others deny them.
async fn send_restricted(mut writer: Client, number: u32, seed: u32) -> Result<()> {
    let value = format!("{seed}-{number}");
    let put = |key: &str, options| TxnOp::put(key, value.clone(), options);
    let op = match number % 4 {
        0 => put("w/plain", None),
        1 => put("w/read", Some(PutOptions::new().with_prev_key())),
        2 => put("w/leased", Some(PutOptions::new().with_lease(LEASE))),
        _ => {
            let nested = Txn::new().and_then([put("z/forbidden", None)]);
            TxnOp::txn(nested)
        }
    };
    writer.txn(Txn::new().and_then([op])).await?;
    Ok(())
}
