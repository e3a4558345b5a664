//! Stores the summaries of the instance's history, so that the next process and the commands need
//! no complete listing. IO.

use std::collections::BTreeSet;

use etcd_syncer_base::exit::{Cause, Fatal};

use super::known_objects::Inventory;
use crate::catalog::{Catalog, ReadSummary};
use crate::note::{Note, SummaryName};
use crate::object::Timeline;

/// Stores a new summary for each timeline of the history whose chains of runs have changed.
pub(super) async fn save_summaries(inventory: &Inventory, own: Timeline) -> Result<(), Fatal> {
    let history = inventory.catalog.borrow().ancestry(own);
    // Read another instance's summary first, because it may have findings that this instance would
    // otherwise overwrite.
    let has_unread = history.iter().any(|timeline| {
        let catalog = inventory.catalog.borrow();
        catalog.has_base(*timeline) && catalog.unread_summary(*timeline, &catalog).is_some()
    });
    if has_unread {
        inventory.refresh().await?;
    }
    // A listing unfolds runs into single segments, and a summary must consist of folded runs.
    if !inventory.fold() {
        return Ok(());
    }
    let changed = history.iter().filter_map(|timeline| {
        let catalog = inventory.catalog.borrow();
        NewSummary::of(&catalog, *timeline, *timeline == own).transpose()
    });
    for summary in changed.collect::<Result<Vec<_>, _>>()? {
        summary.store(inventory).await?;
    }
    Ok(())
}

struct NewSummary {
    timeline: Timeline,
    name: SummaryName,
    content: Vec<u8>,
}

impl NewSummary {
    /// Returns the timeline's next summary, or `None` if the stored summary is current or the
    /// timeline needs none.
    fn of(catalog: &Catalog, timeline: Timeline, is_recorded: bool) -> Result<Option<Self>, Fatal> {
        let chains = catalog.chains_to_store(timeline, is_recorded);
        let stored = catalog.summaries_of(timeline).last();
        if !catalog.has_base(timeline) || chains.is_empty() && stored.is_none() {
            return Ok(None);
        }
        let content = catalog
            .encode_summary(timeline, &chains)
            .map_err(|error| Fatal::new(Cause::Failed, error.to_string()))?;
        let read = catalog.read_summaries.get(&timeline);
        let is_intact = read.is_none_or(|read| read.is_intact);
        if is_intact && stored.is_some_and(|stored| stored.is_of(&content)) {
            return Ok(None);
        }
        Ok(Some(Self { timeline, name: stored.unwrap_or_default().successor(&content), content }))
    }

    /// Stores the summary, and deletes the timeline's earlier summaries.
    async fn store(self, inventory: &Inventory) -> Result<(), Fatal> {
        let Self { timeline, name, content } = self;
        let note = |name| Note::Summary { timeline, name };
        inventory.store.put_note(&note(name), content.into()).await?;
        let mut replaced = BTreeSet::new();
        inventory.catalog.send_modify(|catalog| {
            let earlier = catalog.summaries_of(timeline).filter(|other| *other < name);
            replaced.extend(earlier.map(note));
            catalog.notes.insert(note(name));
            let is_intact = true;
            let read = ReadSummary { name, is_intact };
            catalog.read_summaries.insert(timeline, read);
        });
        // A locked bucket refuses the deletion for a while. Storing a later summary retries it, and
        // the last summaries expire with their timeline.
        if let Err(error) = inventory.delete_notes(replaced).await {
            tracing::debug!(%error, "cannot delete an earlier summary");
        }
        Ok(())
    }
}
