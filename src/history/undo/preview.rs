//! Reads the live keys of an undo and the objects around them, and decides each key once. IO.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use etcd_syncer_archive::read::PastState;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::{
    Category, Object, Volume, address_directory_of, addresses_of, containers_of, volume_key_of,
};
use etcd_syncer_net::client::Cluster;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;

use super::decision::{Decision, Obstacle, Reason};
use super::evidence::{Evidence, LiveKey, Overwrite, Replaces};
use super::live_keys::{batching, describe, look_up, read_values, visit_directory};
use super::objects::{Candidate, Surroundings};
use super::plan::{Item, Plan, Turn};
use super::read_archive::Undo;
use super::write_order::{Dependencies, rounds};
use crate::key_path::name;

const CONCURRENT_READS: usize = 4;

/// A key, its absence, or the cluster's reason for refusing to read it.
type Found = Result<Option<LiveKey>, String>;

impl Undo {
    /// Writes nothing. `is_forced` is true for the keys that are to return in spite of possible
    /// harm. `visit` receives each existing key with its current value.
    pub async fn preview(
        self,
        cluster: &Cluster,
        overwrite: Overwrite,
        is_forced: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&Bytes, &[u8]),
    ) -> Result<Plan, Fatal> {
        let Self { past, at, items: keys, unseen } = self;
        let mut found = Vec::with_capacity(keys.len());
        let mut candidates = Vec::new();
        let reads = keys.chunk_by(batching()).map(|batch| async move {
            let keys = batch.iter().map(|evidence| &evidence.key[..]).collect_vec();
            Ok::<_, Fatal>(batch.iter().zip(look_up(cluster, &keys).await?))
        });
        let mut reads = stream::iter(reads).buffered(CONCURRENT_READS);
        while let Some(batch) = reads.try_next().await? {
            for (evidence, lookup) in batch {
                let live = lookup.as_ref().ok().and_then(Option::as_ref);
                live.inspect(|live| visit(&evidence.key, live.value()));
                let live = live.map(|live| (describe(&past, live), live.value()));
                if lookup.is_ok() && depends_on_content(evidence, live.map(|(live, _)| live)) {
                    let bad = evidence
                        .bad_write
                        .filter(|_| matches!(evidence.replaces, Replaces::Value(_)));
                    candidates.push(Candidate {
                        evidence,
                        past: past.value_of(&evidence.wanted)?,
                        bad: bad.map(|bad| past.value_of(&bad)).transpose()?,
                        live: live.map(|(live, value)| (live, Bytes::copy_from_slice(value))),
                        is_forced: is_forced(&evidence.key),
                    });
                }
                let live = live.map(|(live, _)| live);
                found.push(lookup.map(|_| live));
            }
        }
        drop(reads);
        let surroundings = read_surroundings(cluster, &past, &keys, &candidates, overwrite).await?;
        let mut objects = decide_objects(surroundings, &candidates, overwrite);
        let ended_leases = ended_leases(cluster, &keys, &found).await?;
        let mut items = Vec::with_capacity(keys.len());
        for (evidence, found) in keys.into_iter().zip(found) {
            let live = found.clone().ok().flatten();
            let (decision, turn) = match found {
                Ok(live) => objects
                    .remove(&evidence.key)
                    .unwrap_or_else(|| (evidence.decide(live, overwrite), None)),
                Err(reason) => (Decision::Withhold(Obstacle::Refused(reason)), None),
            };
            // A registration must not outlive its owner.
            let is_expired = ended_leases.contains(&evidence.wanted.lease.0)
                && (decision.is_write() || decision == Decision::Skip(Reason::Lock));
            let decision = if is_expired { Decision::Skip(Reason::LeaseExpired) } else { decision };
            if decision.is_write() || !evidence.is_outside_of_range() {
                items.push(Item { evidence, live, decision, turn, outcome: None });
            }
        }
        Ok(Plan { past, at, items, written: None, unseen })
    }
}

fn depends_on_content(evidence: &Evidence, live: Option<LiveKey>) -> bool {
    evidence.wanted.is_kubernetes
        && evidence.wanted.category != Category::Rebuilt
        && evidence.replaces != Replaces::Created
        && live.is_none_or(|live| !evidence.is_wanted(live) || evidence.is_recreated(live))
}

fn decide_objects(
    mut surroundings: Surroundings,
    candidates: &[Candidate<'_>],
    overwrite: Overwrite,
) -> HashMap<Bytes, (Decision, Option<Turn>)> {
    let dependencies = candidates.iter().map(|it| Dependencies::of(&it.evidence.key, &it.past));
    let ordered = rounds(&dependencies.collect_vec()).into_iter().zip(candidates);
    let decided = ordered.sorted_by_key(|(round, _)| *round).map(|(round, candidate)| {
        let (decision, needs) = surroundings.decide(candidate, overwrite);
        (candidate.evidence.key.clone(), (decision, Some(Turn { round, needs })))
    });
    decided.collect()
}

/// Reads the live objects on which the return of a deleted object depends.
async fn read_surroundings(
    cluster: &Cluster,
    past: &PastState,
    keys: &[Evidence],
    candidates: &[Candidate<'_>],
    overwrite: Overwrite,
) -> Result<Surroundings, Fatal> {
    let mut surroundings = Surroundings::default();
    let objects = keys.iter().filter(|evidence| evidence.wanted.is_kubernetes);
    let selected: HashSet<_> = objects.map(|evidence| &evidence.key[..]).collect();
    let is_known = |key: &Vec<u8>| selected.contains(&key[..]) || past.state.key(key).is_some();
    let mut related = BTreeSet::new();
    let mut owner_names = HashSet::new();
    let mut address_directories = BTreeSet::new();
    let deleted = candidates.iter().filter(|it| it.live.as_ref().is_none_or(|it| it.0.is_marked));
    for Candidate { evidence, past: value, .. } in deleted {
        let key = &evidence.key;
        related.extend(containers_of(key).filter(is_known));
        related.extend(volume_key_of(key, value));
        let object = Object::parse(value);
        owner_names.extend(object.iter().flat_map(Object::owner_names).map(<[u8]>::to_vec));
        address_directories.extend(address_directory_of(key));
        if let Some(volume) = Volume::parse(key, value) {
            surroundings.expect_volume(evidence, &volume, overwrite);
            related.insert(volume.claim_key);
        }
    }
    // A reference does not determine the owner's key, so this reads each key of that name.
    if !owner_names.is_empty() {
        let known = past.state.keys().map(|(key, _)| key).chain(selected.iter().copied());
        related.extend(known.filter(|key| owner_names.contains(name(key))).map(<[u8]>::to_vec));
    }
    let related = related.iter().map(Vec::as_slice).collect_vec();
    for (key, value) in related.iter().zip(read_values(cluster, &related).await?) {
        surroundings.insert(Bytes::copy_from_slice(key), value);
    }
    for directory in address_directories {
        visit_directory(cluster, past, directory, |live| {
            surroundings.taken_addresses.extend(addresses_of(live.value()));
            ControlFlow::Continue(())
        })
        .await?;
    }
    Ok(surroundings)
}

/// The leases that have ended, among those of the keys that may need a write.
async fn ended_leases(
    cluster: &Cluster,
    keys: &[Evidence],
    found: &[Found],
) -> Result<HashSet<i64>, Fatal> {
    let changed = keys.iter().zip(found).filter(|(evidence, found)| {
        !evidence.wanted.category.is_background()
            && !matches!(found, Ok(Some(live)) if evidence.is_wanted(*live))
    });
    let leases = changed.map(|(evidence, _)| evidence.wanted.lease).filter(|lease| lease.0 != 0);
    let ttls = cluster.granted_ttls(leases.unique().collect()).await;
    let ttls = ttls.map_err(|failure| cluster.fatal("read the leases of", &failure))?;
    Ok(ttls.into_iter().filter(|(_, ttl)| ttl.is_none()).map(|(lease, _)| lease.0).collect())
}
