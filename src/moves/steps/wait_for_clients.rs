//! After the opening, waits for the clients to leave the frozen old primary. It still serves their
//! reads and watches, without any error.

use std::time::Duration;

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::old_primary::client_activity::ClientActivity;
use etcd_syncer_net::client::log_if_slow;
use itertools::Itertools as _;
use tokio::time::{Instant, sleep};

use crate::context::clusters::Clusters;

/// The instances' own watches end within this time.
const WAIT_MIN: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(250);
/// A client whose write is rejected tries again within this time.
const QUIET_FOR: Duration = Duration::from_secs(2);

/// Describes the clients that are known to stay.
pub(crate) async fn wait_for_clients(clusters: &Clusters) -> Option<Message> {
    let members = clusters.primary.as_ref()?.members();
    let deadline = Instant::now() + clusters.handover.time_limit().max(WAIT_MIN);
    let waiting = async {
        let mut now = ClientActivity::read(&members).await;
        loop {
            let earlier = now.clone();
            if earlier.has_rejected_writes() {
                sleep(QUIET_FOR).await;
                now = ClientActivity::read(&members).await;
            }
            let Some(found) = describe(&now, &earlier) else {
                if let Some(why) = now.blind_spot(&earlier) {
                    tracing::warn!("clients may still use the old primary unnoticed: {why}");
                }
                return None;
            };
            if Instant::now() >= deadline {
                return Some(found);
            }
            if !earlier.has_rejected_writes() {
                sleep(POLL_EVERY).await;
                now = ClientActivity::read(&members).await;
            }
        }
    };
    log_if_slow("waiting for the clients to leave the old primary", waiting).await
}

fn describe(now: &ClientActivity, earlier: &ClientActivity) -> Option<Message> {
    let counts = [
        ("open watches", now.clients_watches().unwrap_or_default()),
        ("clients that renew leases", now.renewal_streams()),
        ("rejected writes", now.rejected_since(earlier).unwrap_or_default()),
    ];
    let found = counts.iter().filter(|(_, count)| *count > 0);
    let found = found.map(|(what, count)| format!("{what}: {count}")).join(", ");
    (!found.is_empty()).then(|| message!["the old primary is still in use ({found})"])
}
