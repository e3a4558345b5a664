//! A write load for tests that kill members: clients put keys until a request fails, and record the
//! acknowledged puts.

use anyhow::{Context, Result};
use etcd_client::Client;
use tokio::task::JoinSet;

/// The acknowledged keys, each with the revision of its put.
pub(super) type Acknowledged = Vec<(Vec<u8>, i64)>;

/// The running clients.
#[derive(Debug)]
pub(super) struct Load(JoinSet<Acknowledged>);

const CLIENTS: usize = 4;

impl Load {
    pub(super) fn start(client: &Client) -> Self {
        let mut clients = JoinSet::new();
        for number in 0..CLIENTS {
            clients.spawn(put_until_refused(client.clone(), number));
        }
        Self(clients)
    }

    /// Waits until every client has had an error, and returns the acknowledged puts.
    pub(super) async fn join(mut self) -> Result<Acknowledged> {
        let mut all = Vec::new();
        while let Some(acknowledged) = self.0.join_next().await {
            all.extend(acknowledged.context("a client panicked")?);
        }
        Ok(all)
    }
}

async fn put_until_refused(client: Client, number: usize) -> Acknowledged {
    let mut kv = client.kv_client();
    let mut acknowledged = Vec::new();
    for count in 0.. {
        let key = format!("load/{number}/{count}");
        let Ok(response) = kv.put(key.clone(), vec![b'v'; 700], None).await else {
            break;
        };
        let revision = response
            .header()
            .map_or(0, etcd_client::ResponseHeader::revision);
        acknowledged.push((key.into_bytes(), revision));
    }
    acknowledged
}
