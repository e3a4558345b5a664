//! Generates a fault schedule from a seed: the setup, the rounds of faults, and the ending. Pure.

use std::ops::Range;
use std::time::Duration;

use etcd_syncer_harness::{Login, Source};
use fastrand::Rng;

use super::deployment::Deployment;
use crate::fault_proxy::{Condition, Direction, Route};

/// Enough requests for a backlog whose revisions may be merged.
const BURST: Range<usize> = 700..1_200;
const ROUNDS: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Primary,
    Standby,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Process {
    Syncer(usize),
    /// The index among the current members, oldest first.
    Member(Side, usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Link(Route, Direction, Condition),
    /// SIGKILL.
    Kill(Process),
    /// SIGSTOP.
    Stop(Process),
    /// Transfers leadership to the next member.
    MoveLeader(Side),
    /// SIGKILL for the standby's leader, whichever member that is.
    KillStandbyLeader,
    /// A voter is added and made the leader. Healing removes it.
    ExtraMember(Side),
    /// The learner is removed and added again with a new id.
    ReplaceLearner,
    /// A rolling upgrade to the etcd version after the schedule's, or a rolling restart if there is
    /// none.
    Upgrade(Side),
    /// The members restart with a quota that their databases exceed.
    Quota(Side),
    /// This instance's data directory runs out of space.
    DiskFull(usize),
    /// This instance's wall clock is shifted by this many seconds.
    Clock(usize, i32),
    /// This many requests at full speed.
    Burst(usize),
    /// The primary is compacted at its current revision.
    Compact,
    /// SIGKILL for the proxy in front of this cluster.
    KillProxy(Side),
    /// Random changes, from this seed, to the primary's users, roles and passwords.
    ChangeUsers(u64),
    /// Replaces all members one by one. The bits select the steps during which the instances are
    /// down.
    ReplaceMembers(Side, u8),
}

impl Fault {
    /// The fault's label in the tally.
    pub(super) fn kind(self) -> String {
        let name = |process| match process {
            Process::Syncer(_) => "Syncer".to_owned(),
            Process::Member(side, _) => format!("{side:?}"),
        };
        match self {
            Self::Link(Route::ToStandbyPeers, ..) => "Link(ToStandbyPeers)".to_owned(),
            Self::Link(_, direction, Condition::Delayed(_)) => format!("Delayed({direction:?})"),
            Self::Link(_, direction, condition) => format!("{condition:?}({direction:?})"),
            Self::Kill(process) => format!("Kill({})", name(process)),
            Self::Stop(process) => format!("Stop({})", name(process)),
            Self::DiskFull(_) => "DiskFull".to_owned(),
            Self::Clock(..) => "Clock".to_owned(),
            Self::Burst(_) => "Burst".to_owned(),
            Self::ChangeUsers(_) => "ChangeUsers".to_owned(),
            Self::ReplaceMembers(side, _) => format!("ReplaceMembers({side:?})"),
            Self::MoveLeader(_)
            | Self::KillProxy(_)
            | Self::KillStandbyLeader
            | Self::ExtraMember(_)
            | Self::ReplaceLearner
            | Self::Upgrade(_)
            | Self::Quota(_)
            | Self::Compact => format!("{self:?}"),
        }
    }

    /// The order within a round: faults that need a quorum come before faults that can break it.
    fn rank(self) -> u8 {
        match self {
            Self::ExtraMember(_) | Self::ReplaceLearner | Self::ReplaceMembers(..) => 0,
            Self::Link(Route::BetweenVoters, ..)
            | Self::Kill(Process::Member(..))
            | Self::Stop(Process::Member(..)) => 4,
            Self::Link(..)
            | Self::Kill(_)
            | Self::Stop(_)
            | Self::KillProxy(_)
            | Self::DiskFull(_)
            | Self::Clock(..) => 1,
            Self::MoveLeader(_)
            | Self::Upgrade(_)
            | Self::Burst(_)
            | Self::Compact
            | Self::ChangeUsers(_) => 2,
            Self::Quota(_) | Self::KillStandbyLeader => 3,
        }
    }

    fn excludes(self, other: Self) -> bool {
        match (self, other) {
            (Self::Kill(a) | Self::Stop(a), Self::Kill(b) | Self::Stop(b)) => a == b,
            (Self::KillStandbyLeader, other) | (other, Self::KillStandbyLeader) => matches!(
                other,
                Self::KillStandbyLeader
                    | Self::Quota(Side::Standby)
                    | Self::Kill(Process::Member(Side::Standby, _))
                    | Self::Stop(Process::Member(Side::Standby, _))
            ),
            (Self::ReplaceMembers(a, _), Self::ReplaceMembers(b, _) | Self::ExtraMember(b))
            | (Self::ExtraMember(a), Self::ReplaceMembers(b, _)) => a == b,
            _ => self == other,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) seed: u64,
    pub(super) primary_members: usize,
    pub(super) standby_members: usize,
    pub(super) syncers: usize,
    /// Whether the primary retains so few log entries that an outage requires a snapshot.
    pub(super) compacts_log: bool,
    /// Whether the instances get `--primary-endpoints`, with which they verify the revision.
    pub(super) has_primary_endpoints: bool,
    pub(super) is_aligned: bool,
    pub(super) exact_replay_max: &'static str,
    /// Ordered writes, TLS and auth, and enough load that chains are always in flight.
    pub(super) is_ordered: bool,
    pub(super) deployment: Deployment,
    /// A factor for the clients' pauses, because all members and proxies must run on two cores.
    pub(super) slowdown: u32,
}

/// Faults that are injected in order, and healed in reverse.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) faults: Vec<Fault>,
    /// The pause between two faults.
    pub(super) stagger: Duration,
    /// How long all faults are active together.
    pub(super) hold: Duration,
    /// How long to run in sync afterwards. With `None`, the next step starts while the stream is
    /// still recovering.
    pub(super) rest: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Switch,
    /// A failover: the primary is killed first.
    Promote,
}

#[derive(Debug)]
pub(super) struct Schedule {
    pub(super) setup: Setup,
    pub(super) rounds: Vec<Round>,
    pub(super) ending: Ending,
}

pub(super) fn pick<T, const N: usize>(rng: &mut Rng, choices: [T; N]) -> T {
    rng.choice(choices).expect("there are choices")
}

impl Schedule {
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let setup = Setup {
            seed,
            primary_members: pick(rng, [1, 1, 3]),
            standby_members: pick(rng, [1, 1, 1, 1, 3]),
            syncers: pick(rng, [1, 1, 2]),
            compacts_log: rng.bool(),
            has_primary_endpoints: rng.u8(..4) > 0,
            is_aligned: rng.u8(..8) > 0,
            exact_replay_max: pick(rng, ["0s", "auto", "30s", "30s"]),
            is_ordered: false,
            deployment: Deployment::PLAIN,
            slowdown: 1,
        };
        Self::of(setup, ROUNDS, rng)
    }

    /// Every round also shifts the wall clock of an instance.
    pub(super) fn draw_with_shifted_clocks(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(!seed);
        let setup = Self::draw(seed).setup;
        let mut schedule = Self::of(setup, ROUNDS / 2, rng);
        for round in &mut schedule.rounds {
            let offset = pick(rng, [-86_400, -30, 30, 86_400]);
            round.add(Fault::Clock(rng.usize(..setup.syncers), offset));
        }
        schedule
    }

    pub(super) fn shifts_clocks(&self) -> bool {
        let mut faults = self.rounds.iter().flat_map(|round| &round.faults);
        faults.any(|fault| matches!(fault, Fault::Clock(..)))
    }

    /// The primary has one member, because with TLS a proxy cannot distinguish voters from
    /// etcd-syncer.
    pub(super) fn draw_ordered(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let setup = Setup {
            primary_members: 1,
            standby_members: 3,
            is_aligned: true,
            exact_replay_max: pick(rng, ["auto", "30s", "30s"]),
            is_ordered: true,
            ..Self::draw(seed).setup
        };
        Self::of(setup, ROUNDS / 2, rng)
    }

    /// Generates a schedule with proxies, TLS, auth and member replacement, including every fault
    /// that its deployment allows.
    pub(super) fn draw_deployed(source: Source, seed: u64) -> Self {
        // Invert the seed, so that these choices are independent of those in `draw`.
        let rng = &mut Rng::with_seed(!seed);
        let plain = Self::draw(seed).setup;
        let deployment = Deployment::draw(source, rng);
        let needs_endpoints = source == Source::Watch || deployment.primary_proxy.is_some();
        let setup = Setup {
            primary_members: pick(rng, [1, 3]),
            standby_members: deployment.standby_proxy.map_or(1, |_| pick(rng, [1, 1, 3])),
            has_primary_endpoints: plain.has_primary_endpoints || needs_endpoints,
            deployment,
            slowdown: 4,
            ..plain
        };
        let mut schedule = Self::of(setup, ROUNDS / 2, rng);
        for round in &mut schedule.rounds[..ROUNDS / 2] {
            for fault in std::mem::take(&mut round.faults) {
                round.add(deployment.adapt(fault, setup.primary_members > 1));
            }
            // Member replacement is slow, so it happens only once.
            let mut more = deployment.faults(rng);
            more.retain(|fault| !matches!(fault, Fault::ReplaceMembers(..)) && rng.u8(..4) == 0);
            more.into_iter().for_each(|fault| round.add(fault));
        }
        for fault in deployment.faults(rng) {
            let round = &mut schedule.rounds[rng.usize(..ROUNDS / 2)];
            round.faults.retain(|other| !other.excludes(fault));
            round.add(fault);
        }
        schedule
    }

    fn of(setup: Setup, rounds: usize, rng: &mut Rng) -> Self {
        let mut rounds: Vec<_> = (0..rounds).map(|_| setup.round(rng)).collect();
        if rng.bool() {
            rounds.push(setup.backlog(rng));
        }
        Self { setup, rounds, ending: pick(rng, [Ending::Switch, Ending::Promote]) }
    }
}

impl Round {
    /// Does nothing if another fault of the round excludes this one.
    fn add(&mut self, fault: Fault) {
        if !self.faults.iter().any(|other| other.excludes(fault)) {
            self.faults.push(fault);
            self.faults.sort_by_key(|fault| fault.rank());
        }
    }
}

impl Setup {
    pub(super) fn login(self) -> Option<Login> {
        let ordered = self.is_ordered.then_some(Login::Certificates);
        self.deployment.login.or(ordered)
    }

    pub(super) fn members(self, side: Side) -> usize {
        match side {
            Side::Primary => self.primary_members,
            Side::Standby => self.standby_members,
        }
    }

    fn round(self, rng: &mut Rng) -> Round {
        let mut faults = Vec::<Fault>::new();
        for _ in 0..rng.u8(1..=5) {
            let fault = self.fault(rng);
            if !faults.iter().any(|other| other.excludes(fault)) {
                faults.push(fault);
            }
        }
        faults.sort_by_key(|fault| fault.rank());
        Round {
            faults,
            stagger: Duration::from_millis(rng.u64(..800)),
            hold: Duration::from_secs(pick(rng, [0, 1, 3, 7, 12, 20])),
            rest: (rng.u8(..3) > 0).then(|| Duration::from_secs(rng.u64(1..5))),
        }
    }

    /// A final round that leaves a backlog for the switchover or failover.
    fn backlog(self, rng: &mut Rng) -> Round {
        let silence =
            |syncer| Fault::Link(Route::ToStandby(syncer), Direction::Out, Condition::Silent);
        let faults = (0..self.syncers).map(silence).chain([Fault::Burst(rng.usize(BURST))]);
        Round {
            faults: faults.collect(),
            stagger: Duration::ZERO,
            hold: Duration::ZERO,
            rest: None,
        }
    }

    fn fault(self, rng: &mut Rng) -> Fault {
        let side = pick(rng, [Side::Primary, Side::Standby]);
        let syncer = rng.usize(..self.syncers);
        let member = Process::Member(side, rng.usize(..self.members(side)));
        let process = pick(rng, [Process::Syncer(syncer), member]);
        if self.is_ordered && rng.bool() {
            let link = Self::disturbed(rng, Route::ToStandbyPeers);
            return pick(rng, [link, Fault::KillStandbyLeader, Fault::MoveLeader(Side::Standby)]);
        }
        match rng.u8(..100) {
            0..14 => Fault::Kill(process),
            14..26 => Fault::Stop(process),
            26..36 if self.members(side) > 1 => Fault::MoveLeader(side),
            36..40 if self.is_ordered => Fault::ExtraMember(Side::Standby),
            36..40 => Fault::ExtraMember(side),
            40..42 => Fault::ReplaceLearner,
            42..45 => Fault::Upgrade(side),
            45..49 => Fault::Quota(side),
            49..54 => Fault::DiskFull(syncer),
            54..58 => Fault::Burst(rng.usize(BURST)),
            58..63 => Fault::Compact,
            _ => self.link_fault(rng, syncer),
        }
    }

    fn link_fault(self, rng: &mut Rng, syncer: usize) -> Fault {
        let route = match rng.u8(..10) {
            0 if self.primary_members > 1 => Route::BetweenVoters,
            1 if self.has_primary_endpoints => Route::ToPrimaryClients,
            2 | 3 => Route::ToSyncer(syncer),
            4..7 => Route::ToPrimaryPeers,
            _ => Route::ToStandby(syncer),
        };
        Self::disturbed(rng, route)
    }

    fn disturbed(rng: &mut Rng, route: Route) -> Fault {
        let delayed = Condition::Delayed(Duration::from_millis(rng.u64(20..1_500)));
        Fault::Link(
            route,
            pick(rng, [Direction::Out, Direction::Back, Direction::Both]),
            pick(rng, [Condition::Cut, Condition::Silent, delayed]),
        )
    }
}
