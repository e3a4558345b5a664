//! The steps of a move, each with its deadline and its rollback. Pure.
//!
//! `run_move` takes the steps of a failover or a switchover in this order, and `run_rejoin` those
//! of `RejoinStep`.

use std::time::Duration;

use Rollback::{Impossible, Nothing, RestoreFirst, Unfreeze};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveKind {
    Failover,
    Switchover,
}

/// How far earlier commands have brought the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Replicating,
    Fenced,
    Open,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    #[default]
    Prepare,
    Freeze,
    CatchUp,
    Recover,
    TakeOver,
    Resume,
    Fence,
    Secure,
    Repair,
    ReplaceUser,
    Attach,
    GrantWrites,
    CheckStandby,
    CheckPrimary,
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
    pub(crate) deadline: Duration,
    pub(crate) rollback: Rollback,
    /// What the step does, for the messages about a slow step and a missed deadline.
    pub(crate) doing: &'static str,
}

impl Step {
    /// Steps whose work grows with the database have minutes. All of them end much sooner if the
    /// standby is lost: see `end_stuck_step`.
    #[rustfmt::skip]
    pub(crate) fn rule(self) -> Rule {
        let row = |seconds, rollback, doing| {
            Rule { deadline: Duration::from_secs(seconds), rollback, doing }
        };
        match self {
            Self::Prepare =>       row(3_600, Nothing,      "preparing the standby"),
            Self::Freeze =>        row(20,    Unfreeze,     "freezing the primary"),
            Self::CatchUp =>       row(20,    Unfreeze,     "replicating the last writes"),
            Self::Recover =>       row(3_600, Unfreeze,     "recovering unreplicated writes"),
            Self::TakeOver =>      row(120,   Unfreeze,     "loading the metadata"),
            Self::Resume =>        row(120,   Unfreeze,     "resuming the promotion"),
            Self::Fence =>         row(30,    Unfreeze,     "fencing the standby"),
            Self::Secure =>        row(60,    Unfreeze,     "securing the old primary"),
            Self::Repair =>        row(600,   Unfreeze,     "checking for stray writes"),
            Self::ReplaceUser =>   row(90,    Unfreeze,     "replacing etcd-syncer's user"),
            Self::Attach =>        row(600,   Unfreeze,     "restoring revisions and leases"),
            Self::GrantWrites =>   row(600,   Unfreeze,     "granting write permissions"),
            Self::CheckStandby =>  row(60,    Unfreeze,     "checking the leases"),
            Self::CheckPrimary =>  row(30,    Unfreeze,     "checking the primary"),
            Self::Open =>          row(30,    RestoreFirst, "opening the standby"),
            Self::Inspect =>       row(60,    Impossible,   "inspecting the new primary"),
            Self::EnableAuth =>    row(90,    Impossible,   "enabling auth"),
            Self::HandOver =>      row(600,   Impossible,   "handing over to the clients"),
        }
    }

    /// True if no cluster accepts the clients of a switchover.
    pub(crate) fn keeps_clients_waiting(self) -> bool {
        (Self::Freeze..=Self::Open).contains(&self)
    }
}

/// The steps run in this order, and those before `Unfreeze` overwrite nothing. Only `Unfreeze` is
/// rolled back: once the old primary has a checkpoint, it is a standby, and a repeated command
/// completes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejoinStep {
    DeleteOldLogin,
    Fetch,
    Freeze,
    SaveLostWrites,
    CheckWriters,
    CreateLogin,
    SetWriteAccess,
    SuspendGuard,
    Unfreeze,
    EndGuard,
    Install,
    Inspect,
    MoveLearner,
    ReleaseInstances,
    WaitForInstance,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RejoinRule {
    pub(crate) deadline: Duration,
    /// True if the step writes keys to the old primary, and so ends as soon as that cluster is lost
    /// or full.
    pub(crate) needs_writes: bool,
    pub(crate) doing: &'static str,
}

impl RejoinStep {
    #[rustfmt::skip]
    pub(crate) fn rule(self) -> RejoinRule {
        let row = |seconds, needs_writes, doing| {
            RejoinRule { deadline: Duration::from_secs(seconds), needs_writes, doing }
        };
        match self {
            Self::DeleteOldLogin =>   row(90,     false, "deleting an earlier promotion's user"),
            Self::Fetch =>            row(14_400, false, "fetching the new primary's database"),
            Self::Freeze =>           row(60,     false, "freezing the old primary"),
            Self::SaveLostWrites =>   row(14_400, false, "saving the old primary's database"),
            Self::CheckWriters =>     row(60,     false, "looking for clients of the old primary"),
            Self::CreateLogin =>      row(90,     false, "creating etcd-syncer's user"),
            Self::SetWriteAccess =>   row(600,    false, "changing the old primary's roles"),
            Self::SuspendGuard =>     row(60,     false, "suspending the guard of the old primary"),
            Self::Unfreeze =>         row(600,    true,  "making the old primary a standby"),
            Self::EndGuard =>         row(60,     false, "ending the guard of the old primary"),
            Self::Install =>          row(14_400, true,  "updating the old primary"),
            Self::Inspect =>          row(60,     false, "looking for other writers"),
            Self::MoveLearner =>      row(600,    false, "moving the learner to the primary"),
            Self::ReleaseInstances => row(90,     false, "ending the guard"),
            Self::WaitForInstance =>  row(90,     false, "waiting for an instance to replicate"),
        }
    }
}
