//! Tests manifests and the removal of marks, on the values that a real API server has stored, and
//! on objects in JSON.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::content::Content;
use crate::editable::Editable;
use crate::{
    ApplyOrder, Controllers, Decoded, Manifest, Object, encryption_key_of, without_mark,
    without_owners,
};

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

/// The object as kubectl reads it.
fn handed_over(manifest: Option<Manifest>) -> Value {
    serde_saphyr::from_str(&manifest.unwrap().to_yaml().unwrap()).unwrap()
}

fn unmarked(past: &Bytes, live: &Bytes) -> Content {
    Content::of(&without_mark(past, live).unwrap()).unwrap()
}

#[test]
fn a_stored_object_is_encoded_as_it_was_read() {
    for name in ["cron-job", "deployment", "job", "lease", "pod", "secret", "volume"] {
        let stored = fixture(name);
        assert_eq!(Editable::parse(&stored).unwrap().encode().unwrap(), stored, "{name}");
    }
}

#[test]
fn only_a_change_of_the_content_needs_kubectl() {
    let [past, idle, live] = ["cron-job", "scheduled-cron-job", "bad-cron-job"].map(fixture);
    assert_eq!(Manifest::to_revert(&past, &idle), None);
    let reverted = handed_over(Manifest::to_revert(&past, &live));
    assert_eq!(reverted["spec"], *Content::of(&past).unwrap().at("/spec"));
    assert!(reverted["status"]["lastScheduleTime"].is_string());

    let [past, live] = ["old", "new"].map(|uid| object("ServiceAccount", uid, json!({})));
    assert_eq!(Manifest::to_revert(&past, &live), None);
}

#[test]
fn a_manifest_has_no_stale_identity() {
    let widget = |uid: &str| {
        let owner = json!({"apiVersion": "v1", "kind": "K", "name": "a", "uid": uid});
        let metadata = json!({
            "name": "a", "generation": 7, "creationTimestamp": uid, "ownerReferences": [owner],
            "annotations": {"kubernetes.io/service-account.uid": uid}, "finalizers": [uid],
        });
        let fields = json!({"metadata": metadata, "spec": {"of": uid}, "status": {"of": uid}});
        object("example.com/Widget", uid, fields)
    };
    let [past, live] = ["old", "new"].map(widget);
    let mut expected: Value = serde_json::from_slice(&live).unwrap();
    expected["spec"]["of"] = json!("old");
    assert_eq!(handed_over(Manifest::to_revert(&past, &live)), expected);

    expected["metadata"] = json!({"name": "a"});
    expected.as_object_mut().unwrap().remove("status");
    assert_eq!(handed_over(Manifest::of(Decoded::of(&past).unwrap())), expected);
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
        let reverted = handed_over(Manifest::to_revert(&past, &live));
        assert_eq!(reverted["metadata"]["labels"]["a"], "old", "{kind}");
        assert_eq!(reverted["spec"][field], "new", "{kind}");
    }
    let headless = object("Service", "1", json!({"spec": {"clusterIP": "None"}}));
    assert_eq!(
        handed_over(Manifest::of(Decoded::of(&headless).unwrap()))["spec"]["clusterIP"],
        "None"
    );
}

#[test]
fn no_manifest_has_the_token_of_an_earlier_service_account() {
    let [past, live] = ["old", "new"].map(|uid| {
        let fields = json!({"type": "kubernetes.io/service-account-token", "data": {"token": uid}});
        object("Secret", uid, fields)
    });
    assert_eq!(Manifest::to_revert(&past, &live), None);
    assert!(handed_over(Manifest::of(Decoded::of(&past).unwrap()))["data"].is_null());
}

#[test]
fn no_manifest_removes_the_protection_of_a_volume() {
    let volume = |policy: &str, class: &str| {
        let spec = json!({
            "persistentVolumeReclaimPolicy": policy, "storageClassName": class,
            "claimRef": {"name": "data", "uid": "1"},
        });
        object("PersistentVolume", "1", json!({"spec": spec}))
    };
    for [past, live, expected] in
        [["Delete", "Retain", "Retain"], ["Retain", "Delete", "Retain"], ["Delete"; 3]]
    {
        let reverted = handed_over(Manifest::to_revert(&volume(past, "a"), &volume(live, "b")));
        assert_eq!(reverted["spec"]["persistentVolumeReclaimPolicy"], expected);
    }
    let shown = handed_over(Manifest::of(Decoded::of(&volume("Delete", "a")).unwrap()));
    assert_eq!(shown["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    assert_eq!(shown["spec"]["claimRef"], json!({"name": "data"}));
}

#[test]
fn no_manifest_deletes_the_claims_of_removed_replicas() {
    let set = |replicas: i64| {
        let policy = json!({"whenScaled": "Delete"});
        let spec = json!({"replicas": replicas, "persistentVolumeClaimRetentionPolicy": policy});
        object("apps/StatefulSet", "1", json!({"spec": spec}))
    };
    for (manifest, expected) in [
        (Manifest::of(Decoded::of(&set(2)).unwrap()), "Retain"),
        (Manifest::to_revert(&set(2), &set(3)), "Retain"),
        (Manifest::to_revert(&set(2), &set(1)), "Delete"),
    ] {
        let policy = &handed_over(manifest)["spec"]["persistentVolumeClaimRetentionPolicy"];
        assert_eq!(policy["whenScaled"], expected);
    }
}

#[test]
fn kubectl_gets_an_object_after_those_that_it_needs() {
    let order = [
        "namespaces/shop",
        "serviceaccounts/shop/web",
        "secrets/shop/token",
        "deployments/shop/web",
        "mutatingwebhookconfigurations/policy",
    ]
    .map(|path| ApplyOrder::of(format!("/registry/{path}").as_bytes()));
    assert!(order.is_sorted_by(|one, next| one < next), "{order:?}");
}

#[test]
fn an_unmarked_object_keeps_its_content_and_gets_its_finalizers_back() {
    let past = json!({"metadata": {"finalizers": ["a", "b"]}, "spec": "old"});
    let finalizers = ["b", "later", "foregroundDeletion"];
    let metadata = json!({"finalizers": finalizers, "deletionTimestamp": MARK});
    let live = json!({"metadata": metadata, "spec": "new"});
    let [past, live] = [past, live].map(|fields| object("example.com/Widget", "1", fields));
    let unmarked = unmarked(&past, &live);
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
        assert_eq!(unmarked(&past, &live), Content::of(&past).unwrap(), "{kind}");
    }
}

#[test]
fn a_stateful_set_resumes_the_staged_update_that_its_deletion_has_ended() {
    let set = |metadata: Value, current: &str| {
        let status = json!({"currentRevision": current, "updateRevision": "16"});
        object("apps/StatefulSet", "1", json!({"metadata": metadata, "status": status}))
    };
    let unmarked = unmarked(&set(json!({}), "15"), &set(json!({"deletionTimestamp": MARK}), "16"));
    assert_eq!(unmarked.text("/status/currentRevision"), "15");
}

#[test]
fn an_object_without_owners_keeps_its_uid() {
    let pod = fixture("pod");
    let [owned, free] = [pod.clone(), without_owners(&pod).unwrap()];
    let [owned, free] = [owned, free].map(|value| Object::parse(&value).unwrap());
    assert_eq!([owned.owner_uids().count(), free.owner_uids().count()], [1, 0]);
    assert_eq!(owned.uid(), free.uid());
}

#[test]
fn the_name_of_an_encryption_key_may_end_with_a_time() {
    for name in ["key1", "T12", "key-2026-03-01T14:05:00Z", "key-2026-03-01T14:05:00+02:00"] {
        let value = format!("k8s:enc:aescbc:v1:{name}:12:34:cipher");
        assert_eq!(encryption_key_of(value.as_bytes()), Some(format!("aescbc:v1:{name}")));
    }
}

#[test]
fn the_controllers_run_until_they_have_noticed_the_pause() {
    for (holder, now, expected) in [
        ("node", 9.0, Some(Controllers::Running)),
        ("undo", 9.0, Some(Controllers::Running)),
        ("undo", 10.0, Some(Controllers::Paused)),
        ("node", 10.0, None),
    ] {
        let spec = json!({"holderIdentity": holder, "renewTime": "1970-01-01T00:00:00.000000Z"});
        let lease = object("coordination.k8s.io/Lease", "1", json!({"spec": spec}));
        assert_eq!(Controllers::of(&lease, now), expected, "{holder} at {now}");
    }
}
