//! What one simulated run contains: the set-up, the command, what happens afterwards, and the
//! faults.

use fastrand::Rng;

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
    /// `--after-promotion stay`.
    pub(crate) instances_stay: bool,
    /// The standby has merged revisions, which the primary has since compacted.
    pub(crate) has_merged: bool,
    /// The longest delay of a message, in milliseconds.
    pub(crate) delay: u64,
    /// Whether some clients stay on the old primary.
    pub(crate) clients_stay: bool,
    /// Whether the operator aborts where the advice allows it, instead of repeating the command.
    pub(crate) prefers_abort: bool,
    pub(crate) situation: Situation,
    pub(crate) aftermath: Aftermath,
    pub(crate) faults: Vec<(Trigger, Fault)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Learner,
    Watch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Situation {
    Switchover,
    /// `promote --fence-primary` for a primary that has stopped.
    LostPrimary,
    /// `promote --force` for a healthy primary.
    Forced {
        fences: bool,
    },
}

/// What happens to the old primary after the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aftermath {
    Nothing,
    /// It accepts writes again, because it returns or its alarms are cleared. A client takes a lock
    /// there at once.
    Writable,
    /// A liveness probe restarts it again and again.
    Restarts,
    /// It is emptied, and new clients write the same keys with other values, and more revisions.
    Rebuilt,
    /// Its URL leads to the new primary.
    Redirected,
}

/// The call at which a fault happens. Calls are numbered from the start of the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    Command(usize),
    Instance(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    LoseRequest,
    LoseResponse,
    /// The request arrives after the caller's timeout.
    DeliverLate,
    /// The call's cluster is unreachable, for the caller's kind of process or for all of them.
    CutOff {
        is_for_all: bool,
        seconds: u64,
    },
    /// The request arrives, and then its cluster is unreachable for the caller, for long.
    CutOffAfterwards,
    /// The caller is killed, right after its request has arrived.
    Kill,
    KillInstances,
    RestartPrimary,
    /// The standby has a NOSPACE alarm for 25 s.
    FillStandby,
    /// Another operator, on another host, runs this command.
    Run(Verb),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Switch,
    Promote {
        force: bool,
        fence: bool,
    },
    /// The scenario's `promote`, or a plain one, with `--accept-loss`.
    PromoteAcceptingLoss,
    Abort,
}

impl Verb {
    pub(crate) const PROMOTE: Self = Self::Promote {
        force: false,
        fence: false,
    };
}

impl Fault {
    /// Longer than the shorter TTLs, and than the timeout of a request.
    const SHORT_CUT: Self = Self::CutOff {
        is_for_all: true,
        seconds: 8,
    };
    /// Longer than any command may take.
    pub(crate) const LONG_CUT: Self = Self::CutOff {
        is_for_all: false,
        seconds: 150,
    };

    /// At a read, the other faults differ little from those at the neighbouring writes.
    pub(crate) const AT_READS: [Self; 2] = [Self::LoseRequest, Self::LONG_CUT];

    pub(crate) const ALL: [Self; 13] = [
        Self::LoseRequest,
        Self::LoseResponse,
        Self::DeliverLate,
        Self::SHORT_CUT,
        Self::LONG_CUT,
        Self::CutOffAfterwards,
        Self::Kill,
        Self::KillInstances,
        Self::RestartPrimary,
        Self::FillStandby,
        Self::Run(Verb::Switch),
        Self::Run(Verb::PROMOTE),
        Self::Run(Verb::Abort),
    ];
}

impl Aftermath {
    pub(crate) const ALL: [Self; 5] = [
        Self::Nothing,
        Self::Writable,
        Self::Restarts,
        Self::Rebuilt,
        Self::Redirected,
    ];
}

impl Situation {
    pub(crate) fn command(self) -> Verb {
        let (force, fence) = match self {
            Self::Switchover => return Verb::Switch,
            Self::LostPrimary => (false, true),
            Self::Forced { fences } => (true, fences),
        };
        Verb::Promote { force, fence }
    }
}

impl Scenario {
    /// The usual set-up, without faults.
    pub(crate) fn plain(situation: Situation) -> Self {
        Self {
            seed: 0,
            source: Source::Learner,
            version: "3.6.14",
            streams: 1,
            has_tenant_without_stream: false,
            instances: 1,
            instances_stay: true,
            has_merged: false,
            delay: 2,
            clients_stay: true,
            prefers_abort: false,
            situation,
            aftermath: Aftermath::Nothing,
            faults: Vec::new(),
        }
    }

    /// A random set-up with up to four faults.
    pub(crate) fn of_seed(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let situation = match rng.u8(..8) {
            0 => Situation::Forced { fences: rng.bool() },
            1 | 2 => Situation::LostPrimary,
            _ => Situation::Switchover,
        };
        let streams = pick(&mut rng, &[1, 1, 1, 2, 3]);
        let source = pick(&mut rng, &[Source::Learner, Source::Watch]);
        // Faults come in bursts, so that one meets the handling of another.
        let mut call = rng.usize(..130 * streams);
        let faults = (0..rng.u8(..=4)).map(|_| {
            call += rng.usize(1..25);
            let trigger = match rng.u8(..4) {
                0 => Trigger::Instance(call),
                _ => Trigger::Command(call),
            };
            (trigger, pick(&mut rng, &Fault::ALL))
        });
        let faults = faults.collect();
        Self {
            seed,
            source,
            version: pick(&mut rng, &["3.5.33", "3.6.14"]),
            streams,
            has_tenant_without_stream: streams > 1 && rng.bool(),
            instances: rng.usize(1..=2),
            instances_stay: rng.bool(),
            has_merged: rng.u8(..4) == 0,
            delay: pick(&mut rng, &[2, 2, 10, 80]),
            clients_stay: rng.bool(),
            situation,
            aftermath: pick(&mut rng, &Aftermath::ALL),
            prefers_abort: rng.bool(),
            faults,
        }
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}
