//! Cancels the deletion of a live object, which no request to the API server can do. Pure.
//!
//! # Source
//! `meta.v1.ObjectMeta` of `k8s.io/apimachinery`, and the messages of `k8s.io/api`.

use bytes::Bytes;
use itertools::Itertools as _;
use prost::encoding::{int64, string};

use crate::content::Content;
use crate::deletion_mark::DeletionMark;
use crate::editable::{Editable, Field, Fields};

const METADATA: Field = Field { number: 1, name: "metadata" };
const SPEC: Field = Field { number: 2, name: "spec" };
const STATUS: Field = Field { number: 3, name: "status" };

const GENERATION: Field = Field { number: 7, name: "generation" };
const DELETION_TIMESTAMP: Field = Field { number: 9, name: "deletionTimestamp" };
const DELETION_GRACE_PERIOD: Field = Field { number: 10, name: "deletionGracePeriodSeconds" };
const OWNER_REFERENCES: Field = Field { number: 13, name: "ownerReferences" };
const FINALIZERS: Field = Field { number: 14, name: "finalizers" };

const DEFINITION_CONDITIONS: Field = Field { number: 1, name: "conditions" };
const CURRENT_REVISION: Field = Field { number: 6, name: "currentRevision" };

/// The API server adds these finalizers when it marks an object.
const FINALIZERS_OF_A_DELETION: [&str; 3] =
    ["foregroundDeletion", "orphan", "customresourcecleanup.apiextensions.k8s.io"];

/// The live object with its present content, but without the traces of its deletion. `None` if the
/// two values cannot be combined.
pub fn without_mark(past_value: &Bytes, live_value: &[u8]) -> Option<Bytes> {
    let [past, live] = [Content::of(past_value)?, Content::of(live_value)?];
    let mut object = Editable::parse(live_value)?;
    let mut metadata = object.body.message(METADATA)?;
    metadata.remove(DELETION_TIMESTAMP);
    metadata.remove(DELETION_GRACE_PERIOD);
    // A controller may have removed its finalizer already.
    let remaining = finalizers(&live).filter(|name| !FINALIZERS_OF_A_DELETION.contains(name));
    let all = finalizers(&past).chain(remaining).unique().map(str::to_owned).collect_vec();
    metadata.remove(FINALIZERS);
    if !all.is_empty() {
        metadata.set(FINALIZERS, &all[..], string::encode_repeated)?;
    }
    // Some controllers notice only a new generation.
    if let generation @ 1.. = live.number("/metadata/generation") {
        metadata.set(GENERATION, &generation.saturating_add(1), int64::encode)?;
    }
    object.body.set_message(METADATA, &metadata)?;
    revert_status(&past.kind(), &Editable::parse(past_value)?.body, &mut object.body)?;
    let value = object.encode()?;
    if DeletionMark::of(&value) == DeletionMark::Absent {
        return Some(value);
    }
    // Helm's mark is a part of its record's content.
    (past.at("/metadata/uid") == live.at("/metadata/uid")).then(|| past_value.clone())
}

fn finalizers(object: &Content) -> impl Iterator<Item = &str> {
    object.list("/metadata/finalizers").iter().filter_map(|name| name.as_str())
}

/// A deletion changes the status of these kinds in a way that no controller reverts.
fn revert_status(kind: &str, past: &Fields, body: &mut Fields) -> Option<()> {
    match kind {
        // The spec of a namespace has only its finalizers.
        "Namespace" => body.copy(SPEC, past).and(body.copy(STATUS, past)),
        "batch/Job" => body.copy(STATUS, past),
        // Without its revisions, the controller has recorded a staged update as complete.
        "apps/StatefulSet" => body.copy_within(STATUS, CURRENT_REVISION, past),
        "apiextensions.k8s.io/CustomResourceDefinition" => {
            body.copy_within(STATUS, DEFINITION_CONDITIONS, past)
        }
        _ => Some(()),
    }
}

/// The object without its owners, whose absence would make the garbage collector delete it.
pub fn without_owners(value: &[u8]) -> Option<Bytes> {
    let mut object = Editable::parse(value)?;
    let mut metadata = object.body.message(METADATA)?;
    metadata.remove(OWNER_REFERENCES);
    object.body.set_message(METADATA, &metadata)?;
    object.encode()
}
