//! Checks that a Kubernetes API server can still decode the objects of an undo. One object that it
//! cannot decode keeps it from listing the whole resource. IO.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_kubernetes::{Object, defined_versions, definitions_of, encryption_key_of};
use etcd_syncer_net::client::Cluster;

use super::live_keys::look_up;
use super::read_archive::Undo;

pub async fn check_decodable(undo: &Undo, cluster: &Cluster, is_forced: bool) -> Result<(), Fatal> {
    let containers = undo.other_containers();
    let mut versions_by_definition: BTreeMap<Vec<u8>, BTreeSet<String>> = BTreeMap::new();
    let mut encrypted_resources = BTreeSet::new();
    let mut unreadable = 0_usize;
    for item in undo.pending().filter(|item| item.wanted.is_kubernetes) {
        let value = undo.past.value_of(&item.wanted)?;
        if let Some(object) = Object::parse(&item.key, &value) {
            for definition in definitions_of(&item.key).filter(|key| containers.contains(key)) {
                let versions = versions_by_definition.entry(definition).or_default();
                versions.insert(object.version().to_owned());
            }
        } else if encryption_key_of(&value).is_some() {
            let definitions = definitions_of(&item.key);
            encrypted_resources.extend(definitions.filter(|key| containers.contains(key)));
        } else {
            unreadable += 1;
        }
    }
    for definition in encrypted_resources {
        tracing::warn!(
            "WARNING: encryption hides whether {} still has the API versions of the objects. If \
             not, the API server cannot list that resource",
            definition.in_quotes()
        );
    }
    if unreadable > 0 {
        let objects = pluralize(unreadable, "Kubernetes object");
        tracing::warn!("WARNING: cannot check {objects}, whose format is unknown");
    }
    for (definition, versions) in &versions_by_definition {
        check_versions(definition, versions, cluster, is_forced).await?;
    }
    Ok(())
}

async fn check_versions(
    definition: &[u8],
    versions: &BTreeSet<String>,
    cluster: &Cluster,
    is_forced: bool,
) -> Result<(), Fatal> {
    let key = definition.in_quotes();
    // `check_containers` has warned of a definition that is missing or inaccessible.
    let Some(Ok(Some(live))) = look_up(cluster, &[definition]).await?.into_iter().next() else {
        return Ok(());
    };
    let Some(defined) = defined_versions(live.value()) else {
        tracing::warn!("WARNING: cannot check which versions {key} defines");
        return Ok(());
    };
    let Some(removed) = versions.iter().find(|version| !defined.contains(version)) else {
        return Ok(());
    };
    let finding = format!(
        "{key} no longer has version {}, so the API server could not list that resource",
        removed.in_quotes()
    );
    if is_forced {
        tracing::warn!("WARNING: {finding}");
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        finding,
        hint = "first add that version to the CustomResourceDefinition again, with served: false"
    ]
    .with_id("api-version-removed"))
}
