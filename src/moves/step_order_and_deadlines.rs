//! The steps of a move, each with its deadline and its rollback. Pure.
//!
//! `Step::sequence` selects the steps of a failover or a switchover from the table, and `run_move`
//! has one method for each. `RejoinStep` is the same for `rejoin`.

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
    step: Step,
    kinds: &'static [MoveKind],
    starts: &'static [Start],
    pub(crate) deadline: Duration,
    pub(crate) rollback: Rollback,
    /// What the step does, for the messages about a slow step and a missed deadline.
    pub(crate) doing: &'static str,
}

const SWITCH: &[MoveKind] = &[MoveKind::Switchover];
const PROMOTE: &[MoveKind] = &[MoveKind::Failover];
const BOTH: &[MoveKind] = &[MoveKind::Switchover, MoveKind::Failover];

const NEW: &[Start] = &[Start::Replicating];
const BEGUN: &[Start] = &[Start::Fenced, Start::Open];
const CLOSED: &[Start] = &[Start::Replicating, Start::Fenced];
const ANY: &[Start] = &[Start::Replicating, Start::Fenced, Start::Open];

/// Steps whose work grows with the database have minutes. All of them end much sooner if the
/// standby is lost: see `end_stuck_step`.
#[rustfmt::skip]
const TABLE: [Rule; 17] = [
    row(Step::Prepare,      SWITCH,  CLOSED, 3_600, Nothing,      "preparing the standby"),
    row(Step::Freeze,       SWITCH,  CLOSED, 20,    Unfreeze,     "freezing the primary"),
    row(Step::CatchUp,      SWITCH,  NEW,    20,    Unfreeze,     "replicating the last writes"),
    row(Step::Recover,      PROMOTE, NEW,    3_600, Unfreeze,     "recovering unreplicated writes"),
    row(Step::TakeOver,     BOTH,    NEW,    120,   Unfreeze,     "loading the metadata"),
    row(Step::Resume,       BOTH,    BEGUN,  120,   Unfreeze,     "resuming the promotion"),
    row(Step::Fence,        BOTH,    NEW,    30,    Unfreeze,     "fencing the standby"),
    row(Step::Secure,       BOTH,    ANY,    60,    Unfreeze,     "securing the old primary"),
    row(Step::Repair,       BOTH,    ANY,    600,   Unfreeze,     "checking for stray writes"),
    row(Step::ReplaceUser,  BOTH,    ANY,    90,    Unfreeze,     "replacing etcd-syncer's user"),
    row(Step::Attach,       BOTH,    CLOSED, 600,   Unfreeze,     "restoring revisions and leases"),
    row(Step::CheckStandby, BOTH,    CLOSED, 60,    Unfreeze,     "checking the leases"),
    row(Step::CheckPrimary, BOTH,    CLOSED, 30,    Unfreeze,     "checking the primary"),
    row(Step::Open,         BOTH,    ANY,    30,    RestoreFirst, "opening the standby"),
    row(Step::Inspect,      BOTH,    ANY,    60,    Impossible,   "inspecting the new primary"),
    row(Step::EnableAuth,   BOTH,    ANY,    90,    Impossible,   "enabling auth"),
    row(Step::HandOver,     BOTH,    ANY,    600,   Impossible,   "handing over to the clients"),
];

const fn row(
    step: Step,
    kinds: &'static [MoveKind],
    starts: &'static [Start],
    seconds: u64,
    rollback: Rollback,
    doing: &'static str,
) -> Rule {
    Rule { step, kinds, starts, deadline: Duration::from_secs(seconds), rollback, doing }
}

impl Step {
    pub(crate) fn sequence(kind: MoveKind, start: Start) -> impl Iterator<Item = Self> {
        let applies = move |rule: &Rule| rule.kinds.contains(&kind) && rule.starts.contains(&start);
        TABLE.into_iter().filter(applies).map(|rule| rule.step)
    }

    pub(crate) fn rule(self) -> Rule {
        TABLE[self as usize]
    }

    /// True if no cluster accepts the clients of a switchover.
    pub(crate) fn keeps_clients_waiting(self) -> bool {
        (Self::Freeze..=Self::Open).contains(&self)
    }
}

/// The steps run in this order, and those before `Unfreeze` overwrite nothing. Only `Unfreeze` is
/// rolled back: once the old primary has a checkpoint, it is a standby, and a repeated command
/// completes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumIter)]
pub(crate) enum RejoinStep {
    DeleteOldLogin,
    Fetch,
    Freeze,
    SaveLostWrites,
    CheckWriters,
    CreateLogin,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_each_step_in_order() {
        assert!(TABLE.iter().map(|rule| rule.step as usize).eq(0..=Step::HandOver as usize));
    }

    #[test]
    fn nothing_comes_between_the_check_of_the_primary_and_the_opening() {
        for (kind, start) in itertools::iproduct!(BOTH, CLOSED) {
            let before = Step::sequence(*kind, *start).take_while(|step| *step != Step::Open);
            assert_eq!(before.last(), Some(Step::CheckPrimary));
        }
    }
}
