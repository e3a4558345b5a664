//! Checks how much of a simulated archive a command reads, and a start waits for.

use std::time::Duration;

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{Reader, Selection, aftermath, verify};
use etcd_syncer_base::etcd::ids::Revision;
use itertools::Itertools as _;
use object_store::ObjectStoreExt as _;

use super::bucket::open;
use super::feeds::Revisions;
use super::world::MINUTE;
use super::{RETENTION, started};

#[tokio::test(start_paused = true)]
async fn an_undo_reads_the_log_once_although_an_entry_has_no_revision() {
    let mut world = started(0, RETENTION).await;
    world.site.primary.lock().delete("absent");
    world.site.primary.lock().delete("schema");
    let deletion = world.site.primary.lock().state.revision;
    world.pass(2 * MINUTE).await;

    let view = world.bucket.view();
    let store = open(view.clone(), world.bucket.key_path());
    let reader = Reader::open(store, None, None).await.unwrap();
    let selection = Selection::new(&["schema".to_owned()], &[]).unwrap();
    let start = Target::Revision(Revision(deletion - 1));
    let mut observed = Revisions::default();
    let last = Revision(deletion);
    let reading = aftermath(&reader, &selection, start, last, None, &mut observed);
    assert!(Box::pin(reading).await.unwrap().problems.is_empty());
    assert_eq!(observed.0, [deletion]);

    // The segments that were read ahead of the deletion are downloaded again.
    let downloads = view.downloaded.lock().unwrap().iter().cloned().counts();
    let range = &reader.catalog.ranges()[0];
    assert_eq!(downloads[&format!("v1/{}", range.first)], 1);
    assert_eq!(downloads[&format!("v1/{}", range.segments[0])], 1);
}

#[tokio::test(start_paused = true)]
async fn a_start_uploads_before_its_listing_has_ended_and_takes_no_base() {
    for seed in [0, 1] {
        let mut world = started(seed, RETENTION).await;
        *world.site.store.listing_time.lock().unwrap() = 5 * MINUTE;
        world.restart(MINUTE / 6, |_| ()).await;
        world.site.primary.lock().put("after-the-start", "");
        world.pass(MINUTE / 2).await;
        let (state, _) = world.restore(None, Target::Latest).await.unwrap();
        assert!(state.keys.contains_key(&b"after-the-start"[..]));

        *world.site.store.listing_time.lock().unwrap() = Duration::ZERO;
        world.pass(6 * MINUTE).await;
        world.check_recovered().await;
        assert!(world.reported().is_empty());
        assert_eq!(world.site.primary.lock().snapshots, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_that_expires_during_a_verification_is_not_blamed_on_permissions() {
    let world = started(0, RETENTION).await;
    let reader = Reader::open(world.bucket.open(), None, None).await.unwrap();
    let base = format!("v1/{}", reader.catalog.bases.first().unwrap());
    world.bucket.objects.delete(&base.into()).await.unwrap();
    let problems = Box::pin(verify(&reader)).await;
    assert!(problems.len() == 1 && problems[0].contains("may have just expired"), "{problems:?}");
}
