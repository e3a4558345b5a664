//! Checks the effect of every single call: who may change which keys, and raise or clear which
//! alarms.

use etcd_client::AlarmType;
use etcd_client::proto::PbKeyValue;
use etcd_syncer_base::text::Side;
use etcd_syncer_fakes::fake_etcd::grpc::{Call, Reply};
use etcd_syncer_fakes::fake_etcd::{MEMBER, Member};
use etcd_syncer_model::pipeline::reserved;
use tokio::time::Instant;

use super::contents::{has_checkpoint, tenant_of};
use super::{opening, permissions, strays};
use crate::process::Process;
use crate::scenario::{Afterwards, Verb};
use crate::world::Site;

/// A cluster before or after a call.
#[derive(PartialEq)]
struct View {
    changes: usize,
    compacted: i64,
    alarms: Vec<Alarm>,
    accepts_writes: bool,
}

#[derive(Clone, Copy, PartialEq)]
struct Alarm {
    member: u64,
    kind: AlarmType,
}

impl View {
    fn of(cluster: &Member) -> Self {
        let alarms = cluster.alarms.iter();
        Self {
            changes: cluster.store.changes.len(),
            compacted: cluster.store.compacted,
            alarms: alarms.map(|&(member, kind)| Alarm { member, kind }).collect(),
            accepts_writes: cluster.accepts_writes(),
        }
    }
}

/// Lets a call arrive, and checks what it has done.
pub(crate) fn apply(process: &Process, site: Site, call: &Call) -> Reply {
    let world = &process.world;
    let cluster = world.cluster(site);
    let before = View::of(&cluster.lock());
    let reply = call.apply();
    let after = View::of(&cluster.lock());
    let is_primary = world.side(site) == Side::Primary;
    if is_primary && call.method == "Status" {
        opening::note_query(process);
    }
    if !is_primary && process.verb.is_some() && call.method == "Txn" && !call.can_change() {
        strays::note_reading(world);
    }
    if before == after {
        return reply;
    }
    // etcd may revoke other, expired leases while it renews one.
    if call.method != "LeaseKeepAlive" {
        let is_permitted = process.verb.is_none() || process.notes().is_confirmed;
        require!(world, is_permitted, "the preflight of {process:?} changed a cluster");
        let changes = cluster.lock().store.changes[before.changes..].to_vec();
        changes.iter().for_each(|change| changed_key(process, site, change));
        opening::note_chance_to_notice(process);
    }
    for alarm in after.alarms.iter().filter(|alarm| !before.alarms.contains(alarm)) {
        require!(world, is_primary, "{process:?} raised an alarm in the standby");
        raised_alarm(process, *alarm);
    }
    for alarm in before.alarms.iter().filter(|alarm| !after.alarms.contains(alarm)) {
        cleared_alarm(process, *alarm, &before);
    }
    if is_primary && before.accepts_writes != after.accepts_writes {
        match after.accepts_writes {
            true => unfroze(process),
            false => froze(process),
        }
    }
    reply
}

fn changed_key(process: &Process, site: Site, change: &PbKeyValue) {
    let world = &process.world;
    let key = String::from_utf8_lossy(&change.key);
    if let Some(tenant) = tenant_of(&change.key) {
        let is_copy = world.streams().contains(&tenant) && world.serving(tenant) != site;
        require!(world, is_copy, "{process:?} changed a key that clients use: {key}");
    }
    if world.side(site) == Side::Primary {
        // With sites, a switchover records its time in the primary before it freezes that.
        let is_note = process.verb == Some(Verb::Switch)
            && world.state().has_sites
            && change.key == reserved::other_open_key(world.streams()[0]);
        require!(
            world,
            is_note || world.history().is_failing_back,
            "{process:?} wrote to the primary: {key}"
        );
        return;
    }
    for stream in world.streams() {
        if change.key == reserved::open_key(stream) {
            require!(world, change.version > 0, "{process:?} closed the new primary");
            if change.version == 1 {
                opening::check(process, stream);
            }
        }
        if change.key == reserved::guard_key(stream) && change.version == 0 {
            let is_standby = |stream: &&str| has_checkpoint(&world.primary(), stream);
            let is_safe = world.streams().iter().any(is_standby);
            require!(world, is_safe, "the guard was released before the old primary is a standby");
        }
    }
}

fn raised_alarm(process: &Process, alarm: Alarm) {
    let world = &process.world;
    world.state().alarm_owners.entry(alarm.member).or_insert(process.id);
    let history = world.history();
    let is_permitted = match process.verb {
        Some(Verb::Failback { .. }) => true,
        Some(Verb::Abort) => false,
        Some(_) => history.may_be_frozen(),
        // With sites, an instance also freezes the old primary of an earlier, flat failover.
        None => {
            (history.may_be_frozen() || history.is_failing_back) && !history.openings.is_empty()
        }
    };
    require!(world, is_permitted, "{process:?} froze the primary without permission");
    let is_rebuilt = history.afterwards == Some(Afterwards::Rebuilt);
    require!(world, !is_rebuilt, "{process:?} froze a rebuilt cluster");
}

fn cleared_alarm(process: &Process, alarm: Alarm, before: &View) {
    let world = &process.world;
    require!(world, alarm.member != MEMBER, "{process:?} cleared an alarm of etcd");
    if process.verb == Some(Verb::Switch) {
        let is_own = world.state().alarm_owners.get(&alarm.member) == Some(&process.id);
        // A CORRUPT alarm alone has arrived after its command's rollback.
        let first = Alarm { kind: AlarmType::Nospace, ..alarm };
        let is_leftover = !before.alarms.contains(&first);
        require!(world, is_own || is_leftover, "a switchover cleared another command's alarm");
    }
}

fn froze(process: &Process) {
    let mut history = process.world.history();
    history.frozen_at.get_or_insert_with(Instant::now);
    history.was_primary_interrupted = true;
}

fn unfroze(process: &Process) {
    let world = &process.world;
    let mut history = world.history();
    process.notes().has_unfrozen = true;
    history.revived_at = None;
    history.pause = history.pause.or(history.frozen_at.map(|at| at.elapsed()));
    let is_relied_on = history.openings.values().any(|opening| opening.relies_on_freeze());
    // On etcd 3.5, freezing again begins with clearing the old alarms.
    let freezes_again = world.scenario.version.starts_with("3.5.")
        && matches!(process.verb, None | Some(Verb::Promote { fence: true, .. }));
    let is_permitted = !is_relied_on || freezes_again || process.is_failback();
    require!(world, is_permitted, "split brain: {process:?} unfroze a replaced primary");
    let is_exposed = process.is_failback() && permissions::can_write(&world.primary());
    require!(world, !is_exposed, "a failback unfroze a site whose roles can write");
}
