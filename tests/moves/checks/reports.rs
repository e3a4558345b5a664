//! Checks a successful `switch` or `promote`: its reports, its hook and its duration.

use std::time::Duration;

use etcd_syncer_base::text::Side;
use etcd_syncer_moves::{ClientImpact, DataLoss, PromotionReport};

use super::contents::{TenantKeys, differences, is_lock, of_tenant};
use super::{locks, strays};
use crate::clients::OTHER_TENANT;
use crate::commands::HOLD;
use crate::history::Opening;
use crate::hook;
use crate::process::Process;
use crate::scenario::{Hook, Verb};
use crate::world::World;

/// One stream's report, and the facts that it describes.
struct Subject<'a> {
    world: &'a World,
    report: &'a PromotionReport,
    opening: Opening,
    /// The stream's keys in the two clusters at the opening.
    old: TenantKeys,
    new: TenantKeys,
}

pub(super) fn check(process: &Process, reports: &[PromotionReport]) {
    let world = &process.world;
    let is_complete = world.are_all_open() && reports.len() == world.streams().len();
    require!(world, is_complete, "success, but not all streams are open");
    hook_ran_once(process, reports);
    if !is_complete || world.history().is_primary_replaced() {
        return;
    }
    for report in reports {
        let opening = world.history().openings[&*report.stream].clone();
        strays::are_reported(process, &report.stream);
        let new = world.standby().store.keys_at(opening.revision);
        let subject = Subject {
            world,
            report,
            old: opening.replicated_keys(&opening.primary_keys, &report.stream),
            new: opening.replicated_keys(&new, &report.stream),
            opening,
        };
        subject.revision();
        subject.fence();
        if !subject.opening.is_blind {
            subject.loss();
            subject.client_impact();
        }
        if world.history().incidents.is_empty() {
            subject.without_faults(process);
        }
    }
    locks::were_renewed_by(process);
}

impl Subject<'_> {
    /// The standby has the primary's state at the reported revision.
    fn revision(&self) {
        let Self { world, report, .. } = self;
        // That option also accepts a half-installed snapshot.
        let accepts_loss = |it: &Verb| matches!(it, Verb::Promote { accept_loss: true, .. });
        if world.history().commands.iter().any(accepts_loss) {
            return;
        }
        let then = world.primary().store.keys_at(report.revision);
        let then = self.opening.replicated_keys(&then, &report.stream);
        let mut wrong = differences(&then, &self.new);
        wrong.retain(|key| !is_lock(key) || self.new.contains_key(key));
        require!(world, wrong.is_empty(), "the reported revision differs in {wrong:?}");
    }

    fn fence(&self) {
        let history = self.world.history();
        let is_true = match self.report.is_primary_fenced {
            true => history.may_be_frozen(),
            false => !history.must_stay_frozen(&self.report.stream),
        };
        require!(self.world, is_true, "the report is wrong about fencing the old primary");
    }

    fn loss(&self) {
        let Self { world, report, .. } = self;
        let mut lost = differences(&self.old, &self.new);
        if report.data_loss() == DataLoss::None {
            let others = of_tenant(&self.opening.primary_keys, OTHER_TENANT);
            require!(world, others.is_empty(), "no loss is reported, but a tenant is left behind");
            require!(world, lost.is_empty(), "no loss is reported, but {lost:?} are lost");
        }
        lost.retain(|key| !is_lock(key));
        if report.is_planned || report.missing_at_least == Some(0) {
            require!(world, lost.is_empty(), "no missing write is reported, but {lost:?} are lost");
        }
    }

    fn client_impact(&self) {
        let Self { world, report, .. } = self;
        match report.clients {
            ClientImpact::Same | ClientImpact::SameButLocks => {
                for (key, old) in &self.old {
                    let is_same = is_lock(key) || self.new.get(key) == Some(old);
                    require!(world, is_same, "clients should notice nothing, but {key} differs");
                }
            }
            ClientImpact::SameButKeys | ClientImpact::SameButKeysAndLocks => {
                let compacted = world.standby().store.compacted;
                let keeps_history = compacted <= world.primary().store.compacted;
                require!(world, keeps_history, "watches should continue, but are cancelled");
            }
            ClientImpact::Beyond | ClientImpact::Ahead => {
                let cancels_watches = world.standby().store.compacted > report.revision + 1;
                require!(world, cancels_watches, "watches would resume in another history");
            }
            _ => {}
        }
    }

    fn without_faults(&self, process: &Process) {
        let Self { world, report, opening, .. } = self;
        let scenario = &world.scenario;
        let round_trip = Duration::from_millis(2 * scenario.delay);
        let calls = round_trip * 100 * scenario.streams as u32;
        let has_held = !scenario.holds_leases || opening.at.elapsed() >= HOLD;
        require!(world, has_held, "--hold ended early");
        if opening.verb == Verb::Switch {
            let is_lossless =
                report.data_loss() == DataLoss::None || scenario.has_tenant_without_stream;
            require!(world, is_lossless, "a switchover reports {:?}", report.data_loss());
            let pause = world.history().pause.unwrap_or_default();
            require!(world, pause <= calls + Duration::from_secs(2), "writes paused for {pause:?}");
        } else if !world.primary().is_running {
            let time = opening.at - process.started;
            require!(world, time <= calls + Duration::from_secs(10), "a failover took {time:?}");
            require!(world, !report.is_primary_checked, "a lost primary is reported as checked");
        } else if let Verb::Promote { fence: true, .. } = opening.verb {
            let frozen_at = world.history().frozen_at;
            let was_frozen = frozen_at.is_some_and(|at| at <= opening.at);
            require!(world, was_frozen, "--fence-primary did not freeze the primary first");
        }
    }
}

fn hook_ran_once(process: &Process, reports: &[PromotionReport]) {
    let world = &process.world;
    let Some(hook) = world.scenario.hook else {
        return;
    };
    let [from, to] = [Side::Primary, Side::Standby].map(|side| world.site(side).url());
    let mut expected = format!("{} {from} {to} ", world.streams().join(","));
    let history = world.history();
    // A failover that finishes a switchover can be either.
    if history.openings.values().all(|opening| opening.verb == Verb::Switch) {
        expected += "switchover";
    } else if !history.commands.contains(&Verb::Switch) && history.frozen_at.is_none() {
        expected += "failover";
    }
    let runs = hook::runs(process);
    let is_right = matches!(&runs[..], [run] if run.starts_with(&expected));
    require!(world, is_right, "the hook ran as {runs:?} instead of {expected:?}");
    let result = reports.iter().find_map(|report| report.on_open.as_ref());
    let is_true = result.is_some_and(|result| result.error.is_none() == (hook == Hook::Succeeds));
    require!(world, is_true, "the hook {hook:?}, but is reported as {result:?}");
}
