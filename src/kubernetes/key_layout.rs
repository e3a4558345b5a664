//! Where an API server stores its objects. It can use any `--etcd-prefix`, so a key is read from
//! its end. Pure.

const DEFINITIONS: &[u8] = b"apiextensions.k8s.io/customresourcedefinitions/";
const HELM_RECORD: &[u8] = b"sh.helm.release.";
/// The prefix is unknown, but the path of a namespaced or custom object has three or four parts.
const PATH_LENGTHS: [usize; 2] = [3, 4];

/// The part of the key that has `place` parts after it, so 0 is the object's name.
pub(crate) fn part_from_end(key: &[u8], place: usize) -> Option<&[u8]> {
    key.rsplit(|byte| *byte == b'/').nth(place)
}

/// The key without its last `levels` parts, up to and including a slash.
pub fn ancestor(key: &[u8], levels: usize) -> Option<&[u8]> {
    let mut slashes = (0..key.len()).rev().filter(|place| key[*place] == b'/');
    Some(&key[..=slashes.nth(levels.checked_sub(1)?)?])
}

/// The resource of a namespaced object.
pub(crate) fn resource_of(key: &[u8]) -> &[u8] {
    part_from_end(key, 2).unwrap_or_default()
}

/// The resource of an object without a namespace.
pub(crate) fn cluster_resource_of(key: &[u8]) -> &[u8] {
    part_from_end(key, 1).unwrap_or_default()
}

/// Such an object has no controller and no pods of its own, and is referred to by its name.
pub fn is_secret_or_config_map(key: &[u8]) -> bool {
    matches!(resource_of(key), b"secrets" | b"configmaps")
}

/// True for an object whose controller starts pods.
pub fn is_workload(key: &[u8]) -> bool {
    matches!(
        resource_of(key),
        b"cronjobs" | b"daemonsets" | b"deployments" | b"jobs" | b"replicasets" | b"statefulsets"
    )
}

/// The keys at which the owner of a ReplicaSet, a ControllerRevision or a Job would be. A
/// controller names those after their owner, with a suffix.
pub fn history_owners_of(key: &[u8]) -> Vec<Vec<u8>> {
    let resources: &[&[u8]] = match part_from_end(key, 2) {
        Some(b"replicasets") => &[b"deployments"],
        Some(b"controllerrevisions") => &[b"daemonsets", b"statefulsets"],
        Some(b"jobs") => &[b"cronjobs"],
        _ => &[],
    };
    let owner_in = |resource: &&[u8]| {
        let name = part_from_end(key, 0)?;
        let owner = &name[..name.iter().rposition(|byte| *byte == b'-')?];
        Some([ancestor(key, 3)?, resource, b"/", part_from_end(key, 1)?, b"/", owner].concat())
    };
    resources.iter().filter_map(owner_in).collect()
}

pub fn is_namespace(key: &[u8]) -> bool {
    cluster_resource_of(key) == b"namespaces"
}

/// True for a namespace or a CustomResourceDefinition, whose deletion takes other objects with it.
pub fn is_container(key: &[u8]) -> bool {
    is_namespace(key) || cluster_resource_of(key) == b"customresourcedefinitions"
}

pub fn is_volume(key: &[u8]) -> bool {
    cluster_resource_of(key) == b"persistentvolumes"
}

pub fn is_claim(key: &[u8]) -> bool {
    resource_of(key) == b"persistentvolumeclaims"
}

/// For a Service or a Node, the prefix of all objects that could have its addresses.
pub fn address_directory_of(key: &[u8]) -> Option<&[u8]> {
    match (resource_of(key), cluster_resource_of(key)) {
        (b"specs", _) => ancestor(key, 2),
        (_, b"minions") => ancestor(key, 1),
        _ => None,
    }
}

/// The key of a Helm release's record, without its number.
pub fn helm_release_of(key: &[u8]) -> Option<&[u8]> {
    let end = key.iter().rposition(|byte| !byte.is_ascii_digit())?;
    let name = part_from_end(key, 0)?;
    name.starts_with(HELM_RECORD).then(|| &key[..end])
}

/// The keys at which the namespace of the object would be. They need not exist.
pub fn namespaces_of(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    PATH_LENGTHS.into_iter().filter_map(move |length| {
        Some([ancestor(key, length)?, b"namespaces/", part_from_end(key, 1)?].concat())
    })
}

/// The keys at which the CustomResourceDefinition of the object would be. They need not exist.
fn definitions_of(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    PATH_LENGTHS.into_iter().filter_map(move |length| {
        let group = part_from_end(key, length - 1)?;
        let resource = part_from_end(key, length - 2)?;
        Some([ancestor(key, length)?, DEFINITIONS, resource, b".", group].concat())
    })
}

/// The keys whose deletion would make Kubernetes delete this object too. They need not exist.
pub fn containers_of(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    namespaces_of(key).chain(definitions_of(key))
}

#[cfg(test)]
mod tests {
    #[test]
    fn containers_are_found_under_any_prefix() {
        for prefix in ["/registry", "/clusters/a/kubernetes.io", "k8s", ""] {
            let key = format!("{prefix}/example.com/widgets/shop/w");
            let found = Vec::from_iter(super::containers_of(key.as_bytes()));
            let definition = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
            for path in ["namespaces/shop", definition] {
                assert!(found.contains(&format!("{prefix}/{path}").into_bytes()), "{key}");
            }
        }
    }
}
