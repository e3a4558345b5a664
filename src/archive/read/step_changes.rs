//! Finds what one step of a replay did, or tried to do, to the selected keys. IO.

use bytes::Bytes;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_kubernetes::{DeletionMark, namespaces_of};
use etcd_syncer_model::pipeline::entry::Op;
use etcd_syncer_model::pipeline::reserved::is_reserved;
use etcd_syncer_model::pipeline::resolve::Value;

use super::key_changes::{KeyChange, KeyChanges, KeyVersions, RequestKind};
use super::past_state::{PastState, version_of};
use super::replay::Step;
use super::selection::Selection;
use crate::object::Timeline;

/// A change has only the deleted ranges, so `live` tracks the selected keys that exist.
pub(super) fn changes_of(
    step: &Step<'_>,
    timeline: Timeline,
    selection: &Selection,
    live: &mut KeyVersions,
) -> Result<Option<KeyChanges>, Fatal> {
    let mut keys = Vec::new();
    for range in step.change.deletes.iter() {
        keys.extend(live.range::<[u8], _>(range.bounds()).map(|(key, before)| KeyChange {
            key: key.clone(),
            before: Some(*before),
            after: None,
        }));
    }
    for deleted in &keys {
        live.remove(&deleted.key);
    }
    for (key, row) in &step.change.puts {
        if !selection.may_contain(key) {
            continue;
        }
        let value = step.past.value(&row.meta)?;
        // A volume stays selected after its claim was removed from it.
        let is_update = live.contains_key(key);
        if !is_update && !selection.contains_with(key, &value) {
            continue;
        }
        let mut after = version_of(key, &row.meta, &value, selection);
        if is_update && is_in_marked_namespace(key, step.past)? {
            after.mark = DeletionMark::Present;
        }
        // The copy does not keep the segment's buffer alive.
        let key = Bytes::copy_from_slice(key);
        let before = live.insert(key.clone(), after);
        keys.push(KeyChange { key, before, after: Some(after) });
    }
    Ok(describe(step, timeline, keys))
}

/// The keys outside of `live` that the step has deleted, or has written with a mark for deletion.
/// The state must list its removed keys, and `live` must be that of before the step.
pub(super) fn unselected_deletions_of(
    step: &Step<'_>,
    timeline: Timeline,
    selection: &Selection,
    live: &KeyVersions,
) -> Result<Option<KeyChanges>, Fatal> {
    let is_unselected = |key: &[u8]| !live.contains_key(key) && !is_reserved(key);
    let mut keys = Vec::new();
    let removed = step.past.state.removed_keys();
    for (key, meta) in removed.filter(|(key, _)| step.change.deletes.contains(key)) {
        if is_unselected(key) && !step.change.puts.contains_key(key) {
            keys.push(KeyChange {
                key: Bytes::copy_from_slice(key),
                before: Some(version_of(key, meta, &step.past.value(meta)?, selection)),
                after: None,
            });
        }
    }
    for (key, row) in &step.change.puts {
        if let Some(Value::Given(value)) = &row.value
            && is_unselected(key)
            && DeletionMark::of(value) == DeletionMark::Present
            && !selection.contains_with(key, value)
        {
            keys.push(KeyChange {
                key: Bytes::copy_from_slice(key),
                before: None,
                after: Some(version_of(key, &row.meta, value, selection)),
            });
        }
    }
    Ok(describe(step, timeline, keys))
}

fn describe(step: &Step<'_>, timeline: Timeline, keys: Vec<KeyChange>) -> Option<KeyChanges> {
    if keys.is_empty() {
        return None;
    }
    let user = step.entry.map(|entry| entry.header.username.clone());
    Some(KeyChanges {
        timeline,
        revision: step.past.state.position().revision,
        time: step.time,
        is_late: step.is_late,
        user: user.unwrap_or_default(),
        request: step.request,
        may_be_release: may_be_release(step),
        may_be_conditional: step.entry.is_none_or(|entry| is_conditional(&entry.op)),
        keys,
    })
}

fn is_conditional(request: &Op) -> bool {
    matches!(request, Op::Txn(txn) if !txn.compare.is_empty())
}

fn may_be_release(step: &Step<'_>) -> bool {
    step.request == RequestKind::Keys
        && step.change.puts.is_empty()
        && step.change.deletes.iter().count() == 1
}

/// An update there is a part of the deletion: it marks an encrypted object, or fails a Job.
fn is_in_marked_namespace(key: &[u8], past: &PastState) -> Result<bool, Fatal> {
    let namespace = namespaces_of(key).find_map(|namespace| past.state.key(&namespace));
    namespace.map_or(Ok(false), |namespace| {
        Ok(DeletionMark::of(&past.value(namespace)?) == DeletionMark::Present)
    })
}

/// The single keys that a request deletes in any of its branches.
pub(super) fn keys_to_delete(request: &Op) -> Vec<&Bytes> {
    let mut deletions = Vec::new();
    if let Op::DeleteRange(deletion) = request {
        deletions.push(deletion);
    } else if let Op::Txn(transaction) = request {
        let mut transactions = vec![transaction];
        while let Some(transaction) = transactions.pop() {
            for operation in transaction.success.iter().chain(&transaction.failure) {
                if let Some(Request::RequestDeleteRange(deletion)) = &operation.request {
                    deletions.push(deletion);
                } else if let Some(Request::RequestTxn(nested)) = &operation.request {
                    transactions.push(nested);
                }
            }
        }
    }
    deletions.retain(|deletion| deletion.range_end.is_empty());
    deletions.into_iter().map(|deletion| &deletion.key).collect()
}
