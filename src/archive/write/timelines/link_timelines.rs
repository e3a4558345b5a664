//! Links a timeline to its predecessor, from which its cluster was promoted or restored. The
//! timeline is first joined with the other recordings of its cluster, because a link applies to the
//! whole group. None of this needs the primary. IO.

use etcd_syncer_base::exit::Fatal;

use super::join_timelines::Linker;
use crate::note::{Note, Origin, Relation};
use crate::object::{Base, Object, Timeline};
use crate::range::Range;
use crate::read::find_origin;

impl Linker<'_> {
    /// Joins and links the timeline, and also links the predecessors that an earlier recording has
    /// left without a link.
    pub(crate) async fn link(&mut self) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        self.join_all().await?;
        while self.first_unlinked_base().is_some() {
            inventory.refresh().await?;
            // A link leads to one group, so it would omit a timeline that is not joined yet.
            for pending in self.other_pending_ends() {
                Linker::new(self.archiver, pending, None).join_all().await?;
            }
            self.join_all().await?;
            let Some(first) = self.first_unlinked_base().filter(|_| !self.has_candidate()) else {
                break;
            };
            self.store_origin(first).await?;
        }
        Ok(())
    }

    /// Determines the predecessor from the group's first base, and stores the link.
    async fn store_origin(&mut self, first: Object<Base>) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        let catalog = inventory.catalog.borrow().clone();
        let origin = match find_origin(&self.archiver.loader, &catalog, first).await {
            Ok(origin) => origin,
            Err(failure) => return inventory.handle_read_failure(failure).await,
        };
        // These notes are stored first, because a timeline that has its link is not examined again.
        if let Origin::Follows(link) = origin {
            for note in catalog.links_of_returned_primary(first.timeline, link) {
                inventory.store_note(note).await?;
            }
        }
        let timeline = first.timeline;
        inventory.store_note(Note::Link { timeline, origin }).await?;
        self.examined = Some(first);
        tracing::debug!(%timeline, %origin, "linked a timeline");
        Ok(())
    }

    /// Returns the last timelines of the other histories whose links are still pending.
    fn other_pending_ends(&self) -> Vec<Timeline> {
        let catalog = self.archiver.inventory.catalog.borrow();
        let ranges = catalog.usable_ranges();
        let ends = catalog.ends(&ranges).into_iter().map(Range::timeline);
        ends.filter(|end| {
            catalog.origin(*end) == Some(Origin::Pending)
                && !catalog.are_joined(*end, self.timeline)
        })
        .collect()
    }

    /// Returns the base from which a link must be determined: that of the lineage's oldest group,
    /// unless that group is already linked. If two members contradict the first base of the
    /// timeline's own group, its link may be wrong, so it is determined once more. The link with
    /// the strongest evidence then applies.
    fn first_unlinked_base(&self) -> Option<Object<Base>> {
        let catalog = self.archiver.inventory.catalog.borrow();
        let standings = catalog.standings();
        let first_base = |group, is_wanted: &dyn Fn(&Object<Base>) -> bool| {
            let members = catalog.members_of(group).into_iter();
            let bases = members.flat_map(|member| catalog.bases_of(member));
            bases.filter(|base| is_wanted(base)).min_by_key(|base| base.content.revision).copied()
        };
        let first_usable_base = |group| {
            let unusable = catalog.unusable();
            first_base(group, &|base| {
                !unusable.contains(&base.id()) && !standings[base].is_contradicted()
            })
        };
        let oldest = catalog.lineage(self.timeline).pop()?;
        if catalog.origin(oldest) <= Some(Origin::Pending) {
            return first_usable_base(oldest);
        }
        let has_weak_link =
            catalog.link(self.timeline).is_none_or(|link| link.relation == Relation::Restored);
        let first = first_base(self.timeline, &|_| true)?;
        if !has_weak_link || !standings[&first].is_contradicted() {
            return None;
        }
        first_usable_base(self.timeline).filter(|first| Some(*first) != self.examined)
    }
}
