//! Monitors the moved keys in an old primary that is meant to keep serving its other keys. IO.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;
use etcd_syncer_command::old_primary::moved_keys::MovedKeys;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{LedgerParts, state_at};
use tokio::time::Instant;

use super::GuardContext;

/// A comparison is followed by a pause of this multiple of its duration, to spare the old primary.
const PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(super) struct MovedKeysMonitor {
    moved: Option<MovedKeys>,
    next_comparison: Option<Instant>,
    /// A write stays reported, even if a later one hides it.
    change: Option<Message>,
}

impl MovedKeysMonitor {
    /// The write to the moved keys, if there was one.
    pub(super) async fn find_change(
        &mut self,
        context: &GuardContext<'_>,
        new: &mut EtcdStandby,
        old: &Cluster,
    ) -> Result<Option<Message>, Fatal> {
        let is_due = self.next_comparison.is_none_or(|time| time <= Instant::now());
        if self.change.is_some() || !is_due {
            return Ok(self.change.clone());
        }
        let last = context.last;
        let moved = match &mut self.moved {
            Some(moved) => moved,
            unread => {
                let state = state_at(new, context.stream, last, LedgerParts::Everything).await?;
                unread.insert(MovedKeys::of(&state, &last.checked_scope()?, last.revision))
            }
        };
        let began = Instant::now();
        self.change =
            moved.find_change(old).await.map_err(|failure| old.fatal("read", &failure))?;
        self.next_comparison = Some(Instant::now() + began.elapsed() * PAUSE_FACTOR);
        Ok(self.change.clone())
    }
}
