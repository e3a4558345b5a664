//! Finds the missing objects that belong to a Helm release in a selected namespace, but lie outside
//! of that namespace, as a ClusterRole does. IO.

use std::collections::HashSet;

use bytes::Bytes;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::{Namespace, Object, helm_release_of};
use etcd_syncer_net::client::Cluster;
use itertools::Itertools as _;

use super::live_keys::{OBJECTS_PER_READ, look_up};
use super::read_archive::Undo;

/// For the undo of a whole past state. For a range, `history` reports such keys.
pub async fn missing_objects_of_releases(
    undo: &Undo,
    namespaces: &[Namespace],
    cluster: &Cluster,
) -> Result<Vec<Bytes>, Fatal> {
    if namespaces.is_empty() || !undo.items.iter().any(|item| helm_release_of(&item.key).is_some())
    {
        return Ok(Vec::new());
    }
    let selected: HashSet<_> = undo.items.iter().map(|item| &item.key[..]).collect();
    let mut related = Vec::new();
    for (key, meta) in undo.past.state.keys().filter(|(key, _)| !selected.contains(key)) {
        let object = Object::parse(key, &undo.past.value(meta)?);
        let release = object.as_ref().and_then(Object::release_namespace);
        if namespaces.iter().any(|namespace| Some(namespace.name()) == release) {
            related.push(key);
        }
    }
    let mut missing = Vec::new();
    for batch in related.chunks(OBJECTS_PER_READ) {
        let found = look_up(cluster, batch).await?;
        // A key that the user may not read may be missing too.
        let absent = batch.iter().zip(found).filter(|(_, found)| !matches!(found, Ok(Some(_))));
        missing.extend(absent.map(|(key, _)| Bytes::copy_from_slice(key)).collect_vec());
    }
    Ok(missing)
}
