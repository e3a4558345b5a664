//! Simulates an archive that is long enough for a summary: what a start and a command list, and how
//! a fault within a run is found.

use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_syncer_archive::read::{Reader, verify};
use etcd_syncer_archive::{Object, Run, Target};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::text::Message;
use etcd_syncer_base::time::Timestamp;
use futures_util::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use super::site::Site;
use super::world::{HOUR, MINUTE, PAUSE_MAX, World};
use super::{RETENTION, started};

const LOST: [&str; 1] = ["archive-history-lost"];

/// Has two bases with about 1,300 segments between them.
async fn summarised(seed: u64) -> World {
    let mut world = started(seed, 3 * HOUR).await;
    world.pause_max = Duration::from_secs(3);
    world.pass(90 * MINUTE).await;
    world.pause_max = PAUSE_MAX;
    assert_eq!(world.summaries().await.len(), 1);
    world
}

impl World {
    async fn summaries(&self) -> Vec<Path> {
        let notes = self.bucket.objects.list(Some(&"v2".into()));
        let mut paths: Vec<Path> = notes.map_ok(|note| note.location).try_collect().await.unwrap();
        paths.retain(|path| path.as_ref().contains("/summary/"));
        paths
    }

    async fn summarised_segment(&self) -> Object<Run> {
        let segments = self.catalog().await.segments;
        let mut log = segments.into_iter().skip(500);
        log.find(|segment| segment.content.last > segment.content.after).unwrap()
    }

    /// `archive` shows the same as a complete listing does.
    async fn check_summary(&self) {
        let reader = Reader::open_summarised(self.bucket.open(), None, None);
        let summarised = reader.await.unwrap().catalog;
        let complete = self.catalog().await;
        assert_eq!(summarised.gaps(), complete.gaps());
        assert_eq!(summarised.key_uses(), complete.key_uses());
    }

    /// Returns how many names the new process has listed by the time that it is current.
    async fn count_names_of_start(&mut self) -> usize {
        let reset = |site: &mut Site| site.store.listed_names.store(0, Ordering::Relaxed);
        self.restart(MINUTE / 6, reset).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(self.site.status().restorable.is_some());
        self.site.store.listed_names.load(Ordering::Relaxed)
    }

    fn take_downloads(&self) -> Vec<String> {
        std::mem::take(&mut self.site.store.downloaded.lock().unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_lists_only_the_ends_and_a_later_listing_finds_a_lost_segment() {
    let mut world = summarised(1).await;
    world.check_summary().await;
    assert!(world.count_names_of_start().await < 300);
    world.pass(MINUTE).await;
    world.check_recovered().await;

    let lost = world.summarised_segment().await;
    world.site.kill().await;
    let path = format!("v1/{lost}").into();
    world.bucket.objects.delete(&path).await.unwrap();
    let after_loss = Target::Time(Timestamp(lost.content.time.0 + 60_000));
    let refusal = world.restore(None, after_loss).await.unwrap_err();
    assert_eq!(refusal.message.id(), Some("not-restorable"), "{refusal}");
    let seen = world.observations.iter();
    let mut later = seen.skip_while(|seen| seen.index <= lost.content.last);
    let revision = later.nth(20).unwrap().state.revision;
    let target = Target::Revision(Revision(revision));
    let refusal = world.restore(None, target).await.unwrap_err();
    assert_eq!(refusal.message.id(), Some("archive-object-missing"), "{refusal}");

    world.site.start();
    // At eight objects a second, and before the pass that reads them.
    world.pass(4 * MINUTE).await;
    assert_eq!(world.reported(), LOST);
    world.check_summary().await;
    world.reconfigure(|_| ()).await;
    assert_eq!(world.reported(), LOST);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_summary_is_replaced_and_an_overwritten_segment_is_found_in_a_locked_bucket() {
    let mut world = summarised(0).await;
    world.site.store.is_locked.store(true, Ordering::Relaxed);
    let summary = world.summaries().await.remove(0);
    world.bucket.objects.put(&summary, "{}".into()).await.unwrap();
    world.check_summary().await;
    assert!(world.count_names_of_start().await > 1000);
    world.pass(MINUTE).await;
    assert_eq!(world.summaries().await.len(), 2);
    assert!(world.count_names_of_start().await < 300);
    // By then the pass after the start has ended, so only a listing can notice the damage.
    world.pass(6 * MINUTE).await;
    assert!(world.reported().is_empty());

    world.site.store.is_locked.store(false, Ordering::Relaxed);
    let path = format!("v1/{}", world.summarised_segment().await).into();
    world.bucket.objects.put(&path, "x".into()).await.unwrap();
    world.pass(5 * MINUTE).await;
    assert_eq!(world.reported(), LOST);
    assert_eq!(world.summaries().await.len(), 1);
    world.check_summary().await;
}

#[tokio::test(start_paused = true)]
async fn the_background_check_resumes_after_a_restart_and_the_runs_expire() {
    let mut world = summarised(0).await;
    let first_base = format!("v1/{}", world.catalog().await.bases.first().unwrap());
    let segment = format!("v1/{}", world.summarised_segment().await);
    *world.site.store.hangs_at.lock().unwrap() = Some(first_base.clone());
    world.restart(MINUTE, |_| ()).await;
    world.take_downloads();
    world.pass(6 * MINUTE).await;
    assert!(world.take_downloads().contains(&segment));

    *world.site.store.hangs_at.lock().unwrap() = None;
    for is_unfinished in [true, false] {
        world.restart(MINUTE, |_| ()).await;
        world.pass(6 * MINUTE).await;
        let downloads = world.take_downloads();
        assert_eq!(downloads.contains(&first_base), is_unfinished);
        assert!(!downloads.contains(&segment));
    }

    world.reconfigure(|site| site.retention = 2 * HOUR).await;
    world.is_idle = true;
    world.pass(3 * HOUR).await;
    world.check_recovered().await;
    let catalog = world.catalog().await;
    let oldest = catalog.bases.first().unwrap();
    assert_ne!(format!("v1/{oldest}"), first_base);
    assert!(catalog.segments.first().unwrap().content.last >= oldest.content.index);
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_passive_instance_adds_less_than_a_fifth_to_the_requests() {
    let mut world = started(0, RETENTION).await;
    world.pause_max = Duration::from_secs(2);
    let primary = world.site.primary.clone();
    let mut passive = Site::stopped(primary, world.bucket.view(), RETENTION, world.began);
    passive.can_watch = true;
    passive.start_without_log(true);
    world.pass(MINUTE).await;
    let count = |site: &Site| site.store.requests.swap(0, Ordering::Relaxed);
    count(&world.site);
    count(&passive);
    world.pass(5 * MINUTE).await;
    assert!(passive.status().is_written_elsewhere);
    let of_passive = count(&passive);
    // The active instance's uploads and downloads, whatever else it requests.
    assert!(count(&world.site) >= 140 && of_passive <= 28, "{of_passive}");
}

/// A tool has copied the log and the bases before the second base was taken, and the notes later.
#[tokio::test(start_paused = true)]
async fn a_copy_whose_summary_is_ahead_of_its_log_is_not_verified() {
    let mut world = summarised(0).await;
    world.site.kill().await;
    let copied_until = world.summarised_segment().await.content.time;
    let catalog = world.catalog().await;
    let bases = catalog.bases.iter().filter(|base| base.content.time > copied_until);
    let log = catalog.segments.iter().filter(|segment| segment.content.time > copied_until);
    for name in bases.map(ToString::to_string).chain(log.map(ToString::to_string)) {
        world.bucket.objects.delete(&format!("v1/{name}").into()).await.unwrap();
    }
    let problems =
        async || verify(&Reader::open(world.bucket.open(), None, None).await.unwrap()).await;
    assert!(world.restore(None, Target::Latest).await.is_err());
    let found = problems().await;
    assert_eq!(Vec::from_iter(found.iter().map(Message::id)), [Some("archive-summary-ahead")]);

    let summary = world.summaries().await.remove(0);
    assert!(found[0].contains(summary.as_ref()), "{found:?}");
    world.bucket.objects.delete(&summary).await.unwrap();
    assert_eq!(problems().await, []);
    world.restore(None, Target::Latest).await.unwrap();
}
