//! Divides the Kubernetes objects of an undo into rounds. The objects of one round do not depend on
//! each other, so they can be written concurrently. Pure.
//!
//! A namespace or a definition precedes its objects, an owner its dependents, and a claim its
//! volume. Otherwise a running controller would delete the later object again.

use std::collections::HashMap;

use etcd_syncer_kubernetes::{Object, Volume, containers_of, is_secret_or_config_map};

/// No chain of owners is this long, except for a cycle.
const PASSES_MAX: usize = 16;

/// The facts that place one object.
pub(super) struct Dependencies<'a> {
    key: &'a [u8],
    /// `None` if the value cannot be read.
    uid: Option<String>,
    owner_uids: Vec<String>,
    /// These keys need not exist.
    prerequisites: Vec<Vec<u8>>,
}

impl<'a> Dependencies<'a> {
    pub(super) fn of(key: &'a [u8], value: &[u8]) -> Self {
        let object = Object::parse(value);
        let claim = Volume::parse(key, value).map(|volume| volume.claim_key);
        Self {
            key,
            uid: object.as_ref().map(|object| object.uid().to_owned()),
            owner_uids: object.iter().flat_map(Object::owner_uids).map(str::to_owned).collect(),
            prerequisites: containers_of(key).chain(claim).collect(),
        }
    }
}

/// Takes the objects in the order of their creation, and returns the round of each. Where
/// encryption hides an owner, the order of creation is kept.
pub(super) fn rounds(objects: &[Dependencies<'_>]) -> Vec<usize> {
    let by_key: HashMap<_, _> = objects.iter().map(|object| object.key).zip(0..).collect();
    let uids = objects.iter().enumerate();
    let by_uid: HashMap<_, _> =
        uids.filter_map(|(position, object)| Some((object.uid.as_ref()?, position))).collect();
    let mut rounds = vec![0_usize; objects.len()];
    for _ in 0..PASSES_MAX {
        let before = rounds.clone();
        let mut after_any_owner = 0;
        let mut after_hidden_owners = 0;
        for (position, object) in objects.iter().enumerate() {
            let prerequisites = object.prerequisites.iter().map(|key| by_key.get(&key[..]));
            let owners = object.owner_uids.iter().map(|uid| by_uid.get(uid));
            let earliest = match object.uid {
                None => after_any_owner,
                Some(_) if owners.clone().any(|owner| owner.is_none()) => after_hidden_owners,
                Some(_) => 0,
            };
            let known = prerequisites.chain(owners).flatten();
            let round = known.map(|other: &usize| rounds[*other] + 1).fold(earliest, usize::max);
            rounds[position] = round;
            if !is_secret_or_config_map(object.key) {
                after_any_owner = after_any_owner.max(round + 1);
                if object.uid.is_none() {
                    after_hidden_owners = round + 1;
                }
            }
        }
        if rounds == before {
            break;
        }
    }
    rounds
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;
    use serde_json::json;

    use super::{Dependencies, rounds};

    const ENCRYPTED: &str = "k8s:enc:aescbc:v1:key:";

    fn object(uid: &str, owners: &[&str]) -> String {
        let owner = |uid| json!({"apiVersion": "v1", "kind": "K", "name": "a", "uid": uid});
        let owners = Vec::from_iter(owners.iter().map(owner));
        let claim = json!({"namespace": "n", "name": "data"});
        let metadata = json!({"uid": uid, "ownerReferences": owners});
        json!({"apiVersion": "v1", "kind": "K", "metadata": metadata, "spec": {"claimRef": claim}})
            .to_string()
    }

    fn order(objects: &[(&str, String)]) -> Vec<Vec<usize>> {
        let dependencies =
            objects.iter().map(|(key, value)| Dependencies::of(key.as_bytes(), value.as_bytes()));
        let grouped = rounds(&Vec::from_iter(dependencies)).into_iter().zip(0..).into_group_map();
        grouped.into_iter().sorted().map(|(_, positions)| positions).collect()
    }

    #[test]
    fn an_object_follows_what_it_needs_even_if_that_is_younger() {
        let objects = [
            ("/r/persistentvolumes/disk", object("volume", &[])),
            ("/r/replicasets/n/web-1", object("set", &["web"])),
            ("/r/example.com/widgets/n/a", object("widget", &["a live owner"])),
            ("/r/deployments/n/web", object("web", &[])),
            ("/r/persistentvolumeclaims/n/data", object("claim", &[])),
            ("/r/namespaces/n", object("namespace", &[])),
            ("/r/example.com/gadgets/a", object("gadget", &[])),
            (
                "/r/apiextensions.k8s.io/customresourcedefinitions/gadgets.example.com",
                object("definition", &[]),
            ),
        ];
        assert_eq!(order(&objects), [vec![5, 7], vec![2, 3, 4, 6], vec![0, 1]]);
    }

    #[test]
    fn encrypted_objects_keep_their_order_except_among_secrets() {
        let objects = [
            ("/r/deployments/n/operator", object("operator", &[])),
            ("/r/example.com/widgets/n/a", ENCRYPTED.to_owned()),
            ("/r/secrets/n/a", ENCRYPTED.to_owned()),
            ("/r/secrets/n/b", ENCRYPTED.to_owned()),
            ("/r/statefulsets/n/a", object("set", &["widget"])),
            ("/r/configmaps/n/a", object("map", &[])),
        ];
        assert_eq!(order(&objects), [vec![0, 5], vec![1], vec![2, 3, 4]]);
    }

    #[test]
    fn a_cycle_of_owners_is_still_written() {
        let objects = [("/r/a/n/a", object("a", &["b"])), ("/r/a/n/b", object("b", &["a"]))];
        assert_eq!(order(&objects).concat(), [0, 1]);
    }
}
