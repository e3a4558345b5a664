//! Tests updates on the values that a real API server has stored, and on objects in JSON.

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Obstacle, Update, Versions};
use crate::content::Content;
use crate::editable::Editable;

const MARK: &str = "2026-01-01T00:00:00Z";

fn fixture(name: &str) -> Bytes {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fixtures/kubernetes");
    std::fs::read(format!("{directory}/{name}.stored")).unwrap().into()
}

/// `kind` is as [`Content::kind`] returns it.
fn object(kind: &str, uid: &str, mut fields: Value) -> Bytes {
    let (group, kind) = kind.split_at(kind.rfind('/').map_or(0, |slash| slash + 1));
    fields["apiVersion"] = format!("{group}v1").into();
    fields["kind"] = kind.into();
    fields["metadata"]["uid"] = uid.into();
    fields.to_string().into()
}

fn versions(past: &Bytes, live: &Bytes) -> Versions {
    Versions::parse(past, live).unwrap()
}

fn written(update: Update) -> Content {
    let Update::Write(value) = update else {
        panic!("{update:?}");
    };
    Content::of(&value).unwrap()
}

#[test]
fn a_stored_object_is_encoded_as_it_was_read() {
    for name in ["cron-job", "deployment", "job", "lease", "pod", "secret", "volume"] {
        let stored = fixture(name);
        assert_eq!(Editable::parse(&stored).unwrap().encode().unwrap(), stored, "{name}");
    }
}

#[test]
fn a_reverted_deployment_gets_a_new_generation_only_once() {
    let [past, live] = ["deployment", "bad-deployment"].map(fixture);
    let Update::Write(value) = versions(&past, &live).revert() else {
        panic!("nothing is written");
    };
    let [reverted, earlier, later] = [&value, &past, &live].map(|it| Content::of(it).unwrap());
    assert!(!reverted.differs_from(&earlier, "/spec"));
    assert!(!reverted.differs_from(&earlier, "/metadata/annotations"));
    assert_eq!(reverted.number("/metadata/generation"), later.number("/metadata/generation") + 1);
    assert_eq!(versions(&past, &value).revert(), Update::Unchanged);
}

#[test]
fn a_cron_job_keeps_the_time_of_its_last_run() {
    let [past, idle, live] = ["cron-job", "scheduled-cron-job", "bad-cron-job"].map(fixture);
    assert!(written(versions(&past, &live).revert()).has("/status/lastScheduleTime"));
    assert_eq!(versions(&past, &idle).revert(), Update::StatusOnly);
    assert_eq!(versions(&past, &idle).revert_status(), Update::StatusOnly);
}

#[test]
fn a_recreated_object_keeps_its_identity_its_owners_and_its_status() {
    let widget = |uid: &str, generation: i64| {
        let owner = json!({"apiVersion": "v1", "kind": "K", "name": "a", "uid": uid});
        let metadata =
            json!({"generation": generation, "creationTimestamp": uid, "ownerReferences": [owner]});
        let fields = json!({"metadata": metadata, "spec": {"of": uid}, "status": {"of": uid}});
        object("example.com/Widget", uid, fields)
    };
    let [past, live] = [widget("old", 7), widget("new", 1)];
    let reverted = written(versions(&past, &live).revert());
    for path in ["uid", "creationTimestamp", "ownerReferences/0/uid"] {
        assert_eq!(reverted.text(&format!("/metadata/{path}")), "new");
    }
    assert_eq!([reverted.text("/spec/of"), reverted.text("/status/of")], ["old", "new"]);
    assert_eq!(reverted.number("/metadata/generation"), 2);

    let [past, live] = ["old", "new"].map(|uid| object("ServiceAccount", uid, json!({})));
    assert_eq!(versions(&past, &live).revert(), Update::Unchanged);
}

#[test]
fn a_daemon_set_counts_the_reverted_template() {
    let daemon_set = |image: &str, generation: &str| {
        let annotations = json!({super::TEMPLATE_GENERATION: generation});
        let fields = json!({"metadata": {"annotations": annotations}, "spec": {"template": image}});
        object("apps/DaemonSet", "1", fields)
    };
    let past = daemon_set("good", "1");
    let reverted = written(versions(&past, &daemon_set("bad", "2")).revert());
    assert_eq!(reverted.at("/metadata/annotations")[super::TEMPLATE_GENERATION], "3");
    assert_eq!(versions(&past, &daemon_set("good", "3")).revert(), Update::Unchanged);
}

#[test]
fn assigned_addresses_and_bindings_are_kept() {
    for (kind, field, past) in [
        ("Service", "clusterIP", json!("old")),
        ("Node", "podCIDR", json!("old")),
        ("Pod", "nodeName", Value::Null),
        ("PersistentVolume", "claimRef", json!("old")),
        ("PersistentVolumeClaim", "volumeName", Value::Null),
    ] {
        let version = |label: &str, value: &Value| {
            object(kind, "1", json!({"metadata": {"labels": {"a": label}}, "spec": {field: value}}))
        };
        let [past, live] = [version("old", &past), version("new", &json!("new"))];
        let reverted = written(versions(&past, &live).revert());
        assert_eq!(reverted.text("/metadata/labels/a"), "old", "{kind}");
        assert_eq!(reverted.text(&format!("/spec/{field}")), "new", "{kind}");
    }
}

#[test]
fn an_update_that_the_api_server_would_reject_is_impossible() {
    let stuck = json!({"status": {"replicas": 2, "updatedReplicas": 1}});
    let staged = |current: &str| {
        let spec = json!({"updateStrategy": {"rollingUpdate": {"partition": 1}}});
        json!({"spec": spec, "status": {"currentRevision": current, "updateRevision": "16"}})
    };
    let spec = |field: &str, value: &str| json!({"spec": {field: value}});
    for (kind, past, live, expected) in [
        ("apps/Deployment", stuck, json!({}), Obstacle::Rollout),
        ("apps/StatefulSet", staged("15"), staged("16"), Obstacle::Rollout),
        (
            "apps/DaemonSet",
            spec("selector", "a"),
            spec("selector", "b"),
            Obstacle::Immutable("/spec/selector"),
        ),
        (
            "Service",
            spec("clusterIP", "None"),
            spec("clusterIP", "10.0.0.1"),
            Obstacle::Immutable("/spec/clusterIP"),
        ),
        (
            "Secret",
            json!({"data": "a"}),
            json!({"data": "b", "immutable": true}),
            Obstacle::Immutable("/data"),
        ),
        (
            "PersistentVolumeClaim",
            spec("volumeName", "a"),
            spec("volumeName", "b"),
            Obstacle::OtherVolume,
        ),
    ] {
        let update = versions(&object(kind, "old", past), &object(kind, "new", live)).revert();
        assert_eq!(update, Update::Impossible(expected), "{kind}");
    }
    let as_json = object("v1/PersistentVolume", "new", json!({}));
    let update = versions(&fixture("volume"), &as_json).revert();
    assert_eq!(update, Update::Impossible(Obstacle::Encoding));
}

#[test]
fn an_unmarked_object_keeps_its_content_and_gets_its_finalizers_back() {
    let past = json!({"metadata": {"finalizers": ["a", "b"]}, "spec": "old"});
    let finalizers = ["b", "later", "foregroundDeletion"];
    let metadata = json!({"finalizers": finalizers, "deletionTimestamp": MARK});
    let live = json!({"metadata": metadata, "spec": "new"});
    let [past, live] = [past, live].map(|fields| object("example.com/Widget", "1", fields));
    let unmarked = written(versions(&past, &live).unmark());
    assert_eq!(unmarked.at("/metadata"), &json!({"uid": "1", "finalizers": ["a", "b", "later"]}));
    assert_eq!(unmarked.text("/spec"), "new");
}

#[test]
fn a_namespace_and_a_helm_release_lose_the_traces_of_their_deletion() {
    let active = json!({"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}});
    let terminating =
        json!({"metadata": {"deletionTimestamp": MARK}, "status": {"phase": "Terminating"}});
    let record = |status| json!({"metadata": {"labels": {"owner": "helm", "status": status}}});
    for (kind, past, live) in
        [("Namespace", active, terminating), ("Secret", record("deployed"), record("uninstalled"))]
    {
        let [past, live] = [past, live].map(|fields| object(kind, "1", fields));
        let versions = versions(&past, &live);
        assert_eq!(versions.unmark(), Update::Write(past.clone()), "{kind}");
        assert_eq!(versions.revert(), Update::Write(past), "{kind}");
    }
}

#[test]
fn a_stateful_set_resumes_the_staged_update_that_its_deletion_has_ended() {
    let set = |metadata: Value, current: &str| {
        let spec = json!({"updateStrategy": {"rollingUpdate": {"partition": 1}}});
        let status = json!({"currentRevision": current, "updateRevision": "16"});
        let fields = json!({"metadata": metadata, "spec": spec, "status": status});
        object("apps/StatefulSet", "1", fields)
    };
    let versions = versions(&set(json!({}), "15"), &set(json!({"deletionTimestamp": MARK}), "16"));
    for update in [versions.revert(), versions.unmark()] {
        assert_eq!(written(update).text("/status/currentRevision"), "15");
    }
}

#[test]
fn no_update_removes_the_protection_of_a_volume() {
    let volume = |policy: &str, class: &str| {
        let spec = json!({"persistentVolumeReclaimPolicy": policy, "storageClassName": class});
        object("PersistentVolume", "1", json!({"spec": spec}))
    };
    for [past, live] in [["Delete", "Retain"], ["Retain", "Delete"]] {
        let reverted = written(versions(&volume(past, "good"), &volume(live, "bad")).revert());
        assert_eq!(reverted.text("/spec/persistentVolumeReclaimPolicy"), "Retain");
        assert_eq!(reverted.text("/spec/storageClassName"), "good");
    }
}
