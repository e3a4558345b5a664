//! Decides what `undo` does with a Kubernetes object. Pure.
//!
//! A missing object is created unless that may do harm. A live object only loses its mark for
//! deletion, and kubectl changes its content.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use etcd_syncer_kubernetes::{
    Category, DeletionMark, Manifest, Object, Volume, address_directory_of, addresses_of,
    containers_of, defined_versions, is_claim, is_container, is_in_rollout,
    is_secret_or_config_map, is_volume, volume_key_of, without_mark, without_owners,
};

use super::decision::{Decision, Obstacle, Reason};
use super::evidence::{Evidence, LiveKey, Overwrite, Replaces};
use crate::key_path::name;

pub(super) struct Candidate<'a> {
    pub(super) evidence: &'a Evidence,
    pub(super) past: Bytes,
    /// The value that a range of bad writes has left.
    pub(super) bad: Option<Bytes>,
    pub(super) live: Option<(LiveKey, Bytes)>,
    /// The operator has named this very key, and has passed `--force`.
    pub(super) is_forced: bool,
}

/// The related objects, as they will be after the writes that have been decided so far.
#[derive(Default)]
pub(super) struct Surroundings {
    /// `None` for a key that is missing, or marked for deletion.
    values: HashMap<Bytes, Option<Bytes>>,
    uids: HashSet<String>,
    /// The versions of each definition, which is too large to decode for each of its objects.
    versions: HashMap<Bytes, Vec<String>>,
    /// The names of the possible owners whose UIDs are encrypted.
    encrypted_names: HashSet<Vec<u8>>,
    /// The keys of the objects that return from a deletion with their past content, by UID.
    returning: HashMap<String, Bytes>,
    /// The missing volumes that are to return, and whose disks Kubernetes has kept.
    retained_volumes: HashSet<Bytes>,
    pub(super) taken_addresses: HashSet<String>,
}

fn is_encrypted(value: &[u8]) -> bool {
    DeletionMark::of(value) == DeletionMark::Hidden
}

impl Surroundings {
    pub(super) fn insert(&mut self, key: Bytes, value: Option<Bytes>) {
        let value = value.filter(|value| DeletionMark::of(value) != DeletionMark::Present);
        self.uids.extend(value.as_deref().and_then(Object::parse).map(|it| it.uid().to_owned()));
        if value.as_deref().is_some_and(is_encrypted) && !is_secret_or_config_map(&key) {
            self.encrypted_names.insert(name(&key).to_vec());
        }
        let container = value.as_deref().filter(|_| is_container(&key));
        self.versions.extend(container.and_then(defined_versions).map(|list| (key.clone(), list)));
        self.values.insert(key, value);
    }

    /// Notes a deleted volume, which is decided only after its claim.
    pub(super) fn expect_volume(
        &mut self,
        evidence: &Evidence,
        volume: &Volume,
        overwrite: Overwrite,
    ) {
        if volume.is_retained && evidence.decide(None, overwrite).is_write() {
            self.retained_volumes.insert(evidence.key.clone());
        }
    }

    /// An object's namespace, definition, owners and claim must have been decided before it.
    /// Also returns the key of a returning owner or claim.
    pub(super) fn decide(
        &mut self,
        candidate: &Candidate<'_>,
        overwrite: Overwrite,
    ) -> (Decision, Option<Bytes>) {
        let Candidate { evidence, past, live, .. } = candidate;
        let key = &evidence.key;
        let object = Object::parse(past);
        let claim_uid = Volume::parse(key, past).map(|volume| volume.claim_uid);
        let needed_uids = object.iter().flat_map(Object::owner_uids).chain(claim_uid.as_deref());
        let needs = needed_uids.filter_map(|uid| self.returning.get(uid)).next().cloned();
        // Beside a live workload, an old ReplicaSet would start its pods again.
        let follows_owner = evidence.wanted.category == Category::History
            && needs.is_some()
            && !evidence.wanted.is_marked();
        let as_key = match live {
            None if follows_owner => Decision::CREATE,
            Some((live, _)) if follows_owner && live.is_marked => Decision::Skip(Reason::Kept),
            _ => evidence.decide(live.as_ref().map(|(live, _)| *live), overwrite),
        };
        let decision = match (live, &as_key) {
            (None, Decision::Create { .. }) => self.for_missing(candidate, object.as_ref()),
            (Some((live, value)), Decision::Overwrite | Decision::Skip(Reason::Kept)) => {
                let may_unmark = overwrite == Overwrite::Marks || follows_owner;
                self.for_live(candidate, (*live, value), as_key, overwrite, may_unmark)
            }
            _ => as_key,
        };
        self.note(candidate, object.as_ref(), &decision);
        (decision, needs)
    }

    fn note(&mut self, candidate: &Candidate<'_>, object: Option<&Object>, decision: &Decision) {
        let Candidate { evidence, past, live, .. } = candidate;
        let key = &evidence.key;
        if decision.is_write() {
            self.insert(key.clone(), Some(decision.edited().unwrap_or(past).clone()));
        }
        if live.is_none() && decision.is_write() && address_directory_of(key).is_some() {
            self.taken_addresses.extend(addresses_of(past));
        }
        // An interrupted undo may already have created the object.
        let was_created = live.as_ref().is_some_and(|(live, _)| evidence.is_wanted(*live));
        if (decision.is_write() || was_created) && decision.leads_to_past_content() {
            self.returning.extend(object.map(|object| (object.uid().to_owned(), key.clone())));
        }
    }

    fn for_missing(&self, candidate: &Candidate<'_>, object: Option<&Object>) -> Decision {
        let Candidate { evidence: Evidence { key, .. }, past, is_forced, .. } = candidate;
        if Volume::parse(key, past).is_some_and(|volume| self.would_lose_disk(&volume)) {
            return Decision::Withhold(Obstacle::NoClaim);
        }
        if let Some(obstacle) = self.harm_of(candidate, object).filter(|_| !is_forced) {
            return Decision::Withhold(obstacle);
        }
        match object {
            Some(object) if self.lacks_owner(object) => {
                // A StatefulSet makes the pod of a removed replica the owner of its claim.
                let edited = without_owners(past).filter(|_| *is_forced || is_claim(key));
                edited.map_or(Decision::Withhold(Obstacle::NoOwner), |edited| Decision::Create {
                    edited: Some(edited),
                })
            }
            _ => Decision::CREATE,
        }
    }

    /// One owner keeps an object alive.
    fn lacks_owner(&self, object: &Object) -> bool {
        object.owner_uids().next().is_some()
            && !object.owner_uids().any(|uid| self.uids.contains(uid))
            && !object.owner_names().any(|name| self.encrypted_names.contains(name))
    }

    fn would_lose_disk(&self, volume: &Volume) -> bool {
        let has_claim = self.uids.contains(&volume.claim_uid)
            || self.value(&volume.claim_key).is_some_and(is_encrypted);
        !volume.is_retained && !volume.claim_uid.is_empty() && !has_claim
    }

    fn value(&self, key: &[u8]) -> Option<&[u8]> {
        self.values.get(key)?.as_deref()
    }

    fn lacks_container(&self, key: &[u8]) -> bool {
        containers_of(key).any(|container| self.values.get(&container[..]) == Some(&None))
    }

    fn harm_of(&self, candidate: &Candidate<'_>, object: Option<&Object>) -> Option<Obstacle> {
        let Candidate { evidence: Evidence { key, wanted, .. }, past, .. } = candidate;
        if wanted.category.may_run_again() {
            return Some(Obstacle::MayRunAgain);
        }
        if self.lacks_container(key) {
            return Some(Obstacle::NoContainer);
        }
        let has_addresses = address_directory_of(key).is_some();
        let Some(object) = object else {
            let depends_on_content = wanted.category == Category::Hidden
                || has_addresses
                || is_claim(key)
                || is_volume(key);
            return (depends_on_content && is_encrypted(past)).then_some(Obstacle::Encrypted);
        };
        let version = object.version().to_owned();
        let mut definitions = containers_of(key).filter_map(|it| self.versions.get(&it[..]));
        if definitions.any(|defined| !defined.contains(&version)) {
            return Some(Obstacle::VersionRemoved(version));
        }
        if has_addresses {
            let mut addresses = addresses_of(past).into_iter();
            return addresses
                .find(|it| self.taken_addresses.contains(it))
                .map(Obstacle::AddressTaken);
        }
        self.harm_of_claim(&volume_key_of(key, past)?, object.uid())
    }

    /// A claim returns as bound, so pods would start on whatever is left of its volume.
    fn harm_of_claim(&self, volume_key: &[u8], uid: &str) -> Option<Obstacle> {
        let Some(value) = self.value(volume_key) else {
            return (!self.retained_volumes.contains(volume_key)).then_some(Obstacle::DiskGone);
        };
        match Volume::parse(volume_key, value) {
            None => Some(Obstacle::Encrypted),
            Some(volume) if !["", uid].contains(&&*volume.claim_uid) => Some(Obstacle::VolumeTaken),
            Some(volume) => {
                (volume.is_released && !volume.is_retained).then_some(Obstacle::DiskGone)
            }
        }
    }

    /// `as_key` is the decision for a key that is no object: to overwrite it, or to keep it.
    fn for_live(
        &self,
        candidate: &Candidate<'_>,
        (live, value): (LiveKey, &Bytes),
        as_key: Decision,
        overwrite: Overwrite,
        may_unmark: bool,
    ) -> Decision {
        let Candidate { evidence, past, bad, .. } = candidate;
        let key = &evidence.key;
        if is_encrypted(past) || is_encrypted(value) {
            return for_encrypted(candidate, live, as_key);
        }
        // Other programs store manifests too, but only an API server gives them a UID.
        let uids = [past, value].map(|value| Some(Object::parse(value)?.uid().to_owned()));
        if uids.iter().any(|uid| uid.as_ref().is_none_or(String::is_empty)) {
            return as_key;
        }
        // A controller's update of the status is no later write.
        let is_still_bad = bad.as_ref().is_some_and(|it| Manifest::to_revert(it, value).is_none());
        let reverts =
            as_key == Decision::Overwrite || overwrite == Overwrite::Damaged && is_still_bad;
        let has_other_volume =
            volume_key_of(key, past).is_some_and(|it| Some(it) != volume_key_of(key, value));
        let lacks_old_pods = reverts && is_in_rollout(key, past);
        if uids[0] != uids[1] && (has_other_volume || lacks_old_pods) {
            return Decision::Withhold(Obstacle::Recreated);
        }
        let content = |live: &[u8]| match Manifest::to_revert(past, live) {
            None => Decision::Skip(Reason::Unchanged),
            Some(manifest) if reverts => Decision::Replace(manifest),
            Some(_) => Decision::Skip(Reason::Kept),
        };
        if !live.is_marked {
            return content(value);
        }
        Decision::Withhold(match without_mark(past, value) {
            _ if !reverts && !may_unmark => Obstacle::StaysMarked,
            _ if evidence.wanted.category.may_run_again() => Obstacle::MayRunAgain,
            _ if self.lacks_container(key) => Obstacle::NoContainer,
            Some(value) => return Decision::Unmark { content: Box::new(content(&value)), value },
            None => Obstacle::Recreated,
        })
    }
}

/// An encrypted value cannot be handed to kubectl, and can only be written whole. It keeps its UID
/// and its owners only if its key has not been deleted since.
fn for_encrypted(candidate: &Candidate<'_>, live: LiveKey, as_key: Decision) -> Decision {
    let evidence = candidate.evidence;
    let removes_mark = candidate.is_forced || matches!(evidence.replaces, Replaces::MarkedValue(_));
    if as_key != Decision::Overwrite {
        as_key
    } else if evidence.is_recreated(live) {
        Decision::Withhold(Obstacle::Recreated)
    } else if is_secret_or_config_map(&evidence.key) || removes_mark {
        as_key
    } else {
        Decision::Withhold(Obstacle::Encrypted)
    }
}
