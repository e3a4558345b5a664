//! Returns freed memory to the operating system after a backlog or a snapshot. IO.
//!
//! mimalloc returns free pages only when it next allocates or frees a page, so an idle instance
//! would keep the size of its last backlog.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_status::InstanceFacts;

const CHECK_EVERY: Duration = Duration::from_secs(10);

/// Waits until the instance has nothing to write, because a busy instance would reuse the pages.
pub(crate) async fn while_idle(facts: &InstanceFacts) -> Infallible {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if facts.unwritten().is_none() {
            tokio::task::spawn_blocking(|| mimalloc::collect(true));
        }
    }
}
