//! The faults that can happen at a call, and what they do to the clusters and the processes.
//! `network` implements their effect on the call itself.

use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::text::Side;
use etcd_syncer_fakes::fake_etcd::MEMBER;
use tokio::time::{Instant, sleep};

use crate::clients;
use crate::process::Role;
use crate::scenario::Verb;
use crate::world::{Cut, Site, World};

/// Longer than a command waits for the standby.
const FULL_FOR: Duration = Duration::from_secs(25);
/// Longer than any command may take.
pub(crate) const LONG_CUT_SECONDS: u64 = 150;
/// Longer than the shorter TTLs.
const REBOOT_TAKES: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Injection {
    pub(crate) trigger: Trigger,
    pub(crate) fault: Fault,
}

/// The call at which a fault happens. Calls are numbered from the start of the move or failback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    Command(usize),
    Instance(usize),
    /// The first call to this side by a command that has finished the step with this id.
    After {
        step: &'static str,
        side: Side,
    },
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
    /// The host of the instances and of the first operator reboots.
    Reboot,
    RestartPrimary,
    /// The primary stops, and the operator must fail over.
    LosePrimary,
    /// A stopped primary returns, or a client clears the alarms of a running one.
    RevivePrimary,
    /// The cluster that the command writes to has a NOSPACE alarm for a while.
    FillStandby,
    /// A client changes replicated keys in the standby.
    WriteToStandby,
    /// Another operator, on another host, runs this command.
    Run(Verb),
}

/// A fault that has happened, with its call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Incident {
    pub(crate) fault: Fault,
    pub(crate) caller: Role,
    pub(crate) site: Site,
}

impl Fault {
    /// Longer than the shorter TTLs, and than the timeout of a request.
    pub(crate) const SHORT_CUT: Self = Self::CutOff { is_for_all: true, seconds: 8 };
    pub(crate) const LONG_CUT: Self = Self::CutOff { is_for_all: false, seconds: LONG_CUT_SECONDS };

    const COMMON: [Self; 11] = [
        Self::LoseRequest,
        Self::LoseResponse,
        Self::DeliverLate,
        Self::SHORT_CUT,
        Self::LONG_CUT,
        Self::CutOffAfterwards,
        Self::Kill,
        Self::KillInstances,
        Self::Reboot,
        Self::RestartPrimary,
        Self::FillStandby,
    ];

    pub(crate) fn in_moves() -> Vec<Self> {
        let commands = [Verb::Switch, Verb::PROMOTE, Verb::Abort].map(Self::Run);
        [&Self::COMMON[..], &[Self::LosePrimary, Self::RevivePrimary], &commands].concat()
    }

    pub(crate) fn in_failbacks() -> Vec<Self> {
        [&Self::COMMON[..], &[Self::Run(Verb::FAILBACK)]].concat()
    }

    pub(crate) fn at(self, trigger: Trigger) -> Injection {
        Injection { trigger, fault: self }
    }

    pub(crate) fn after(self, step: &'static str, side: Side) -> Injection {
        self.at(Trigger::After { step, side })
    }

    pub(crate) fn is_of_network(self) -> bool {
        matches!(
            self,
            Self::LoseRequest
                | Self::LoseResponse
                | Self::DeliverLate
                | Self::CutOff { .. }
                | Self::CutOffAfterwards
        )
    }
}

impl Incident {
    /// True if it can keep an instance from running, or from reaching a cluster.
    pub(crate) fn hinders_instances(&self) -> bool {
        match self.fault {
            Fault::CutOff { is_for_all: true, .. }
            | Fault::KillInstances
            | Fault::Reboot
            | Fault::RestartPrimary
            | Fault::LosePrimary
            | Fault::FillStandby => true,
            Fault::RevivePrimary | Fault::WriteToStandby | Fault::Run(_) => false,
            _ => self.caller == Role::Instance,
        }
    }

    /// Records the fault, and starts whatever affects more than the call.
    pub(crate) fn begin(self, world: &World) {
        world.history().incidents.push(self);
        match self.fault {
            Fault::LoseRequest
            | Fault::LoseResponse
            | Fault::DeliverLate
            | Fault::CutOffAfterwards
            | Fault::Kill => {}
            Fault::CutOff { is_for_all, seconds } => {
                let role = (!is_for_all).then_some(self.caller);
                cut_off(world, self.site, role, Duration::from_secs(seconds));
            }
            Fault::KillInstances => world.kill(Role::Instance),
            Fault::Reboot => {
                world.kill(Role::Instance);
                world.kill(Role::Operator);
                world.state().boots_at = Instant::now() + REBOOT_TAKES;
                world.heal_after(REBOOT_TAKES);
            }
            Fault::RestartPrimary => {
                if world.primary().is_running {
                    world.primary().start();
                }
            }
            Fault::LosePrimary => lose_primary(world),
            Fault::RevivePrimary => revive_primary(world),
            Fault::FillStandby => fill_standby(world),
            Fault::WriteToStandby => clients::write_to_standby(world),
            Fault::Run(verb) => world.second_operator.send(verb).unwrap(),
        }
    }
}

/// `role` is `None` for all processes.
pub(crate) fn cut_off(world: &World, site: Site, role: Option<Role>, time: Duration) {
    let until = Instant::now() + time;
    world.state().cuts.push(Cut { site, role, until });
}

/// Stops the primary right after a write, which is therefore not replicated.
pub(crate) fn lose_primary(world: &World) {
    tracing::info!("the primary stops");
    clients::write_to_all_streams(world);
    world.primary().stop();
    world.history().was_primary_interrupted = true;
}

/// Starts the primary, or clears its alarms if it is running. A client writes there at once.
pub(crate) fn revive_primary(world: &World) {
    if world.primary().accepts_writes() {
        return;
    }
    if world.primary().is_running {
        disarm(world, AlarmType::Corrupt);
        disarm(world, AlarmType::Nospace);
    } else {
        tracing::info!("the primary returns");
        world.primary().start();
    }
    world.history().revived_at = Some(Instant::now());
    clients::write_to_all_streams(world);
}

/// Clears the primary's alarms of one type.
pub(crate) fn disarm(world: &World, wanted: AlarmType) {
    let mut primary = world.primary();
    for (member, kind) in primary.alarms.clone() {
        if kind == wanted && primary.is_running {
            primary.alarm(AlarmAction::Deactivate, member, kind);
        }
    }
}

fn fill_standby(world: &World) {
    let side = match world.history().is_failing_back {
        true => Side::Primary,
        false => Side::Standby,
    };
    let cluster = world.cluster(world.site(side)).clone();
    let set = move |action| cluster.lock().alarm(action, MEMBER, AlarmType::Nospace);
    set(AlarmAction::Activate);
    world.heal_after(FULL_FOR);
    tokio::spawn(async move {
        sleep(FULL_FOR).await;
        set(AlarmAction::Deactivate);
    });
}
