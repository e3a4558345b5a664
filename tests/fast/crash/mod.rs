//! Crash tests against a fake standby: an instance crashes, or a response is lost, at every call,
//! and the next instance must reach the same final state. The `pub(crate)` modules simulate the
//! primary, an instance and its connection; each other module tests one operation or stored format.

mod bulk_delete;
pub(crate) mod connection;
mod corrupt_ledger;
mod history;
pub(crate) mod instance;
mod ledger_groups;
mod lock_order;
pub(crate) mod primary;
mod promotion;
mod rejoin;
mod released;
mod stream;

use std::time::Duration;

use connection::FaultyConnection;

/// A timeout, in paused test time, that only a hang can reach.
const STUCK: Duration = Duration::from_secs(24 * 3600);
/// More instances than any run needs.
const PROCESSES_MAX: u64 = 20;

/// Runs `live` as one instance after another until one finishes without crashing. Returns the
/// number of instances.
async fn restart_until_done(
    connection: &FaultyConnection,
    run: &str,
    live: impl AsyncFn(&FaultyConnection, u64),
) -> u64 {
    for number in 1..PROCESSES_MAX {
        let one = connection.for_another_instance();
        let dead = one.crash_token();
        let running = async {
            tokio::select! {
                () = live(&one, number) => true,
                () = dead.cancelled() => false,
            }
        };
        let is_finished = tokio::time::timeout(STUCK, running).await;
        if is_finished.unwrap_or_else(|_| panic!("{run}: process {number} is stuck")) {
            return number;
        }
        // Block the crashed instance's remaining tasks, and start the next instance a second later.
        dead.cancel();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    panic!("{run}: the run does not finish");
}
