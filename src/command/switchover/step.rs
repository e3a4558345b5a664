//! The steps of a move, each with its deadline and its rollback. Pure.
//!
//! `run_move` runs them in this order. A failover skips the first three, a switchover skips
//! `Recover`, and a repeated command skips what the stored promotion record shows as done.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveKind {
    Failover,
    Switchover,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    #[default]
    Prepare,
    Freeze,
    CatchUp,
    Recover,
    TakeOver,
    Fence,
    Secure,
    Repair,
    ReplaceUser,
    Attach,
    Check,
    Open,
    Inspect,
    EnableAuth,
    HandOver,
}

/// What a switchover does when a step fails. A failover has no primary to return to, and a repeated
/// command leaves that decision to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rollback {
    Nothing,
    /// Unfreeze the primary at once, then restore the checkpoint if the standby is fenced.
    Unfreeze,
    /// The standby may be open. Unfreeze the primary only once the checkpoint is restored.
    RestoreFirst,
    /// The standby is open.
    Impossible,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    /// Completes "still ..".
    pub(crate) doing: &'static str,
    pub(crate) deadline: Duration,
    pub(crate) rollback: Rollback,
    /// True if no cluster accepts the clients of a switchover.
    pub(crate) clients_wait: bool,
}

impl Step {
    /// Steps whose work grows with the database have minutes. All of them end much sooner if the
    /// standby is lost: see `deadline`.
    #[rustfmt::skip]
    pub(crate) fn rule(self) -> Rule {
        use Rollback::{Impossible, Nothing, RestoreFirst, Unfreeze};
        let (seconds, rollback, clients_wait, doing) = match self {
            Self::Prepare =>     (3_600, Nothing,      false, "preparing the standby"),
            Self::Freeze =>      (20,    Unfreeze,     true,  "freezing the primary"),
            Self::CatchUp =>     (20,    Unfreeze,     true,  "replicating the last writes"),
            Self::Recover =>     (3_600, Unfreeze,     true,  "recovering unreplicated writes"),
            Self::TakeOver =>    (120,   Unfreeze,     true,  "loading the replication metadata"),
            Self::Fence =>       (30,    Unfreeze,     true,  "fencing the standby"),
            Self::Secure =>      (60,    Unfreeze,     true,  "securing the old primary"),
            Self::Repair =>      (600,   Unfreeze,     true,  "checking for stray writes"),
            Self::ReplaceUser => (90,    Unfreeze,     true,  "replacing etcd-syncer's user"),
            Self::Attach =>      (600,   Unfreeze,     true,  "restoring revisions and leases"),
            Self::Check =>       (60,    Unfreeze,     true,  "checking the leases and the primary"),
            Self::Open =>        (30,    RestoreFirst, true,  "opening the standby"),
            Self::Inspect =>     (60,    Impossible,   false, "inspecting the new primary"),
            Self::EnableAuth =>  (90,    Impossible,   false, "enabling auth"),
            Self::HandOver =>    (600,   Impossible,   false, "handing over to the clients"),
        };
        Rule { doing, deadline: Duration::from_secs(seconds), rollback, clients_wait }
    }
}
