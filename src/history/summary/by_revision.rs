//! Lists the deletions in a snapshot, which has neither times nor users to group them by. Pure.
//!
//! Two revisions belong together only if the keys themselves show that. No deletion starts while a
//! namespace, a definition or a Helm release is being deleted, because that state cannot return.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_kubernetes::{
    containers_of, helm_release_of, is_claim, is_container, is_namespace, is_volume,
};

use super::activity::Activity;
use super::removal::Removal;
use super::removals::Removals;

/// Oldest first.
pub fn by_revision(removals: &Removals) -> Vec<Activity> {
    let mut deletions: Vec<Activity> = Vec::new();
    let mut marked: Vec<&Removal> = Vec::new();
    let mut last_claim_or_namespace = None;
    for removal in &removals.all {
        let Removal { key, request, .. } = removal;
        let exists = |marked: &&Removal| marked.ended.is_none_or(|end| end >= request.revision);
        // The search below ends at the first, however many namespaces are being deleted.
        if !marked.first().is_some_and(|first| exists(first) && includes(first, removal)) {
            marked.retain(exists);
        }
        let including = marked.iter().find(|marked| includes(marked, removal));
        let previous = deletions.last().map(|previous| previous.revisions.first);
        let starts = [
            including.map(|marked| marked.request.revision),
            hidden_mark_of(removal),
            // A volume follows its claim, even after the end of the namespace.
            previous.filter(|start| is_volume(key) && last_claim_or_namespace >= Some(*start)),
        ];
        let mut deletion = removal.activity();
        let start = starts.into_iter().flatten().fold(request.revision, Revision::min);
        deletion.revisions.first = start;
        while let Some(mut earlier) = deletions.pop_if(|earlier| earlier.revisions.last >= start) {
            earlier.absorb(&deletion);
            deletion = earlier;
        }
        deletions.push(deletion);
        if is_container(key) || helm_release_of(key).is_some() {
            marked.push(removal);
        }
        if is_claim(key) || is_namespace(key) {
            last_claim_or_namespace = Some(request.revision);
        }
    }
    deletions.extend(removals.folded.all().cloned());
    deletions.sort_by_key(|deletion| deletion.revisions.first);
    deletions
}

/// A deletion that never ends includes only what is known to belong to it.
fn includes(marked: &Removal, later: &Removal) -> bool {
    marked.ended.unwrap_or(marked.last_update) >= later.request.revision
        || containers_of(&later.key).any(|container| container == marked.key)
}

/// Helm marks the record of a release before it deletes anything. Encryption hides that mark, but
/// not the update.
fn hidden_mark_of(removal: &Removal) -> Option<Revision> {
    let is_hidden = removal.is_newest_record && !removal.began_with_mark();
    removal.possible_marks.back().filter(|_| is_hidden).map(|mark| mark.request.revision)
}
