//! Shows in the status whether clients still write to the frozen old primary, or watch it. IO.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_command::old_primary::client_activity::ClientActivity;
use etcd_syncer_config::ClusterConfig;

use super::GuardContext;
use super::duties::OldPrimaryFinding;

const READ_EVERY: Duration = Duration::from_secs(3);
/// The readings of the last 15 s.
const READINGS: usize = 6;

pub(super) async fn publish(context: &GuardContext<'_>, primary: &ClusterConfig) -> Infallible {
    let members = primary.members();
    let mut readings = VecDeque::new();
    loop {
        tokio::time::sleep(READ_EVERY).await;
        let finding = context.duties.borrow().finding;
        if finding == OldPrimaryFinding::Frozen {
            readings.push_back(ClientActivity::read(&members).await);
        } else {
            readings.clear();
        }
        if readings.len() > READINGS {
            readings.pop_front();
        }
        let latest = readings.back();
        // A member may be missing from some readings.
        let earlier = readings.iter().rev().skip(1);
        let rejected = earlier.filter_map(|earlier| {
            let latest = latest?;
            let count = latest.rejected_since(earlier)?;
            unless_blind(count, latest, earlier)
        });
        let watches =
            latest.and_then(|latest| unless_blind(latest.open_watches()?, latest, latest));
        context.page.send_modify(|page| {
            page.rejected_writes = rejected.max();
            page.open_watches = watches;
        });
    }
}

/// Any member proves that there are clients, but only all members prove that there are none.
fn unless_blind(count: u64, latest: &ClientActivity, earlier: &ClientActivity) -> Option<u64> {
    (count > 0 || latest.blind_spot(earlier).is_none()).then_some(count)
}
