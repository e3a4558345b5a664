//! Checks the revisions of a site at the moment at which it is chosen.

use etcd_client::proto::PbKeyValue;
use etcd_syncer_fakes::fake_etcd::store::Store;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;

use super::commands::{Order, Verb};
use super::world::World;
use crate::checks::revisions::Outgoing;
use crate::world::Site;

/// The history that the clients know: that of the chosen site, or the one that it has lost.
pub(super) fn known_to_clients(world: &World) -> Store {
    let erased = world.state().erased.clone();
    erased.unwrap_or_else(|| world.cluster(world.chosen()).store.clone())
}

/// Called before the choice is noted. `record` is the site's checkpoint before the opening.
pub(super) fn check(world: &World, order: Order, site: Site, record: Option<&[u8]>) {
    let old = known_to_clients(world);
    let was_erased = world.state().erased.take().is_some();
    // A rejoin opens nothing: it confirms a site that already accepts writes. If an accident has
    // erased later revisions, the records look like those of a primary that has lost its standby.
    let clients_stay = order.verb == Verb::Rejoin || world.chosen() == site && !was_erased;
    if clients_stay {
        return;
    }
    let record = record.map(|bytes| StreamRecord::decode(bytes).unwrap());
    let unfinished = record.and_then(StreamRecord::promotion).filter(|record| !record.is_open());
    let outgoing = Outgoing {
        store: &old,
        seen: old.revision,
        replicated: unfinished.map(|promotion| promotion.checkpoint.revision.0),
    };
    // `--as-is` finds the keys that clients have written only to this site by the record of a
    // promotion, and only while the other site accepts writes. The manual states that limit.
    let is_own = |stored: &PbKeyValue| {
        let is_same = |put: &PbKeyValue| put.key == stored.key && put.value == stored.value;
        order.verb == Verb::AsIs && !old.changes.iter().any(is_same)
    };
    let new = &world.cluster(site).store;
    let keys = new.keys.values().filter(|stored| stored.key.starts_with(b"/") && !is_own(stored));
    for breach in outgoing.breaches(new.revision, keys) {
        require!(world, false, "{breach}, after {order:?}");
    }
}
