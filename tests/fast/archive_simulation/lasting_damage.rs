//! Simulates damage that must stay known after a restart, or after its evidence has expired.

use std::time::Duration;

use etcd_syncer_archive::{Keep, Standing, Target};
use etcd_syncer_base::etcd::ids::MemberId;
use futures_util::TryStreamExt as _;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use super::keeping::{skip_a_day, with_long_term_bases};
use super::world::{HOUR, MINUTE, World};
use super::{RETENTION, started};

const LOST: [&str; 1] = ["archive-history-lost"];

#[tokio::test(start_paused = true)]
async fn an_object_that_is_lost_while_no_instance_runs_is_reported_until_it_would_expire() {
    for loses_base in [false, true] {
        let mut world = started(0, RETENTION).await;
        world.pass(12 * MINUTE).await;
        let catalog = world.catalog().await;
        let mut log = catalog.segments.iter().skip(5);
        let segment = log.find(|segment| segment.content.last > segment.content.after);
        let name = match loses_base {
            true => catalog.bases.first().unwrap().to_string(),
            false => segment.unwrap().to_string(),
        };
        world.site.kill().await;
        let path = format!("v1/{name}").into();
        world.bucket.objects.delete(&path).await.unwrap();
        world.site.start();
        world.pass(MINUTE).await;
        assert_eq!(world.reported(), LOST);
        world.reconfigure(|_| ()).await;
        assert_eq!(world.reported(), LOST);
        world.pass(RETENTION).await;
        assert!(world.reported().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_first_base_is_still_reported_after_a_restart() {
    let mut world = started(0, RETENTION).await;
    let path = format!("v1/{}", world.catalog().await.bases.first().unwrap()).into();
    world.bucket.objects.put(&path, "x".into()).await.unwrap();
    world.pass(2 * MINUTE).await;
    assert_eq!(world.reported(), LOST);
    world.reconfigure(|_| ()).await;
    assert_eq!(world.reported(), LOST);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_damaged_before_the_first_base_is_named_and_its_copy_is_marked() {
    // No other member can confirm the first base.
    let mut world = World::new(0, RETENTION);
    world.damage_first_member_of(1);
    let keep = Keep::parse("monthly=2").unwrap();
    world.reconfigure(|site| site.keep = keep).await;
    world.check_latest_has_schema(false).await;
    let wrong = world.catalog().await.long_term.pop_first().unwrap();

    world.site.primary.lock().set_voters(3);
    world.pass(16 * MINUTE).await;
    assert_eq!(world.reported(), ["archive-contradicted"]);
    let (_, finding) = world.site.status().warnings.pop_first().unwrap();
    assert!(finding.contains("member 1 has sent"), "{finding}");
    world.check_latest_has_schema(true).await;

    world.site.primary.lock().replace_damaged(MemberId(4));
    world.pass(2 * HOUR).await;
    assert!(world.reported().is_empty());
    let catalog = world.catalog().await;
    let [first, second] = catalog.long_term_points()[..] else {
        panic!("{:?}", catalog.long_term);
    };
    let standings = catalog.standings();
    assert!(*first == wrong && standings[first].is_contradicted());
    assert_eq!(standings[second], Standing::Trusted);
    let target = Target::Time(second.content.time);
    let (state, _) = world.restore(None, target).await.unwrap();
    assert!(state.keys.contains_key(&b"schema"[..]));
}

#[tokio::test(start_paused = true)]
async fn an_archive_that_disappears_while_no_instance_runs_is_reported() {
    let mut world = started(0, RETENTION).await;
    world.site.kill().await;
    let objects = world.bucket.objects.list(None).try_collect::<Vec<_>>().await.unwrap();
    for object in objects {
        world.bucket.objects.delete(&object.location).await.unwrap();
    }
    world.site.start();
    world.pass(MINUTE).await;
    assert_eq!(world.reported(), LOST);
    world.pass(RETENTION).await;
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_kill_right_after_an_overwritten_segment_was_found_does_not_end_the_alert() {
    let mut world = started(0, RETENTION).await;
    let catalog = world.catalog().await;
    let mut log = catalog.segments.iter().skip(5);
    let segment = log.find(|segment| segment.content.last > segment.content.after).unwrap();
    let path = format!("v1/{segment}").into();
    let intact = world.bucket.objects.get(&path).await.unwrap().bytes().await.unwrap();
    world.bucket.objects.put(&path, "x".into()).await.unwrap();
    while !world.reported().contains(&LOST[0]) {
        assert!(world.began.elapsed() < HOUR);
        world.site.record();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    world.reconfigure(|_| ()).await;
    assert_eq!(world.reported(), LOST);

    // The alert's hint: a restart lists an object that was put back.
    world.bucket.objects.put(&path, intact.into()).await.unwrap();
    world.restart(Duration::ZERO, |_| ()).await;
    world.pass(MINUTE / 6).await;
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_damaged_long_term_base_is_copied_again_from_its_original() {
    let mut world = with_long_term_bases(HOUR, "daily=9").await;
    let copy = world.catalog().await.long_term.pop_last().unwrap();
    let path = format!("v4/{copy}").into();
    world.bucket.objects.put(&path, "x".into()).await.unwrap();
    for _ in 0..5 {
        skip_a_day(&mut world).await;
    }
    assert!(world.reported().is_empty());
    assert!(world.catalog().await.long_term_points().contains(&&copy));
    let target = Target::Time(copy.content.time);
    let (state, _) = world.restore(None, target).await.unwrap();
    assert_eq!(state.revision, copy.content.revision.0);
}
