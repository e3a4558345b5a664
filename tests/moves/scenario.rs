//! What one simulated run contains: the set-up, and a sequence of moves with their faults.

use crate::faults::{Fault, Injection};

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// Decides the network's delays.
    pub(crate) seed: u64,
    pub(crate) source: Source,
    pub(crate) version: &'static str,
    /// One stream replicates all keys. Several have one tenant's prefix each.
    pub(crate) streams: usize,
    pub(crate) has_tenant_without_stream: bool,
    /// For each stream.
    pub(crate) instances: usize,
    /// The file has `sites` from the first move on. Otherwise it gets them for the first failback.
    pub(crate) has_sites: bool,
    /// Both clusters have auth enabled, and the primary has roles that write.
    pub(crate) has_auth: bool,
    pub(crate) start: Start,
    /// The standby has merged revisions, which the primary has since compacted.
    pub(crate) has_merged: bool,
    /// The longest delay of a message, in milliseconds.
    pub(crate) delay: u64,
    /// Whether some clients stay on the old primary.
    pub(crate) clients_stay: bool,
    /// Whether the operator aborts where the advice allows it, instead of repeating the command.
    pub(crate) prefers_abort: bool,
    /// Whether the operator forces a failback, instead of stopping the clients that prevent it.
    pub(crate) forces_failback: bool,
    pub(crate) hook: Option<Hook>,
    /// `--hold`.
    pub(crate) holds_leases: bool,
    /// The direction reverses with each failback. A finished move without one ends the run.
    pub(crate) moves: Vec<Move>,
}

#[derive(Clone, Debug)]
pub(crate) struct Move {
    pub(crate) situation: Situation,
    pub(crate) faults: Vec<Injection>,
    /// `None` if the failback follows at once.
    pub(crate) afterwards: Option<Afterwards>,
    /// The faults of the rejoin, or `None` if it is not run. Several streams cannot rejoin.
    pub(crate) failback: Option<Vec<Injection>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Learner,
    Watch,
}

/// How the empty standby gets its first keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// The primary is empty too, so each key gets the same revisions.
    Together,
    /// From a snapshot of a primary that has a history.
    Copy,
    /// The same, with `--revisions any`.
    CopyWithAnyRevisions,
}

/// What the `--on-open` command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hook {
    Succeeds,
    Fails,
    Hangs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Situation {
    Switchover,
    /// `promote` for a primary that has stopped. `fences` is `--fence-primary`.
    LostPrimary {
        fences: bool,
    },
    /// The same, after a switchover was interrupted and then aborted, or its alarms were cleared
    /// manually. No instance has seen the primary since it was frozen.
    LostAfterAbandonedSwitchover {
        was_aborted: bool,
    },
    /// `promote` for a healthy primary, which it must refuse.
    FalseAlarm,
    /// `promote --force` for a healthy primary.
    Forced {
        fences: bool,
    },
}

/// What happens to the old primary after the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Afterwards {
    Nothing,
    /// It accepts writes again, because it returns or its alarms are cleared. A client writes and
    /// takes a lock there at once.
    Writable,
    /// The same, while the instances' host reboots.
    WritableDuringReboot,
    /// A job clears only its NOSPACE alarms, which unfreezes etcd 3.5.
    Defragmented,
    /// The instances cannot reach it for a while, but its clients can.
    Unreachable,
    /// A liveness probe restarts it again and again.
    Restarts,
    /// It is emptied, and new clients write the same keys with other values, and more revisions.
    Rebuilt,
    /// Its URL leads to the new primary.
    Redirected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Switch,
    Promote { force: bool, fence: bool, accept_loss: bool },
    Abort,
    Failback { force: bool },
}

impl Verb {
    pub(crate) const PROMOTE: Self = Situation::LostPrimary { fences: false }.command();
    pub(crate) const FAILBACK: Self = Self::Failback { force: false };
}

impl Hook {
    pub(crate) const ALL: [Self; 3] = [Self::Succeeds, Self::Fails, Self::Hangs];
}

impl Afterwards {
    pub(crate) const ALL: [Self; 8] = [
        Self::Nothing,
        Self::Writable,
        Self::WritableDuringReboot,
        Self::Defragmented,
        Self::Unreachable,
        Self::Restarts,
        Self::Rebuilt,
        Self::Redirected,
    ];

    /// True if the old primary is no longer at its URL.
    pub(crate) fn replaces_primary(self) -> bool {
        matches!(self, Self::Rebuilt | Self::Redirected)
    }
}

impl Situation {
    /// The failover of the runbook.
    pub(crate) const FAILOVER: Self = Self::LostPrimary { fences: true };

    pub(crate) const fn command(self) -> Verb {
        let fence = match self {
            Self::Switchover => return Verb::Switch,
            Self::LostPrimary { fences } | Self::Forced { fences } => fences,
            Self::LostAfterAbandonedSwitchover { .. } | Self::FalseAlarm => true,
        };
        Verb::Promote { force: matches!(self, Self::Forced { .. }), fence, accept_loss: false }
    }
}

impl Move {
    pub(crate) fn plain(situation: Situation) -> Self {
        Self {
            situation,
            faults: Vec::new(),
            afterwards: Some(Afterwards::Nothing),
            failback: None,
        }
    }

    pub(crate) fn and_failback(situation: Situation) -> Self {
        Self { afterwards: None, failback: Some(Vec::new()), ..Self::plain(situation) }
    }
}

impl Scenario {
    /// The usual set-up.
    pub(crate) fn of(moves: impl Into<Vec<Move>>) -> Self {
        Self {
            seed: 0,
            source: Source::Learner,
            version: "3.6.14",
            streams: 1,
            has_tenant_without_stream: false,
            instances: 1,
            has_sites: false,
            has_auth: false,
            start: Start::Together,
            has_merged: false,
            delay: 2,
            clients_stay: true,
            prefers_abort: false,
            forces_failback: false,
            hook: None,
            holds_leases: false,
            moves: moves.into(),
        }
    }

    /// One move, without faults.
    pub(crate) fn plain(situation: Situation) -> Self {
        Self::of([Move::plain(situation)])
    }

    /// Leaves out what the set-up does not allow.
    pub(crate) fn without_impossible_steps(mut self) -> Self {
        let is_whole = self.streams == 1;
        self.has_sites &= is_whole;
        // A freeze would disable the auth of this patch of 3.5.
        self.has_auth &= is_whole && !self.version.starts_with("3.5.");
        let mut has_sites = self.has_sites;
        for planned in &mut self.moves {
            planned.failback.take_if(|_| !is_whole);
            // The cluster at a site's URL is that site: `sites` simulates its replacement.
            if has_sites && planned.afterwards.is_some_and(Afterwards::replaces_primary) {
                planned.afterwards = Some(Afterwards::Nothing);
            }
            has_sites |= planned.failback.is_some();
        }
        self
    }

    pub(crate) fn has_no_faults(&self) -> bool {
        self.moves
            .iter()
            .all(|planned| planned.faults.is_empty() && planned.failback.iter().all(Vec::is_empty))
    }

    pub(crate) fn has_stray_writes(&self) -> bool {
        let mut faults = self.moves.iter().flat_map(|planned| &planned.faults);
        faults.any(|injection| injection.fault == Fault::WriteToStandby)
    }

    /// Adds a fault to the last move, or to its failback if it has one.
    pub(crate) fn with(mut self, fault: Injection) -> Self {
        let last = self.moves.last_mut().unwrap();
        last.failback.as_mut().unwrap_or(&mut last.faults).push(fault);
        self
    }
}
