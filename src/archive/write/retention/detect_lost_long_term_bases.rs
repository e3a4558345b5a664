//! Remembers the long-term bases in the data directory, so that an instance also notices a loss
//! that happened while it was stopped. IO.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::exit::Fatal;
use serde::{Deserialize, Serialize};

use crate::coverage::Coverage;
use crate::object::{Base, Object, Timeline};
use crate::write::archiver::Archiver;
use crate::write::inventory::Inventory;
use crate::write::state_file::StateFile;

const FILE: &str = "long-term-bases.json";

#[derive(Default, Serialize, Deserialize)]
struct KnownBases {
    /// The size of each base, by its name.
    bases: BTreeMap<String, u64>,
}

pub(crate) struct LongTermBaseTracker<'a> {
    archiver: &'a Archiver,
    file: StateFile,
    /// The bases in the file. `None` until the bases that an earlier process saved have been
    /// compared with the store.
    saved: Option<BTreeSet<Object<Base>>>,
}

impl<'a> LongTermBaseTracker<'a> {
    pub(crate) fn new(archiver: &'a Archiver) -> Self {
        let consequence = "a lost long-term base may go unnoticed";
        let file =
            StateFile::new(archiver.directory.join(FILE), &archiver.inventory.store, consequence);
        Self { archiver, file, saved: None }
    }

    /// Saves the long-term bases of the history. The first call also reports the bases that have
    /// disappeared. `own` must be linked, or the bases of its predecessors would not count.
    pub(crate) async fn update(&mut self, own: Timeline) {
        if self.saved.is_none() {
            match self.report_missing().await {
                Ok(known) => self.saved = Some(known),
                // The other tasks report an unavailable store.
                Err(error) => return tracing::debug!(%error, "cannot list the long-term bases"),
            }
        }
        let current: BTreeSet<_> = {
            let catalog = self.archiver.inventory.catalog.borrow();
            let ancestry = catalog.ancestry(own);
            let bases = catalog.long_term.iter().copied();
            bases.filter(|base| ancestry.contains(&base.timeline)).collect()
        };
        if self.saved.as_ref() == Some(&current) {
            return;
        }
        let bases = current.iter().map(|base| (base.to_string(), base.bytes));
        self.file.save(&KnownBases { bases: bases.collect() });
        self.saved = Some(current);
    }

    /// Adds the file's bases that the store lacks to `Inventory::lost`. Returns all bases in the
    /// file.
    async fn report_missing(&self) -> Result<BTreeSet<Object<Base>>, Fatal> {
        let KnownBases { bases } = self.file.load();
        let known: BTreeSet<Object<Base>> =
            bases.iter().filter_map(|(name, bytes)| Object::parse(name, *bytes)).collect();
        let Inventory { catalog, lost, .. } = &*self.archiver.inventory;
        let missing = || &known - &catalog.borrow().long_term;
        if !missing().is_empty() {
            self.archiver.inventory.refresh().await?;
            lost.send_modify(|lost| lost.extend(Coverage::of_long_term(missing())));
        }
        Ok(known)
    }
}
