//! Detects a grpc-proxy through which no lease can be renewed. The proxy sends its renewals without
//! a token, and the current patches of etcd 3.5 to 3.7 reject those while auth is enabled.

use std::time::Duration;

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::{Cluster, MemberClients, NO_LEASE};
use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;

/// One failure may come from an election.
const ATTEMPTS: usize = 2;
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// True if renewals fail at an endpoint that serves reads before and after each.
async fn blocks_renewals(client: &Cluster) -> bool {
    for _ in 0..ATTEMPTS {
        // The proxy ends TLS, so with auth, every client behind it has a token.
        if client.read_header().await.is_err()
            || !client.session().has_token()
            || client.renew(&[NO_LEASE]).await.is_ok()
        {
            return false;
        }
        sleep(RETRY_AFTER).await;
    }
    client.read_header().await.is_ok()
}

/// Describes the problem, if there is one.
pub fn find_blocked_renewals(members: &MemberClients) -> BoxFuture<'_, Option<Message>> {
    let checks = members
        .each()
        .map(|client| async { blocks_renewals(client).await.then(|| client.endpoint()) });
    let checks = join_all(checks);
    Box::pin(async {
        let endpoint = checks.await.into_iter().flatten().next()?;
        Some(message![
            "{endpoint} serves reads but renews no leases, like grpc-proxy in a cluster with auth, \
             so locks would expire in a move to that cluster",
            hint = "give etcd-syncer the client URLs of the members, or of a TCP load balancer"
        ])
    })
}
