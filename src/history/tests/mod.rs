//! Tests how deletions are grouped, and which value each key gets back.

mod by_revision;
mod kubernetes;
mod model;
mod random_accidents;

use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_kubernetes::DeletionMark::{Absent, Hidden, Present};

use super::undo::Decision::{self, Skip};
use super::undo::Reason::{Created, DeletedLater, Kept, Leased, Lock};
use super::undo::{Obstacle, Overwrite, Reverted};
use model::Model;

const NAMESPACE: &str = "/registry/namespaces/shop";
const POD: &str = "/registry/pods/shop/web";
const SECRET: &str = "/registry/secrets/shop/token";

#[test]
fn a_namespace_returns_without_marks_however_far_its_deletion_has_come() {
    // A hidden mark shows only once its key is deleted.
    for steps in [1, 2, 4, 5, 6, 7] {
        let mut model = Model::default();
        let good = [model.put(NAMESPACE), model.put(POD), model.put_with(SECRET, 0, Hidden)];
        let deletion = [
            (NAMESPACE, Some(Present)),
            (POD, Some(Present)),
            (SECRET, Some(Hidden)),
            (SECRET, None),
            (NAMESPACE, Some(Present)),
            (POD, None),
            (NAMESPACE, None),
        ];
        for (key, mark) in deletion.into_iter().take(steps) {
            model.wait(30);
            match mark {
                Some(mark) => drop(model.put_with(key, 0, mark)),
                None => model.delete(key),
            }
        }
        assert_eq!(model.undo_suggested(), 1);
        assert_eq!([NAMESPACE, POD, SECRET].map(|key| model.value(key)), good, "{steps}");
    }
}

#[test]
fn an_encrypted_object_gets_its_value_from_before_the_accident() {
    for seconds_until_deleted in [0, 60] {
        let mut model = Model::default();
        model.put_with(SECRET, 0, Hidden);
        let good = [model.put(POD), model.put_with(SECRET, 0, Hidden)];
        model.wait(2);
        model.put_with(SECRET, 0, Hidden);
        model.delete(POD);
        model.wait(seconds_until_deleted);
        model.delete(SECRET);
        assert_eq!(model.undo_suggested(), 1);
        assert_eq!([POD, SECRET].map(|key| model.value(key)), good);
    }
}

#[test]
fn a_slow_finalizer_joins_no_other_deletion() {
    let mut model = Model::default();
    for key in [POD, "a", "b"] {
        model.put(key);
    }
    model.put_with(POD, 0, Present);
    model.wait(60);
    for key in ["a", POD, "b"] {
        model.delete(key);
    }
    let revisions = model.deletions().unusual[1].activity.revisions;
    let states = model.undo(Reverted::Deletions, revisions);
    let marked = Decision::Withhold(Obstacle::MarkedEarlier);
    assert_eq!(states, [Decision::CREATE, marked, Decision::CREATE]);
}

#[test]
fn a_steady_script_is_one_deletion_and_a_second_accident_is_another() {
    let mut model = Model::default();
    for key in ["a", "b", "c", "d", "e"] {
        model.put(key);
    }
    for key in ["a", "b", "c", "d", "e"] {
        model.wait(30);
        model.delete(key);
    }
    assert_eq!(model.undo_suggested(), 1);
    model.delete("e");
    let found = model.deletions().unusual.into_iter();
    assert!(
        found
            .map(|deletion| (deletion.activity.keys, deletion.activity.missing))
            .eq([(5, 0), (1, 1)])
    );
}

#[test]
fn bad_writes_are_reverted_unless_the_key_has_changed_since() {
    let mut model = Model::default();
    let keys = ["twice", "repaired", "removed", "taken"];
    let good = keys.map(|key| model.put(key));
    model.put_with("lock/1f", 31, Absent);
    let first = model.next_revision();
    for key in keys.into_iter().chain(["twice", "new"]) {
        model.put(key);
    }
    model.put_with("taken", 7, Absent);
    let last = model.next_revision();
    model.delete("lock/1f");
    model.put("repaired");
    model.delete("removed");
    let states = model.undo(Reverted::Changes, RevisionRange { first, last });
    assert_eq!(states[0], Decision::Overwrite);
    assert_eq!(states[1..], [Kept, DeletedLater, Leased, Created, Lock].map(Skip));
    assert_eq!(model.value("twice"), good[0]);
}

#[test]
fn an_encrypted_helm_release_returns_as_deployed() {
    let [old, new] = ["v1", "v2"]
        .map(|version| format!("/registry/secrets/shop/sh.helm.release.v1.web.{version}"));
    for (has_hook, keeps_history) in [(false, false), (true, false), (false, true)] {
        let mut model = Model::default();
        for record in [&old, &old, &new, &old] {
            model.put_with(record, 0, Hidden);
        }
        let good = [model.value(&old), model.put_with(&new, 0, Hidden), model.put(POD)];
        model.wait(3);
        model.put_with(&new, 0, Hidden);
        if has_hook {
            model.put("/registry/jobs/shop/hook");
            model.wait(40);
            model.put_with(&new, 0, Hidden);
        }
        model.delete(POD);
        if keeps_history {
            model.put_with(&new, 0, Hidden);
        } else {
            model.delete(&old);
            model.delete(&new);
        }
        assert_eq!(model.undo_suggested(), 1);
        if keeps_history {
            model.undo_possible_marks();
        }
        assert_eq!([&old, &new, POD].map(|key| model.value(key)), good, "{has_hook}");
    }
}

#[test]
fn a_deletion_just_after_an_installation_is_no_part_of_the_uninstallation() {
    let record = "/registry/secrets/shop/sh.helm.release.v1.web.v1";
    let mut model = Model::default();
    model.put("older");
    model.put_with(record, 0, Hidden);
    let good = [model.put(POD), model.put_with(record, 0, Hidden), None];
    model.delete("older");
    model.wait(60);
    model.put_with(record, 0, Hidden);
    model.delete(POD);
    model.delete(record);
    let revisions = model.deletions().unusual.pop().unwrap().activity.revisions;
    model.undo(Reverted::Deletions, revisions);
    assert_eq!([POD, record, "older"].map(|key| model.value(key)), good);
}

#[test]
fn the_pruning_of_helm_records_makes_no_uninstallation_routine() {
    let record = |number| format!("/registry/secrets/shop/sh.helm.release.v1.web.v{number}");
    for (deployed, uninstalling) in [(Absent, Present), (Hidden, Hidden)] {
        let mut model = Model::default();
        model.put(POD);
        for number in 1..=20 {
            if number > 2 {
                model.delete(&record(number - 2));
            }
            model.put_with(&record(number), 0, deployed);
            model.wait(1800);
        }
        let keys = [POD.to_owned(), record(19), record(20)];
        let good = keys.each_ref().map(|key| model.value(key));
        model.put_with(&record(20), 0, uninstalling);
        keys.iter().for_each(|key| model.delete(key));
        assert_eq!(model.undo_suggested(), 1);
        assert_eq!(keys.map(|key| model.value(&key)), good);
        assert_eq!(model.value(&record(18)), None);
    }
}

fn sizes(model: &Model) -> Vec<usize> {
    model.deletions().unusual.iter().map(|deletion| deletion.activity.keys).collect()
}

#[test]
fn a_queue_is_kept_apart_from_an_accident() {
    let mut model = Model::default();
    model.put("config/a");
    for name in 'a'..='z' {
        for key in [format!("tasks/{name}/state"), format!("jobs/{name}")] {
            model.put(&key);
            model.delete(&key);
        }
    }
    let backlog = (0..42).map(|number| format!("jobs/{number}")).collect::<Vec<_>>();
    for key in &backlog {
        model.put(key);
    }
    for keys in backlog.chunks(5) {
        keys.iter().for_each(|key| model.delete(key));
        model.put(&format!("{}-new", keys[0]));
    }
    model.wait(3);
    model.delete("config/a");
    assert_eq!(sizes(&model), [1]);
    assert_eq!(model.deletions().backlogs[0].keys, 42);
}

#[test]
fn keys_that_always_came_back_are_missed() {
    let mut model = Model::default();
    for round in 1..=7 {
        model.put("a");
        model.put("b");
        model.delete("a");
        model.delete("b");
        if round == 2 {
            assert!(
                model.deletions().unusual.iter().map(|deletion| deletion.replaced.len()).eq([2, 0])
            );
        }
    }
    assert_eq!(sizes(&model), [2]);
}

#[test]
fn a_backlog_joins_only_the_deletions_of_one_directory() {
    let mut model = Model::default();
    model.is_late = true;
    for key in ["tokens/a", "config/a", "config/b"] {
        model.put(key);
        model.delete(key);
    }
    assert_eq!(sizes(&model), [1, 2]);
}

#[test]
fn two_bad_writes_are_undone_from_the_newest() {
    let mut model = Model::default();
    let good = model.put("a");
    let first = RevisionRange::single(model.next_revision());
    model.put("a");
    let second = RevisionRange::single(model.next_revision());
    model.put("a");
    assert_eq!(model.undo(Reverted::Changes, first), [Skip(Kept)]);
    model.undo(Reverted::Changes, second);
    model.undo(Reverted::Changes, first);
    assert_eq!(model.value("a"), good);
}

#[test]
fn a_key_keeps_its_age_across_a_move() {
    let mut model = Model::default();
    model.put("dns/mail");
    for name in 'a'..='z' {
        model.wait(2);
        model.put(&format!("dns/{name}"));
        model.delete(&format!("dns/{name}"));
    }
    model.fail_over(model.keys.clone());
    model.delete("dns/mail");
    assert_eq!(sizes(&model), [1]);
}

#[test]
fn an_uninstalled_release_is_remembered_across_a_move() {
    let record = "/registry/secrets/shop/sh.helm.release.v1.web.v1";
    let mut model = Model::default();
    model.put_with(record, 0, Hidden);
    model.put(POD);
    let good = model.put_with(record, 0, Hidden);
    model.wait(3);
    model.put_with(record, 0, Hidden);
    model.delete(POD);
    model.put_with(record, 0, Hidden);
    model.fail_over(model.keys.clone());
    model.undo_possible_marks();
    assert_eq!(model.value(record), good);
}

#[test]
fn an_encrypted_object_that_was_marked_before_a_move_returns_unmarked() {
    let mut model = Model::default();
    let good = model.put_with(SECRET, 0, Hidden);
    model.wait(60);
    model.put_with(SECRET, 0, Hidden);
    model.switch_over();
    model.wait(3);
    model.delete(SECRET);
    assert_eq!(model.undo_suggested(), 1);
    assert_eq!(model.value(SECRET), good);
}

#[test]
fn an_undo_that_a_failover_has_lost_works_again() {
    let mut model = Model::default();
    let good = model.put("lost");
    model.put("revoked");
    model.delete("lost");
    model.delete("revoked");
    let replicated = model.keys.clone();
    model.undo_suggested();
    model.delete("revoked");
    model.fail_over(replicated);
    let accident = model.deletions().unusual.remove(0).activity;
    assert_eq!(accident.missing, 1);
    model.undo(Reverted::Deletions, accident.revisions);
    assert_eq!(["lost", "revoked"].map(|key| model.value(key)), [good, None]);
}

#[test]
fn a_namespace_returns_after_a_rollback_into_its_deletion() {
    for is_deleted_again in [false, true] {
        let mut model = Model::default();
        let good = [model.put(NAMESPACE), model.put(POD)];
        model.put_with(NAMESPACE, 0, Present);
        let halfway = model.keys.clone();
        model.delete(POD);
        model.delete(NAMESPACE);
        model.fail_over(halfway);
        if is_deleted_again {
            model.delete(POD);
            model.delete(NAMESPACE);
        }
        model.undo_suggested();
        assert_eq!([NAMESPACE, POD].map(|key| model.value(key)), good);
    }
}

#[test]
fn a_bad_write_is_undone_again_after_a_restore_that_the_archive_does_not_show() {
    let mut model = Model::default();
    let good = model.put("a");
    let accident = RevisionRange::single(model.next_revision());
    model.put("a");
    let backup = model.keys.clone();
    model.undo(Reverted::Changes, accident);
    model.keys = backup;
    model.undo(Reverted::Changes, accident);
    assert_eq!(model.value("a"), good);
}

#[test]
fn a_new_key_that_has_changed_again_is_not_taken_for_a_default() {
    let mut model = Model::default();
    for key in ["config", "sync"] {
        model.put(key);
        model.delete(key);
        model.put(key);
    }
    model.put("sync");
    let deletion = model.deletions().unusual.remove(0);
    assert_eq!(deletion.replaced, ["config"]);
    assert_eq!(deletion.changed_again, ["sync"]);
}

#[test]
fn the_key_of_an_election_is_not_restored() {
    let mut model = Model::default();
    model.put_with("election/1f", 31, Absent);
    model.put_with("members/a", 31, Absent);
    for version in model.keys.values_mut() {
        version.value_bytes = 4;
    }
    let first = model.next_revision();
    model.delete("election/1f");
    let last = model.next_revision();
    model.delete("members/a");
    let states = model.undo(Reverted::Deletions, RevisionRange { first, last });
    assert_eq!(states, [Skip(Lock), Decision::CREATE]);
}

#[test]
fn overwrite_removes_only_a_lease_that_the_range_attached_to_a_permanent_key() {
    let mut model = Model::default();
    model.put("config");
    model.put("rewritten");
    model.put_with("leader", 6, Absent);
    let first = model.next_revision();
    model.put_with("config", 7, Absent);
    model.put_with("rewritten", 7, Absent);
    let last = model.next_revision();
    model.put_with("leader", 7, Absent);
    model.put_with("rewritten", 7, Absent);
    model.overwrite = Some(Overwrite::All);
    let states = model.undo(Reverted::Changes, RevisionRange { first, last });
    assert_eq!(states, [Decision::Overwrite, Skip(Leased), Skip(Leased)]);
}

#[test]
fn a_conditional_deletion_may_be_deliberate_except_in_kubernetes() {
    for (key, is_conditional, expected) in
        [("sync", true, true), ("sync", false, false), (POD, true, false)]
    {
        let mut model = Model::default();
        model.put(key);
        model.is_conditional = is_conditional;
        model.delete(key);
        assert_eq!(model.deletions().unusual[0].may_be_deliberate, expected);
    }
}
