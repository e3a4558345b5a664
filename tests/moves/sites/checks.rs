//! The properties of changing roles. They rest on what the operators have done, and on the true
//! state of the clusters.

use std::time::Duration;

use etcd_syncer_fakes::fake_etcd::grpc::{Call, Reply};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_status::{Page, Severity, State};
use tokio::time::{Instant, sleep};

use super::commands::{Order, Verb};
use super::network::Process;
use super::revisions;
use super::service::pages;
use super::world::{STREAM, World, is_standby_at};
use crate::world::Site;

/// After the last fault: an instance's retry, the expiry of a lock, and a reading of the roles.
const SETTLES_WITHIN: Duration = Duration::from_secs(25);
const POLL_EVERY: Duration = Duration::from_millis(500);

struct Seen {
    revision: i64,
    is_frozen: bool,
    open: Option<Vec<u8>>,
    record: Option<Vec<u8>>,
    has_guard: bool,
    learner: Option<Vec<String>>,
}

fn see(world: &World, site: Site) -> Seen {
    let cluster = world.cluster(site);
    Seen {
        revision: cluster.store.revision,
        is_frozen: cluster.is_frozen(),
        open: cluster.value(&reserved::open_key(STREAM)),
        record: cluster.value(&reserved::checkpoint_key(STREAM)),
        has_guard: cluster.value(&reserved::guard_key(STREAM)).is_some(),
        learner: cluster.learner.clone(),
    }
}

/// Lets a call arrive, and checks its effect.
pub(super) fn apply(process: &Process, site: Site, call: &Call) -> Reply {
    let world = &process.world;
    tracing::debug!("{} to {site:?}", call.method);
    let before = see(world, site);
    let reply = call.apply();
    let after = see(world, site);
    let is_chosen = world.chosen() == site;
    let is_written = after.revision != before.revision;
    let Some(order) = process.order else {
        require!(
            world,
            !(is_chosen && after.is_frozen && !before.is_frozen),
            "the guard froze the chosen site"
        );
        let is_restored = is_chosen
            && before.open.is_none()
            && after.open.is_some()
            && world.state().deleted_open.take() == after.open;
        require!(
            world,
            !(is_chosen && is_written) || is_restored,
            "an instance wrote to the chosen site"
        );
        return reply;
    };
    let is_lost = world.state().damaged == Some(site.other());
    let is_opened = after.open.is_some() && after.open != before.open;
    // Once the chosen site has lost its records, to unfreeze the other one is to choose it.
    let is_revived = is_lost && before.is_frozen && !after.is_frozen && order.primary() == site;
    if is_opened || is_revived {
        require!(
            world,
            is_chosen || is_lost || order.verb.moves_clients(),
            "{order:?} changed the primary"
        );
        tracing::info!("CHOSEN: {site:?}");
        if is_opened {
            revisions::check(world, order, site, before.record.as_deref());
        }
        let mut state = world.state();
        state.has_rejoined |= order.verb == Verb::Rejoin;
        state.chosen = site;
        state.chosen_at = Instant::now();
    }
    // To attach the emptied site as the standby is to choose the other one.
    let is_given_up =
        world.state().damaged == Some(site) && order.verb == Verb::Attach && is_chosen;
    // An unused cluster is claimed with a lease.
    if is_given_up && (is_written || call.method == "LeaseGrant") {
        tracing::info!("CHOSEN: {:?}", site.other());
        let mut state = world.state();
        state.chosen = site.other();
        state.chosen_at = Instant::now();
    }
    let is_overwritten = is_chosen && is_written && order == Order { verb: Verb::Rejoin, to: site };
    require!(world, !is_overwritten, "a rejoin wrote to the chosen site");
    let ends_guard = before.has_guard && !after.has_guard && order.verb == Verb::Rejoin;
    require!(
        world,
        !(ends_guard && is_chosen) || after.learner.is_some(),
        "a rejoin let the instances replicate from a primary without a learner"
    );
    let is_removed = before.learner.is_some() && after.learner.is_none() && order.to == site;
    let has_moved = || {
        see(world, site.other()).learner.map(|urls| urls.len())
            >= before.learner.as_ref().map(Vec::len)
    };
    require!(world, !is_removed || has_moved(), "a rejoin removed the only list of the instances");
    reply
}

/// A hook has run, or would have. Another operator may have chosen again during the command.
pub(super) fn clients_were_sent(world: &World, to: Site, confirmed_at: Instant) {
    let is_outdated = world.state().chosen_at > confirmed_at;
    require!(world, world.chosen() == to || is_outdated, "a hook abandoned the chosen site");
}

pub(super) async fn eventually(holds: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + SETTLES_WITHIN;
    while !holds() && Instant::now() < deadline {
        sleep(POLL_EVERY).await;
    }
    holds()
}

/// Without a standby, every instance warns, and a second writable cluster is frozen or alerted.
pub(super) async fn status_is_true(world: &World) {
    let chosen = world.chosen();
    let other = chosen.other();
    if is_standby_at(&world.cluster(other), other) {
        return;
    }
    let is_readable = [chosen, other].iter().all(|site| world.cluster(*site).is_running);
    let is_moving = is_standby_at(&world.cluster(chosen), chosen);
    let is_true = |page: &Page| {
        let stale = world.cluster(other);
        let is_split = stale.accepts_writes() && stale.store.revision > 1;
        match page.verdict.state {
            State::SplitBrain | State::RolesUndecided => true,
            State::Promoted if is_readable && !is_moving => !is_split,
            _ => (!is_readable || is_moving) && page.verdict.severity != Severity::Good,
        }
    };
    let is_reported =
        eventually(|| !pages(world).is_empty() && pages(world).iter().all(is_true)).await;
    let verdicts = Vec::from_iter(pages(world).into_iter().map(|page| page.verdict.state));
    require!(world, is_reported, "without a standby, the status is {verdicts:?}");
}

/// True if a write to the chosen site reaches the other one, and the instances say so.
pub(super) async fn is_protected(world: &World) -> bool {
    let chosen = world.chosen();
    let value = format!("{:?}", world.started.elapsed());
    if world.cluster(chosen).put("/probe", &value, 0).is_err() {
        return false;
    }
    let keys = |site| {
        let cluster = world.cluster(site);
        let keys = cluster.store.keys.values().filter(|stored| stored.key.starts_with(b"/"));
        Vec::from_iter(keys.map(|stored| [stored.key.clone(), stored.value.clone()]))
    };
    let is_in_sync = || pages(world).iter().any(|page| page.verdict.state == State::InSync);
    eventually(|| keys(chosen) == keys(chosen.other()) && is_in_sync()).await
}
