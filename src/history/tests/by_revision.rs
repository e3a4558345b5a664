//! Tests which deletions of a snapshot belong together.

use etcd_syncer_kubernetes::DeletionMark::{Absent, Hidden, Present};

use super::model::Model;
use crate::summary::by_revision;

const OLD: &str = "/registry/configmaps/shop/old";
const SETTINGS: &str = "/registry/configmaps/shop/settings";
const NAMESPACE: &str = "/registry/namespaces/shop";
const VOLUME: &str = "/registry/persistentvolumes/data";
const ELSEWHERE: &str = "/registry/configmaps/other/settings";

/// One key has been deleted on purpose, in the very last revision.
fn shop() -> Model {
    let mut model = Model::default();
    for key in [NAMESPACE, OLD, SETTINGS, VOLUME, ELSEWHERE] {
        model.put(key);
    }
    model.delete(OLD);
    model
}

fn sizes(model: &Model) -> Vec<usize> {
    by_revision(&model.removals()).iter().map(|deletion| deletion.keys).collect()
}

#[test]
fn old_routine_deletions_are_kept_only_as_a_sum() {
    let mut model = shop();
    for job in 0..30_000 {
        model.put(&format!("/jobs/{job}"));
        model.delete(&format!("/jobs/{job}"));
        if job == 100 {
            model.delete(SETTINGS);
        }
    }
    let rows = by_revision(&model.removals());
    assert!(rows.len() < 20_000, "{}", rows.len());
    assert_eq!(rows.iter().map(|row| row.keys).sum::<usize>(), 30_002);
    assert!(rows.iter().any(|row| row.prefix == SETTINGS && row.describe_missing() == "1"));

    let deletions = model.deletions();
    let [routine] = &deletions.routine[..] else { panic!("{:?}", deletions.routine) };
    let unusual: usize = deletions.unusual.iter().map(|deletion| deletion.activity.keys).sum();
    assert!(routine.keys > 29_000 && routine.keys + unusual == 30_002, "{routine:?}");
    assert!(routine.describe_missing().starts_with("up to "));
}

#[test]
fn neighbours_in_one_directory_are_separate_deletions() {
    let mut model = shop();
    model.delete(SETTINGS);
    assert_eq!(sizes(&model), [1, 1]);
}

#[test]
fn a_namespace_includes_only_its_content_and_volumes() {
    let mut model = shop();
    model.put_with(NAMESPACE, 0, Present);
    model.delete(SETTINGS);
    assert_eq!(sizes(&model), [1, 2]);
    model.delete(NAMESPACE);
    model.delete(VOLUME);
    model.delete(ELSEWHERE);
    assert_eq!(sizes(&model), [1, 3, 1]);
}

#[test]
fn an_uninstallation_starts_with_the_last_update_of_its_record() {
    let record = "/registry/secrets/shop/sh.helm.release.v1.web.v1";
    for (deployed, uninstalling) in [(Absent, Present), (Hidden, Hidden)] {
        let mut model = shop();
        model.put_with(record, 0, deployed);
        model.put_with(record, 0, deployed);
        let start = model.next_revision();
        model.put_with(record, 0, uninstalling);
        for key in [SETTINGS, ELSEWHERE, record] {
            model.delete(key);
        }
        assert_eq!(sizes(&model), [1, 3]);
        assert_eq!(by_revision(&model.removals())[1].revisions.first, start);
    }
}

#[test]
fn two_namespaces_that_are_deleted_together_are_one_deletion() {
    let other = "/registry/namespaces/other";
    let mut model = shop();
    model.put(other);
    model.put_with(NAMESPACE, 0, Present);
    model.put_with(other, 0, Present);
    for key in [SETTINGS, ELSEWHERE, NAMESPACE, other] {
        model.delete(key);
        assert_eq!(sizes(&model).len(), 2, "after {key}");
    }
}

#[test]
fn a_release_that_keeps_its_history_ends_with_its_last_update() {
    let record = "/registry/secrets/shop/sh.helm.release.v1.web.v1";
    let mut model = shop();
    model.put(record);
    model.put_with(record, 0, Present);
    model.delete(ELSEWHERE);
    model.put_with(record, 0, Present);
    model.delete(SETTINGS);
    assert_eq!(sizes(&model), [1, 2, 1]);
}
