//! A client deletes all keys of a site, including the role records.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{DeleteRangeRequest, RequestOp, TxnRequest};
use etcd_syncer_model::pipeline::reserved;
use tokio::time::sleep;

use super::cases::{AT_ONCE, play};
use super::checks::{eventually, is_protected};
use super::commands::{Verb, advice};
use super::service::reboot;
use super::world::{STREAM, World};
use crate::world::Site::{self, A, B};

/// Seeds with one instance and with two.
const INSTANCES: [u64; 2] = [1, 5];
/// In simulated time.
const ROLES_READ_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
enum Sequel {
    Nothing,
    Reboot,
    Compaction,
}

fn delete_all_keys(world: &World, site: Site) {
    let mut cluster = world.cluster(site);
    if cluster.value(&reserved::guard_key(STREAM)).is_some() {
        world.state().deleted_open = cluster.value(&reserved::open_key(STREAM));
    }
    let request = Some(Request::RequestDeleteRange(DeleteRangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        ..DeleteRangeRequest::default()
    }));
    let txn = TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() };
    cluster.txn(&txn).unwrap();
    for _ in 0..5 {
        cluster.put("/later", "", 0).unwrap();
    }
}

async fn fail_over(world: &Arc<World>) {
    world.cluster(A).stop();
    assert!(Verb::Promote.to(B).run(world, AT_ONCE).await);
    sleep(ROLES_READ_WITHIN).await;
}

async fn require_frozen_on_return(world: &World, site: Site) {
    world.cluster(site).start();
    let is_frozen = eventually(|| world.cluster(site).is_frozen()).await;
    require!(world, is_frozen, "both sites accept writes");
}

#[test]
fn the_old_primary_stays_guarded() {
    let sequels = [Sequel::Nothing, Sequel::Reboot, Sequel::Compaction];
    for (seed, sequel) in itertools::iproduct!(INSTANCES, sequels) {
        play(seed, async |play| {
            let world = play.world;
            fail_over(world).await;
            delete_all_keys(world, B);
            let revision = world.cluster(B).store.revision;
            match sequel {
                Sequel::Nothing => {}
                Sequel::Reboot => reboot(world),
                Sequel::Compaction => world.cluster(B).compact(revision).unwrap(),
            }
            require_frozen_on_return(world, A).await;
            play.recover().await;
        });
    }
}

#[test]
fn an_earlier_choice_does_not_win() {
    play(1, async |play| {
        let world = play.world;
        fail_over(world).await;
        world.cluster(B).stop();
        world.cluster(A).start();
        assert!(Verb::AsIs.to(A).run(world, AT_ONCE).await);
        sleep(ROLES_READ_WITHIN).await;
        delete_all_keys(world, A);
        require_frozen_on_return(world, B).await;
        play.recover().await;
    });
}

#[test]
fn a_guard_that_has_ended_is_not_restored() {
    play(1, async |play| {
        let world = play.world;
        assert!(Verb::Switch.to(B).run(world, AT_ONCE).await);
        play.recover().await;
        world.cluster(A).stop();
        delete_all_keys(world, B);
        sleep(ROLES_READ_WITHIN).await;
        world.cluster(A).start();
        let has_resumed = is_protected(world).await;
        require!(world, has_resumed, "replication does not resume");
    });
}

#[test]
fn a_claim_in_a_backup_of_the_standby_does_not_win() {
    play(1, async |play| {
        let world = play.world;
        assert!(Verb::Switch.to(B).run(world, AT_ONCE).await);
        let backup = world.cluster(B).clone();
        assert!(Verb::Rejoin.to(A).run(world, AT_ONCE).await);
        assert!(is_protected(world).await);
        assert!(Verb::Switch.to(A).run(world, AT_ONCE).await);
        assert!(Verb::Rejoin.to(B).run(world, AT_ONCE).await);
        assert!(is_protected(world).await);
        delete_all_keys(world, A);
        sleep(ROLES_READ_WITHIN).await;
        world.cluster(B).restore(&backup);
        sleep(ROLES_READ_WITHIN).await;
        assert_eq!(advice(world).await, [Verb::AsIs.to(A), Verb::AsIs.to(B)]);
        assert!(Verb::AsIs.to(A).run(world, AT_ONCE).await);
        assert!(world.cluster(B).is_frozen());
    });
}
