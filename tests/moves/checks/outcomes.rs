//! Checks how a command has ended: whether it may fail, and the state that it claims to leave.

use std::time::Duration;

use etcd_syncer_base::exit::{Aftermath, Fatal};
use etcd_syncer_base::text::Side;

use super::contents::flaw_as_standby;
use super::{failback, reports};
use crate::commands::Outcome;
use crate::faults::Fault;
use crate::hook;
use crate::process::Process;
use crate::scenario::Verb;
use crate::world::World;

/// As the runbook of a switchover promises.
const ROLLBACK_MAX: Duration = Duration::from_secs(30);

/// `was_alone` is false if another command ran meanwhile, which may have changed the clusters since
/// this one read them.
pub(crate) fn check(process: &Process, outcome: &Outcome, was_alone: bool) {
    let world = &process.world;
    let is_early = !world.are_all_open() && !hook::runs(process).is_empty();
    require!(world, !is_early, "the hook ran, but the standby is not open");
    match outcome {
        Outcome::Moved(all) => reports::check(process, all),
        _ if !was_alone => {}
        Outcome::Rejoined(report) => failback::succeeded(process, report),
        Outcome::Failed(error) if process.is_failback() => failback::failed(process, error),
        Outcome::Failed(error) => {
            has_reason_to_fail(process);
            aftermath(process, error);
            clients_wait_briefly(process);
        }
        Outcome::Aborted => is_rolled_back(world),
        Outcome::Killed => {}
    }
}

fn has_reason_to_fail(process: &Process) {
    let world = &process.world;
    let must_refuse = matches!(process.verb, Some(Verb::Promote { force: false, .. }))
        && world.primary().accepts_writes();
    if world.history().incidents.is_empty() {
        require!(world, must_refuse, "{process:?} failed without a fault");
        require!(world, !process.notes().is_confirmed, "the preflight missed a healthy primary");
    }
}

fn is_unfrozen(world: &World) {
    let has_no_alarm = world.primary().alarms.is_empty() || world.history().has_late_alarm;
    require!(world, has_no_alarm, "reported as unfrozen, but the primary has an alarm");
    require!(world, !world.is_any_open(), "reported as unfrozen, but the standby is open");
}

fn is_rolled_back(world: &World) {
    is_unfrozen(world);
    for stream in world.streams() {
        if let Some(flaw) = flaw_as_standby(&world.standby(), stream) {
            require!(world, false, "reported as aborted, but the standby {flaw}");
        }
    }
}

fn aftermath(process: &Process, error: &Fatal) {
    let world = &process.world;
    match error.aftermath {
        Some(Aftermath::RolledBack) => is_rolled_back(world),
        Some(Aftermath::UnfrozenOnly) => is_unfrozen(world),
        Some(Aftermath::PrimaryFrozen) => {
            let was_revived = world.history().revived_at >= Some(process.started);
            require!(
                world,
                world.primary().is_frozen() || was_revived,
                "wrongly reported as frozen"
            );
        }
        Some(Aftermath::StandbyOpen) => {
            require!(world, world.is_any_open(), "wrongly reported as open");
        }
        Some(Aftermath::PrimaryMayBeFrozen) => {}
        None => {
            let owners = world.state().alarm_owners.clone();
            let alarms = world.primary().alarms.clone();
            let has_frozen =
                alarms.iter().any(|(member, _)| owners.get(member) == Some(&process.id));
            let is_stranded = has_frozen && !world.is_any_open();
            require!(
                world,
                !is_stranded,
                "{process:?} does not say that it left the primary frozen"
            );
        }
    }
}

/// After one fault, a failed switchover returns to the primary, unless it cannot reach the primary
/// or may have opened the standby.
fn clients_wait_briefly(process: &Process) {
    let world = &process.world;
    let may_be_open = world.is_any_open() || process.notes().steps.contains(&"leases-renewed");
    let history = world.history();
    let [incident] = history.incidents[..] else {
        return;
    };
    let is_about_primary = match incident.fault {
        Fault::CutOff { .. } | Fault::CutOffAfterwards => {
            world.side(incident.site) == Side::Primary
        }
        fault => matches!(fault, Fault::LosePrimary | Fault::RevivePrimary),
    };
    let has_frozen = history.commands == [Verb::Switch] && history.frozen_at.is_some();
    if has_frozen && !is_about_primary && !may_be_open {
        let pause = history.pause;
        require!(
            world,
            pause.is_some_and(|pause| pause <= ROLLBACK_MAX),
            "clients waited for {pause:?}"
        );
    }
}
