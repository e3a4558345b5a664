//! Checks that the API server still has the encryption keys of an undo's objects. One object that
//! it cannot decrypt keeps it from listing the whole resource. IO.
//!
//! The only evidence in etcd is the name of the key at the start of each live value.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::ControlFlow;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_kubernetes::{
    ancestor, encryption_key_of, is_namespace, is_secret_or_config_map, namespaces_of,
};
use etcd_syncer_net::client::Cluster;
use itertools::Itertools as _;

use super::live_keys::visit_directory;
use super::plan::Plan;

const OBJECTS_READ_MAX: usize = 1000;

pub async fn check_encryption_keys(
    plan: &Plan,
    cluster: &Cluster,
    is_forced: bool,
) -> Result<(), Fatal> {
    for (resource, mut unconfirmed) in keys_by_resource(plan)? {
        let mut read = 0;
        visit_directory(cluster, &plan.past, resource, |live| {
            read += 1;
            if let Some(name) = encryption_key_of(live.value()) {
                unconfirmed.remove(&name);
            }
            if unconfirmed.is_empty() || read == OBJECTS_READ_MAX {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })
        .await?;
        if unconfirmed.is_empty() {
            continue;
        }
        let names = unconfirmed.iter().map(|name| name.in_quotes()).join(" or ");
        let resource = resource.in_quotes();
        let risk = "If the API server no longer has that key, it cannot list this resource";
        if read == 0 {
            tracing::warn!(
                "WARNING: no live object under {resource} shows whether the encryption key {names} \
                 is still in use. {risk}"
            );
            continue;
        }
        let objects = pluralize(read, "live object");
        let finding = format!(
            "the encryption key {names} is not used by the {objects} that undo has read under \
             {resource}. {risk}"
        );
        if is_forced {
            tracing::warn!("WARNING: {finding}");
            continue;
        }
        return Err(fatal![
            Cause::Failed,
            finding,
            hint = "make sure that every API server's --encryption-provider-config has that key, \
                    and then pass --force"
        ]
        .with_id("encryption-key-unused"));
    }
    Ok(())
}

/// The names of the encryption keys that the pending objects need, by their resource's prefix.
fn keys_by_resource(plan: &Plan) -> Result<BTreeMap<&[u8], BTreeSet<String>>, Fatal> {
    let selected = plan.items.iter().map(|item| &item.evidence.key[..]);
    let selected_namespaces: HashSet<_> = selected.filter(|key| is_namespace(key)).collect();
    let exists = |namespace: Vec<u8>| {
        selected_namespaces.contains(&namespace[..]) || plan.past.state.key(&namespace).is_some()
    };
    let mut keys = BTreeMap::<_, BTreeSet<_>>::new();
    for item in plan.pending().filter(|item| item.evidence.wanted.is_kubernetes) {
        let Some(name) = encryption_key_of(&plan.past.value_of(&item.evidence.wanted)?) else {
            continue;
        };
        let key = &item.evidence.key[..];
        let is_namespaced = is_secret_or_config_map(key) || namespaces_of(key).any(exists);
        let resource = ancestor(key, if is_namespaced { 2 } else { 1 });
        keys.entry(resource.unwrap_or(key)).or_default().insert(name);
    }
    Ok(keys)
}
