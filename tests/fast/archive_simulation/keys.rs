//! Simulates the rotation of an archive's key, and the mistakes that an operator can make with it.

use std::sync::atomic::Ordering;

use etcd_syncer_archive::read::Reader;
use etcd_syncer_archive::{KEY_MISSING, Target};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_harness::{NEW_KEY, OLD_KEY};
use itertools::Itertools as _;
use tempfile::NamedTempFile;

use super::bucket::{key_file, open};
use super::world::{HOUR, MINUTE, World};
use super::{RECOVERY, RETENTION, started};

/// An encrypted archive whose instance has its own key file, with only the old key.
struct Keyed {
    world: World,
    file: NamedTempFile,
}

impl Keyed {
    async fn start() -> Self {
        let mut world = started(1, RETENTION).await;
        let file = key_file(&[OLD_KEY]);
        *world.site.store.key_path.lock().unwrap() = Some(file.path().to_owned());
        world.restart(MINUTE / 6, |_| ()).await;
        world.pass(20 * MINUTE).await;
        Self { world, file }
    }

    async fn set_keys(&mut self, keys: &[&str]) {
        std::fs::write(&self.file, keys.concat()).unwrap();
        self.world.pass(MINUTE / 6).await;
    }

    fn reported(&self) -> Vec<&'static str> {
        self.world.reported().into_iter().unique().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn the_old_key_can_go_once_its_objects_have_expired() {
    let mut keyed = Keyed::start().await;
    keyed.set_keys(&[NEW_KEY, OLD_KEY]).await;
    keyed.world.pass(MINUTE).await;
    assert_eq!(keyed.world.catalog().await.key_uses().len(), 2);
    keyed.world.check_recovered().await;
    keyed.world.pass(2 * HOUR).await;
    assert_eq!(keyed.world.catalog().await.key_uses().len(), 1);
    keyed.set_keys(&[NEW_KEY]).await;
    assert!(keyed.reported().is_empty());
    keyed.world.check_recovered().await;
}

#[tokio::test(start_paused = true)]
async fn the_latest_state_needs_only_the_new_key_after_a_rotation_without_writes() {
    let mut keyed = Keyed::start().await;
    keyed.world.is_idle = true;
    keyed.world.pass(MINUTE).await;
    keyed.set_keys(&[NEW_KEY, OLD_KEY]).await;
    keyed.world.pass(MINUTE).await;
    keyed.world.site.primary.lock().put("later", "");
    keyed.world.pass(MINUTE).await;
    let new_key = key_file(&[NEW_KEY]);
    let objects = keyed.world.bucket.objects.clone();
    let store = open(objects, Some(new_key.path().to_owned()));
    let reader = Reader::open(store, None, None).await.unwrap();
    let latest = Box::pin(reader.state_at(Target::Latest)).await.unwrap();
    assert!(latest.past.state.key(b"later").is_some());
}

#[tokio::test(start_paused = true)]
async fn the_old_key_restores_its_last_state_and_an_error_names_that_state() {
    let mut keyed = Keyed::start().await;
    keyed.world.is_idle = true;
    keyed.world.site.primary.lock().put("last-of-the-old-key", "");
    let revision = Revision(keyed.world.site.primary.lock().state.revision);
    keyed.world.pass(MINUTE).await;
    keyed.set_keys(&[NEW_KEY, OLD_KEY]).await;
    keyed.world.pass(MINUTE).await;
    let old_key = key_file(&[OLD_KEY]);
    let read = async |world: &World, target| {
        let store = open(world.bucket.objects.clone(), Some(old_key.path().to_owned()));
        let reader = Reader::open_for(target, store, None, None).await.unwrap();
        Box::pin(reader.state_at(target)).await
    };
    let state = read(&keyed.world, Target::Revision(revision)).await.unwrap();
    assert!(state.past.state.key(b"last-of-the-old-key").is_some());

    keyed.world.is_idle = false;
    keyed.world.pass(MINUTE).await;
    let error = read(&keyed.world, Target::Latest).await.err().unwrap();
    assert_eq!(error.message.id(), Some(KEY_MISSING));
    assert!(error.to_string().contains(&format!("--until-revision={revision}")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_old_key_that_goes_too_early_stops_the_expiry_but_not_the_uploads() {
    let mut keyed = Keyed::start().await;
    keyed.set_keys(&[NEW_KEY, OLD_KEY]).await;
    keyed.world.pass(MINUTE).await;
    keyed.set_keys(&[NEW_KEY]).await;
    assert_eq!(keyed.reported(), [KEY_MISSING]);
    keyed.world.check_deletions().await;
    let newest = keyed.world.catalog().await.bases.pop_last().unwrap();
    let old_key = keyed.world.bucket.open().key_ids().first().copied();
    assert!(old_key.is_some() && newest.key.is_some());
    assert_ne!(newest.key, old_key);
    let before = keyed.world.catalog().await;
    keyed.world.pass(2 * HOUR).await;
    let after = keyed.world.catalog().await;
    assert_eq!(keyed.world.check_deletions().await, 0);
    assert!(after.bases.len() > before.bases.len() && after.gaps().is_empty());
    assert!(keyed.world.site.status().lacks_key());

    keyed.set_keys(&[NEW_KEY, OLD_KEY]).await;
    keyed.world.pass(RECOVERY).await;
    assert!(keyed.reported().is_empty() && keyed.world.check_deletions().await > 0);
    keyed.world.check_recovered().await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_key_file_stores_and_deletes_nothing() {
    let mut keyed = Keyed::start().await;
    keyed.set_keys(&[NEW_KEY]).await;
    let before = keyed.world.catalog().await;
    for _ in 0..2 {
        keyed.world.pass(HOUR).await;
        assert!(keyed.reported().contains(&KEY_MISSING));
        keyed.world.restart(MINUTE, |_| ()).await;
    }
    let after = keyed.world.catalog().await;
    assert!(after.tags == before.tags && after.notes == before.notes);
    keyed.set_keys(&[OLD_KEY]).await;
    keyed.world.pass(RECOVERY).await;
    keyed.world.check_recovered().await;
}

#[tokio::test(start_paused = true)]
async fn an_unusable_key_file_is_a_warning_while_the_instance_runs() {
    let mut keyed = Keyed::start().await;
    keyed.set_keys(&["a typo"]).await;
    keyed.world.pass(2 * MINUTE).await;
    assert_eq!(keyed.reported(), ["archive-key-file-unusable"]);
    keyed.world.check_recovered().await;
}

#[tokio::test(start_paused = true)]
async fn lost_responses_leave_a_second_object_only_after_a_restart_and_that_is_harmless() {
    let mut world = started(1, RETENTION).await;
    let duplicates = async |world: &World| {
        let segments = world.catalog().await.segments;
        let contents = segments.iter().map(|segment| segment.content);
        contents.clone().count() - contents.dedup().count()
    };
    for restarts in [0, 1] {
        world.site.store.loses_responses.store(true, Ordering::Relaxed);
        world.pass(MINUTE).await;
        if restarts == 1 {
            world.restart(MINUTE / 6, |_| ()).await;
        }
        world.site.store.loses_responses.store(false, Ordering::Relaxed);
        world.pass(2 * MINUTE).await;
        assert_eq!(duplicates(&world).await, restarts);
        world.check_recovered().await;
    }
}
