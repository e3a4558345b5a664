//! The error for a standby whose history is not the primary's. Pure.

use etcd_syncer_base::text::{Command, Message, message};

/// The error for a checkpoint that is marked as diverged or is ahead of
/// the primary.
pub fn diverged_history_message() -> Message {
    message![
        "the primary has a different history than the standby, as after a restore from a backup, \
         so the standby may have the only copy of later writes",
        hint = "promote the standby, or discard those writes with ",
        Command::syncer("resync")
    ]
    .with_id("history-diverged")
}
