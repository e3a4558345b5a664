//! Tests what `history` and `undo` leave to Kubernetes, and what they find outside of a selection.

use etcd_syncer_archive::read::Observer as _;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::Category;
use etcd_syncer_kubernetes::DeletionMark::Present;

use super::model::Model;
use crate::summary::{Deletions, Removals, Unselected};
use crate::undo::{Decision, Overwrite, Reason, Revert, Reverted};

const DEPLOYMENT: &str = "/registry/deployments/shop/web";
const POD: &str = "/registry/pods/shop/web";
const EVENT: &str = "/registry/events/shop/web";
const JOB: &str = "/registry/jobs/shop/migration";

fn shop() -> Model {
    let mut model = Model::default();
    model.categories.extend([
        (POD, Category::Rebuilt),
        (EVENT, Category::Rebuilt),
        (JOB, Category::UnfinishedJob),
    ]);
    for key in [DEPLOYMENT, POD, EVENT, JOB] {
        model.put(key);
    }
    model
}

#[test]
fn no_undo_starts_a_replaced_pod() {
    const REBUILT: Decision = Decision::Skip(Reason::Rebuilt);
    for reverted in [Reverted::Deletions, Reverted::Changes] {
        for overwrite in [Overwrite::None, Overwrite::Damaged, Overwrite::All] {
            let mut model = shop();
            model.overwrite = Some(overwrite);
            let first = model.next_revision();
            model.delete(DEPLOYMENT);
            model.delete(POD);
            let last = model.next_revision();
            model.delete(EVENT);
            let decisions = model.undo(reverted, RevisionRange { first, last });
            assert_eq!(decisions, [Decision::CREATE, REBUILT, REBUILT]);
        }
    }
}

#[test]
fn only_the_undo_of_its_deletion_knows_that_a_job_has_not_finished() {
    for (reverted, expected) in [(Reverted::Deletions, false), (Reverted::Changes, true)] {
        let mut model = shop();
        let mut revert = Revert::new(reverted, model.next_revision());
        model.delete(JOB);
        revert.observe(model.log.last().unwrap()).unwrap();
        assert_eq!(revert.into_items()[0].wanted.category.may_run_again(), expected);
    }
}

#[test]
fn a_rollout_is_no_deletion() {
    let mut model = shop();
    model.put_with(POD, 0, Present);
    model.delete(POD);
    model.delete(EVENT);
    let deletions = model.deletions();
    assert!(deletions.unusual.is_empty() && model.removals().marked_earlier == 0);
}

#[test]
fn a_volume_belongs_to_its_namespace_only_while_that_is_terminating() {
    let namespace = "/registry/namespaces/shop";
    let [early, late] = ["a", "b"].map(|name| format!("/registry/persistentvolumes/{name}"));
    let mut model = Model::default();
    for key in [namespace, &early, &late] {
        model.put(key);
    }
    model.put_with(namespace, 0, Present);
    model.wait(30);
    model.delete(&early);
    let unfinished = model.deletions().unusual.remove(0);
    assert!(unfinished.may_continue_after(model.now, false));
    model.delete(namespace);
    model.wait(30);
    model.delete(&late);
    let [first, second] = &model.deletions().unusual[..] else {
        panic!("{:?}", model.deletions());
    };
    assert_eq!([first.activity.keys, second.activity.keys], [2, 1]);
    assert!(!first.may_continue_after(model.now, false));
    assert!(second.may_continue_after(model.now, true));
}

#[test]
fn only_the_unselected_keys_around_a_deletion_are_reported() {
    let definition = "/registry/definitions/widgets";
    let outside = ["/long-before", "/before", "/widgets/a/1", "/widgets/a/2", "/long-after"];
    let mut model = shop();
    for key in outside.into_iter().chain([definition, "/of-another-user"]) {
        model.put(key);
    }
    model.delete("/long-before");
    model.wait(60);
    model.delete("/before");
    model.put_with(definition, 0, Present);
    model.wait(60);
    for key in ["/widgets/a/1", POD, EVENT, "/widgets/a/2"] {
        model.delete(key);
    }
    model.user = "another";
    model.delete("/of-another-user");
    model.user = "";
    model.delete(definition);
    model.wait(60);
    model.delete("/long-after");

    let mut removals = Removals::default();
    let mut unselected = Unselected::default();
    for changes in &model.log {
        if changes.keys[0].key == definition {
            removals.observe(changes).unwrap();
            unselected.note_selected(changes);
        } else if changes.keys[0].after.is_none() {
            unselected.note_unselected(changes);
        }
    }
    let deletion = Deletions::of(&removals, Timestamp(0)).unusual.remove(0);
    let found = unselected.around(&deletion).unwrap();
    assert_eq!(found.prefixes, ["/before", "/widgets/a/"]);
    assert_eq!(found.activity.keys, 3);
}
