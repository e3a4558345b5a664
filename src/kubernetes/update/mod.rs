//! Changes a live object back as an update through the API server would. Pure.
//!
//! The object keeps its UID, its owners, its status and what Kubernetes has assigned to it, and its
//! generation rises. Another UID would disown running pods and invalidate tokens, and a generation
//! that is used twice would hide the next change from the object's controller.
//!
//! # Source
//! `meta.v1.ObjectMeta` of `k8s.io/apimachinery`, the messages of `k8s.io/api`, and
//! `BeforeUpdate` and the update strategies of the API server.

mod obstacle;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use itertools::Itertools as _;

use crate::content::Content;
use crate::deletion_mark::DeletionMark;
use crate::editable::{Editable, Field, Fields};
use crate::effects::is_retained_volume;
pub use obstacle::Obstacle;

const METADATA: Field = Field::new(1, "metadata");
const SPEC: Field = Field::new(2, "spec");
const STATUS: Field = Field::new(3, "status");

const UID: Field = Field::new(5, "uid");
const GENERATION: Field = Field::new(7, "generation");
const CREATION_TIMESTAMP: Field = Field::new(8, "creationTimestamp");
const DELETION_TIMESTAMP: Field = Field::new(9, "deletionTimestamp");
const DELETION_GRACE_PERIOD: Field = Field::new(10, "deletionGracePeriodSeconds");
const ANNOTATIONS: Field = Field::new(12, "annotations");
const OWNER_REFERENCES: Field = Field::new(13, "ownerReferences");
const FINALIZERS: Field = Field::new(14, "finalizers");

const DEFINITION_CONDITIONS: Field = Field::new(1, "conditions");
const CURRENT_REVISION: Field = Field::new(6, "currentRevision");
const SERVICE_ADDRESSES: [Field; 4] = [
    Field::new(3, "clusterIP"),
    Field::new(17, "ipFamilyPolicy"),
    Field::new(18, "clusterIPs"),
    Field::new(19, "ipFamilies"),
];
const VOLUME_BINDING: [Field; 1] = [Field::new(4, "claimRef")];
const RECLAIM_POLICY: [Field; 1] = [Field::new(5, "persistentVolumeReclaimPolicy")];
const POD_BINDING: [Field; 1] = [Field::new(10, "nodeName")];
const NODE_ADDRESSES: [Field; 3] =
    [Field::new(1, "podCIDR"), Field::new(3, "providerID"), Field::new(7, "podCIDRs")];

/// The API server adds these finalizers when it marks an object.
const FINALIZERS_OF_A_DELETION: [&str; 3] =
    ["foregroundDeletion", "orphan", "customresourcecleanup.apiextensions.k8s.io"];
/// Counts the changes of a DaemonSet's template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
/// The starts of the annotations in which controllers keep their state.
const CONTROLLERS_ANNOTATIONS: [&str; 5] = [
    TEMPLATE_GENERATION,
    "deployment.kubernetes.io/revision",
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    Write(Bytes),
    /// The live object has the past content.
    Unchanged,
    /// The objects differ only in what an update cannot change.
    StatusOnly,
    Impossible(Obstacle),
}

struct Version {
    content: Content,
    editable: Editable,
}

impl Version {
    fn parse(value: &[u8]) -> Option<Self> {
        Some(Self { content: Content::of(value)?, editable: Editable::parse(value)? })
    }

    fn annotations(&self) -> BTreeMap<String, String> {
        serde_json::from_value(self.content.at("/metadata/annotations").clone()).unwrap_or_default()
    }

    fn finalizers(&self) -> impl Iterator<Item = &str> {
        self.content.list("/metadata/finalizers").iter().filter_map(|name| name.as_str())
    }
}

/// An object as it was, and as the cluster has it now.
pub struct Versions {
    past_value: Bytes,
    past: Version,
    live: Version,
    is_being_deleted: bool,
}

impl Versions {
    /// `None` unless both values are unencrypted, intact objects.
    pub fn parse(past: &Bytes, live: &[u8]) -> Option<Self> {
        Some(Self {
            past_value: past.clone(),
            past: Version::parse(past)?,
            live: Version::parse(live)?,
            is_being_deleted: DeletionMark::of(live) == DeletionMark::Present,
        })
    }

    /// Treats the object as marked, because the deletion of its namespace has changed it.
    #[must_use]
    pub fn during_deletion(self) -> Self {
        Self { is_being_deleted: true, ..self }
    }

    pub fn has_live_owners(&self) -> bool {
        !self.live.content.list("/metadata/ownerReferences").is_empty()
    }

    pub fn has_past_spec(&self) -> bool {
        !self.past.content.differs_from(&self.live.content, "/spec")
    }

    /// Gives the live object its past content.
    pub fn revert(&self) -> Update {
        if let Some(obstacle) = Obstacle::find(&self.past.content, &self.live.content) {
            return Update::Impossible(obstacle);
        }
        self.finish(self.with_past_content())
    }

    /// Cancels the deletion of the live object, and keeps its content.
    pub fn unmark(&self) -> Update {
        if let Update::Write(value) = self.finish(self.without_mark())
            && DeletionMark::of(&value) == DeletionMark::Absent
        {
            return Update::Write(value);
        }
        // Helm's mark is a part of the content.
        self.revert()
    }

    /// Gives the live object its past status, as a write to that subresource would. A CronJob would
    /// then repeat its last run.
    pub fn revert_status(&self) -> Update {
        let mut object = self.live.editable.clone();
        if self.past.content.kind() == "batch/CronJob" || !self.has_comparable_status() {
            return Update::StatusOnly;
        }
        let copied = object.body.copy(STATUS, &self.past.editable.body);
        self.finish(copied.map(|()| object))
    }

    fn finish(&self, object: Option<Editable>) -> Update {
        let value = object.and_then(|object| object.encode());
        let content = value.as_deref().and_then(Content::of);
        let Some((value, content)) = value.zip(content) else {
            return Update::Impossible(Obstacle::Encoding);
        };
        let Self { past, live, .. } = self;
        if content.clone().without_generation() == live.content.clone().without_generation() {
            let differs = |path| past.content.differs_from(&live.content, path);
            let has_other_state = differs("/status") || differs("/spec");
            return if has_other_state { Update::StatusOnly } else { Update::Unchanged };
        }
        // With the very same bytes, `history` recognises the repair.
        Update::Write(if content == past.content { self.past_value.clone() } else { value })
    }

    fn with_past_content(&self) -> Option<Editable> {
        let live = &self.live.editable;
        let mut object = self.past.editable.clone();
        if !object.has_encoding_of(live) {
            return None;
        }
        let mut metadata = object.body.message(METADATA)?;
        let live_metadata = live.body.message(METADATA)?;
        metadata.copy(UID, &live_metadata)?;
        metadata.copy(CREATION_TIMESTAMP, &live_metadata)?;
        if self.has_live_owners() {
            metadata.copy(OWNER_REFERENCES, &live_metadata)?;
        }
        metadata.set_map(ANNOTATIONS, &self.merged_annotations())?;
        self.raise_generation(&mut metadata)?;
        object.body.set_message(METADATA, &metadata)?;
        if self.has_comparable_status() {
            object.body.copy(STATUS, &live.body)?;
        }
        self.keep_assigned_fields(&mut object.body)?;
        self.revert_traces_of_deletion(&mut object.body)?;
        Some(object)
    }

    fn without_mark(&self) -> Option<Editable> {
        let mut object = self.live.editable.clone();
        let mut metadata = object.body.message(METADATA)?;
        metadata.remove(DELETION_TIMESTAMP);
        metadata.remove(DELETION_GRACE_PERIOD);
        // A controller may have removed its finalizer already.
        let remaining =
            self.live.finalizers().filter(|name| !FINALIZERS_OF_A_DELETION.contains(name));
        let finalizers = self.past.finalizers().chain(remaining).unique().map(str::to_owned);
        metadata.set_texts(FINALIZERS, &finalizers.collect_vec())?;
        self.raise_generation(&mut metadata)?;
        object.body.set_message(METADATA, &metadata)?;
        self.revert_traces_of_deletion(&mut object.body)?;
        Some(object)
    }

    /// False for a kind without a status, whose third field is something else, and for the status
    /// of another API version, which may have another form.
    fn has_comparable_status(&self) -> bool {
        let [past, live] = [&self.past.content, &self.live.content];
        (past.has("/status") || live.has("/status")) && !past.differs_from(live, "/apiVersion")
    }

    fn raise_generation(&self, metadata: &mut Fields) -> Option<()> {
        match self.live.content.number("/metadata/generation") {
            0 => Some(()),
            generation => metadata.set_number(GENERATION, generation.saturating_add(1)),
        }
    }

    fn merged_annotations(&self) -> BTreeMap<String, String> {
        let mut annotations = self.past.annotations();
        let is_controllers =
            |name: &str| CONTROLLERS_ANNOTATIONS.iter().any(|start| name.starts_with(start));
        let live = self.live.annotations().into_iter();
        annotations.extend(live.filter(|(name, _)| is_controllers(name)));
        if self.past.content.differs_from(&self.live.content, "/spec/template")
            && let Some(generation) = annotations.get_mut(TEMPLATE_GENERATION)
            && let Ok(number) = generation.parse::<i64>()
        {
            *generation = number.saturating_add(1).to_string();
        }
        annotations
    }

    /// Keeps the addresses and the bindings that Kubernetes has given to the live object, and the
    /// policy with which an administrator protects a volume's disk.
    fn keep_assigned_fields(&self, body: &mut Fields) -> Option<()> {
        let [past, live] = [&self.past.content, &self.live.content];
        if is_retained_volume(live) {
            body.copy_within(SPEC, &RECLAIM_POLICY, &self.live.editable.body)?;
        }
        let assigned: &[Field] = match &*past.kind() {
            // An update can only enlarge a claim.
            "PersistentVolumeClaim" => return body.copy(SPEC, &self.live.editable.body),
            "PersistentVolume" if live.has("/spec/claimRef") => &VOLUME_BINDING,
            "Service" if past.has("/spec/clusterIP") && live.has("/spec/clusterIP") => {
                &SERVICE_ADDRESSES
            }
            "Pod" => &POD_BINDING,
            "Node" => &NODE_ADDRESSES,
            _ => return Some(()),
        };
        body.copy_within(SPEC, assigned, &self.live.editable.body)
    }

    /// A deletion changes the status of these kinds in a way that no controller reverts.
    fn revert_traces_of_deletion(&self, body: &mut Fields) -> Option<()> {
        let past = &self.past.editable.body;
        match &*self.past.content.kind() {
            _ if !self.is_being_deleted => Some(()),
            // The spec of a namespace has only its finalizers.
            "Namespace" => body.copy(SPEC, past).and(body.copy(STATUS, past)),
            "batch/Job" | "Pod" => body.copy(STATUS, past),
            // Without its revisions, the controller has recorded a staged update as complete.
            "apps/StatefulSet" => body.copy_within(STATUS, &[CURRENT_REVISION], past),
            "apiextensions.k8s.io/CustomResourceDefinition" => {
                body.copy_within(STATUS, &[DEFINITION_CONDITIONS], past)
            }
            _ => Some(()),
        }
    }
}
