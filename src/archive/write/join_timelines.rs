//! Joins the instance's timeline with those that the other feed, or another instance, has recorded
//! of the same history. IO.

use std::collections::BTreeSet;

use super::archiver::Archiver;
use super::recording::Recording;
use crate::archive::catalog::Catalog;
use crate::archive::object::Timeline;
use crate::archive::read::is_same_history;
use crate::exit::Fatal;

pub(super) struct Joiner<'a> {
    pub(super) archiver: &'a Archiver,
    pub(super) recording: &'a Recording,
    /// The groups that have turned out to be other histories.
    pub(super) others: BTreeSet<Timeline>,
}

impl Joiner<'_> {
    pub(super) async fn join_all(&mut self) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        let own = self.recording.timeline;
        while self.next_candidate(&inventory.catalog.borrow()).is_some() {
            let earlier = inventory.catalog.borrow().clone();
            self.recording.catch_up().await;
            self.archiver.upload_all().await?;
            let later = inventory.catalog.borrow().clone();
            let other = self
                .next_candidate(&earlier)
                .and_then(|other| earlier.last_usable_range(other));
            let current = later
                .last_usable_range(own)
                .filter(|range| later.reaches_end_of_log(range));
            let Some((current, other)) = current.zip(other) else {
                break;
            };
            match is_same_history(&self.archiver.loader, &current, &other).await {
                Ok(true) => {
                    inventory
                        .store_link(later.join_of(own, other.timeline()))
                        .await?
                }
                Ok(false) => self.others.extend([later.group_of(other.timeline())]),
                Err(failure) => inventory.learn_from(failure).await?,
            }
        }
        Ok(())
    }

    /// True while a timeline remains to be compared.
    pub(super) fn has_work(&self) -> bool {
        self.next_candidate(&self.archiver.inventory.catalog.borrow())
            .is_some()
    }

    /// Two logs never overlap, so only a link connects them.
    fn next_candidate(&self, catalog: &Catalog) -> Option<Timeline> {
        let own = self.recording.timeline;
        let has_watch = |member| {
            catalog
                .members_of(member)
                .iter()
                .any(|timeline| timeline.is_watch())
        };
        let is_candidate = |other: &Timeline| {
            other.cluster == own.cluster
                && !catalog.are_joined(*other, own)
                && !self.others.contains(&catalog.group_of(*other))
                && (has_watch(own) || has_watch(*other))
        };
        catalog.bases_of(own).next()?;
        catalog
            .bases
            .iter()
            .map(|base| base.timeline)
            .find(is_candidate)?;
        let ranges = catalog.usable_ranges();
        let ends = catalog.ends(&ranges).into_iter();
        ends.map(|end| end.timeline()).find(is_candidate)
    }
}
