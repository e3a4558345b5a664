//! Tests the decisions about Kubernetes objects, for each relation between their past and present.

use bytes::Bytes;
use etcd_syncer_archive::read::KeyVersion;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_kubernetes::{Category, DeletionMark, Object, Volume};
use etcd_syncer_model::pipeline::resolve::Digest;
use serde_json::{Value, json};

use super::decision::Decision::{self, Skip, Withhold};
use super::decision::{Obstacle, Reason};
use super::evidence::{Evidence, LiveKey, Overwrite, Replaces};
use super::objects::{Candidate, Surroundings};

const CLAIM: &str = "persistentvolumeclaims/shop/data";
const VOLUME: &str = "persistentvolumes/disk";
const DEPLOYMENT: &str = "deployments/shop/web";
const MARK: &str = "2026-01-01T00:00:00Z";

fn key(path: &str) -> Bytes {
    format!("/registry/{path}").into()
}

/// `kind` is preceded by its API group, unless that is the core group.
fn object(kind: &str, uid: &str, mut fields: Value) -> Bytes {
    let (group, kind) = kind.split_at(kind.rfind('/').map_or(0, |slash| slash + 1));
    fields["apiVersion"] = format!("{group}v1").into();
    fields["kind"] = kind.into();
    fields["metadata"]["uid"] = uid.into();
    fields.to_string().into()
}

fn owned_by(kind: &str, name: &str, uid: &str) -> Value {
    let owner = json!({"kind": kind, "name": name, "uid": uid, "controller": true});
    json!({"metadata": {"name": "data", "ownerReferences": [owner]}})
}

fn digest(number: u8) -> Digest {
    Digest::from_bytes([number; 16])
}

fn version(path: &str, past: &Bytes) -> KeyVersion {
    KeyVersion {
        created: Revision(2),
        modified: Revision(2),
        lease: LeaseId(0),
        digest: digest(1),
        mark: DeletionMark::of(past),
        is_kubernetes: true,
        category: Category::of(&key(path), past),
        value_bytes: past.len(),
    }
}

#[derive(Default)]
struct Cluster {
    surroundings: Surroundings,
    is_forced: bool,
    is_recreated: bool,
}

impl Cluster {
    fn with(path: &str, value: Option<Bytes>) -> Self {
        let mut cluster = Self::default();
        cluster.surroundings.insert(key(path), value);
        cluster
    }

    fn decide(
        &mut self,
        path: &str,
        past: &Bytes,
        live: Option<&Bytes>,
        how: Overwrite,
    ) -> Decision {
        let describe = |value: &Bytes| LiveKey {
            created: Revision(2 + i64::from(self.is_recreated)),
            modified: Revision(3),
            lease: LeaseId(0),
            digest: digest(2),
            is_marked: DeletionMark::of(value) == DeletionMark::Present,
        };
        let candidate = Candidate {
            evidence: &Evidence::new(key(path), version(path, past), Replaces::Anything),
            past: past.clone(),
            bad: None,
            live: live.map(|value| (describe(value), value.clone())),
            is_forced: self.is_forced,
        };
        self.surroundings.decide(&candidate, how).0
    }

    fn create(&mut self, path: &str, past: &Bytes) -> Decision {
        self.decide(path, past, None, Overwrite::All)
    }
}

#[test]
fn no_option_writes_the_content_of_a_live_object() {
    let past = object("apps/Deployment", "1", json!({"spec": "good"}));
    for how in [Overwrite::None, Overwrite::Marks, Overwrite::Damaged, Overwrite::All] {
        for (uid, mark, is_forced) in
            itertools::iproduct!(["1", "2"], [None, Some(MARK)], [false, true])
        {
            let fields = json!({"metadata": {"deletionTimestamp": mark}, "spec": "bad"});
            let live = object("apps/Deployment", uid, fields);
            let mut cluster = Cluster { is_forced, is_recreated: uid == "2", ..Cluster::default() };
            let decision = cluster.decide(DEPLOYMENT, &past, Some(&live), how);
            let case = format!("{how:?}, {uid}, {mark:?}: {decision:?}");
            assert_eq!(decision.is_write(), mark.is_some() && how != Overwrite::None, "{case}");
            if let Decision::Unmark { value, .. } = &decision {
                assert_eq!(
                    *value,
                    object("apps/Deployment", uid, json!({"spec": "bad"})),
                    "{case}"
                );
            }
            let is_handed_over = matches!(decision.content(), Decision::Replace(_));
            assert_eq!(
                is_handed_over,
                matches!(how, Overwrite::Damaged | Overwrite::All),
                "{case}"
            );
        }
    }
}

#[test]
fn a_manifest_that_no_api_server_has_stored_is_an_ordinary_key() {
    let [past, live] = ["good", "bad"].map(|spec| object("Template", "", json!({"spec": spec})));
    let decision = Cluster::default().decide("templates/a", &past, Some(&live), Overwrite::All);
    assert_eq!(decision, Decision::Overwrite);
}

#[test]
fn an_encrypted_value_is_overwritten_only_in_a_secret_that_was_never_deleted() {
    let [past, live] = ["k8s:enc:good", "k8s:enc:bad"].map(Bytes::from);
    for (path, is_recreated, expected) in [
        ("secrets/shop/a", false, Decision::Overwrite),
        ("configmaps/shop/a", false, Decision::Overwrite),
        ("secrets/shop/a", true, Withhold(Obstacle::Recreated)),
        (DEPLOYMENT, false, Withhold(Obstacle::Encrypted)),
    ] {
        let mut cluster = Cluster { is_recreated, ..Cluster::default() };
        assert_eq!(cluster.decide(path, &past, Some(&live), Overwrite::All), expected, "{path}");
    }
    for path in [CLAIM, VOLUME, "services/specs/shop/a", "pods/shop/a"] {
        assert_eq!(Cluster::default().create(path, &past), Withhold(Obstacle::Encrypted), "{path}");
    }
}

fn volume(policy: &str, phase: &str, claim_uid: &str) -> Bytes {
    let claim = json!({"namespace": "shop", "name": "data", "uid": claim_uid});
    let spec = json!({"persistentVolumeReclaimPolicy": policy, "claimRef": claim});
    object("PersistentVolume", "volume", json!({"spec": spec, "status": {"phase": phase}}))
}

fn claim(uid: &str, volume: &str) -> Bytes {
    object("PersistentVolumeClaim", uid, json!({"spec": {"volumeName": volume}}))
}

#[test]
fn a_claim_returns_only_to_its_own_disk() {
    for (live, expected) in [
        (None, Withhold(Obstacle::DiskGone)),
        (Some(volume("Delete", "Released", "claim")), Withhold(Obstacle::DiskGone)),
        (Some(volume("Delete", "Bound", "claim")), Decision::CREATE),
        (Some(volume("Retain", "Released", "claim")), Decision::CREATE),
        (Some(volume("Retain", "Bound", "other")), Withhold(Obstacle::VolumeTaken)),
    ] {
        let decision = Cluster::with(VOLUME, live.clone()).create(CLAIM, &claim("claim", "disk"));
        assert_eq!(decision, expected, "{live:?}");
    }
    let live = claim("other", "empty");
    let decision =
        Cluster::default().decide(CLAIM, &claim("claim", "disk"), Some(&live), Overwrite::Marks);
    assert_eq!(decision, Withhold(Obstacle::Recreated));
}

#[test]
fn a_claim_does_not_return_without_its_retained_volume() {
    let past = volume("Retain", "Bound", "claim");
    let retained = Volume::parse(&key(VOLUME), &past).unwrap();
    // With `Replaces::Nothing`, the volume was deleted after the accident, and is skipped.
    for (replaces, expected) in
        [(Replaces::Absence, Decision::CREATE), (Replaces::Nothing, Withhold(Obstacle::DiskGone))]
    {
        let mut cluster = Cluster::with(VOLUME, None);
        let evidence = Evidence::new(key(VOLUME), version(VOLUME, &past), replaces);
        cluster.surroundings.expect_volume(&evidence, &retained, Overwrite::Marks);
        assert_eq!(cluster.create(CLAIM, &claim("claim", "disk")), expected, "{replaces:?}");
    }
}

#[test]
fn not_even_force_writes_a_volume_without_its_claim() {
    let past = volume("Delete", "Bound", "claim");
    let mut cluster = Cluster { is_forced: true, ..Cluster::default() };
    assert_eq!(cluster.create(VOLUME, &past), Withhold(Obstacle::NoClaim));
    assert_eq!(cluster.create(CLAIM, &claim("claim", "disk")), Decision::CREATE);
    cluster.is_forced = false;
    assert_eq!(cluster.create(VOLUME, &past), Decision::CREATE);
}

#[test]
fn a_dependent_returns_with_its_owner_or_without_the_reference() {
    let secret = object("Secret", "secret", owned_by("Deployment", "web", "old"));
    let mut cluster = Cluster::with(DEPLOYMENT, Some(object("apps/Deployment", "new", json!({}))));
    assert_eq!(cluster.create("secrets/shop/a", &secret), Withhold(Obstacle::NoOwner));
    let of_removed_replica = object("PersistentVolumeClaim", "c", owned_by("Pod", "db-0", "pod"));
    for (path, past, is_forced) in
        [(CLAIM, &of_removed_replica, false), ("secrets/shop/a", &secret, true)]
    {
        cluster.is_forced = is_forced;
        let Decision::Create { edited: Some(value) } = cluster.create(path, past) else {
            panic!("{path} is not edited");
        };
        assert_eq!(Object::parse(&value).unwrap().owner_uids().count(), 0);
    }
    let mut cluster = Cluster::default();
    cluster.create(DEPLOYMENT, &object("apps/Deployment", "old", json!({})));
    assert_eq!(cluster.create("secrets/shop/a", &secret), Decision::CREATE);
}

#[test]
fn an_old_replica_set_returns_only_with_its_deployment() {
    let owner = object("apps/Deployment", "web", json!({}));
    let record = object("apps/ReplicaSet", "set", owned_by("Deployment", "web", "web"));
    let mut cluster = Cluster::with(DEPLOYMENT, Some(owner.clone()));
    assert_eq!(cluster.create("replicasets/shop/web-1", &record), Skip(Reason::Rebuilt));
    let mut cluster = Cluster::default();
    cluster.create(DEPLOYMENT, &owner);
    assert_eq!(cluster.create("replicasets/shop/web-1", &record), Decision::CREATE);
}

#[test]
fn no_address_is_given_out_twice() {
    for (directory, kind, spec, address) in [
        (
            "services/specs/shop",
            "Service",
            json!({"clusterIPs": ["10.0.0.1"]}),
            "cluster IP 10.0.0.1",
        ),
        ("services/specs/shop", "Service", json!({"ports": [{"nodePort": 80}]}), "node port 80"),
        ("minions", "Node", json!({"podCIDRs": ["10.1.0.0/24"]}), "pod network 10.1.0.0/24"),
    ] {
        let past = object(kind, "1", json!({"spec": spec}));
        let mut cluster = Cluster::default();
        let decisions =
            ["a", "b"].map(|name| cluster.create(&format!("{directory}/{name}"), &past));
        assert_eq!(decisions, [Decision::CREATE, Withhold(Obstacle::AddressTaken(address.into()))]);
    }
}

#[test]
fn no_task_runs_again_unasked() {
    for (path, kind) in [("pods/shop/a", "Pod"), ("jobs/shop/a", "batch/Job")] {
        let past = object(kind, "1", json!({}));
        assert_eq!(Cluster::default().create(path, &past), Withhold(Obstacle::MayRunAgain));
        let finished = object(kind, "1", json!({"status": {"phase": "Succeeded"}}));
        let decision = Cluster::default().decide(path, &past, Some(&finished), Overwrite::All);
        assert_eq!(decision, Skip(Reason::Unchanged));
    }
}
