//! Remembers the long-term bases in the data directory, so that an instance also notices a loss
//! that happened while it was stopped. IO.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::service_files;
use serde::{Deserialize, Serialize};

use super::archiver::Archiver;
use super::inventory::Inventory;
use crate::coverage::Coverage;
use crate::object::{Base, Object, Timeline};

const FILE: &str = "long-term-bases.json";

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    location: String,
    /// The size of each base, by its name.
    bases: BTreeMap<String, u64>,
}

pub(super) struct KnownLongTerm<'a> {
    archiver: &'a Archiver,
    /// The file's content. `None` until the bases of an earlier process have been looked for.
    saved: Option<BTreeSet<Object<Base>>>,
}

impl<'a> KnownLongTerm<'a> {
    pub(super) fn new(archiver: &'a Archiver) -> Self {
        let saved = None;
        Self { archiver, saved }
    }

    /// `own` must be linked, or the bases of its predecessors would not count.
    pub(super) async fn update(&mut self, own: Timeline) {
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
            bases
                .filter(|base| ancestry.contains(&base.timeline))
                .collect()
        };
        if self.saved.as_ref() == Some(&current) {
            return;
        }
        if let Err(error) = self.save(&current) {
            tracing::warn!(%error, "cannot write {FILE}, so a later loss may go unnoticed");
        }
        self.saved = Some(current);
    }

    /// Returns the bases in the file.
    async fn report_missing(&self) -> Result<BTreeSet<Object<Base>>, Fatal> {
        let known = self.load().unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {FILE}, so an earlier loss may go unnoticed");
            }
            BTreeSet::new()
        });
        let Inventory { catalog, lost, .. } = &*self.archiver.inventory;
        let missing = || &known - &catalog.borrow().long_term;
        if !missing().is_empty() {
            self.archiver.inventory.refresh().await?;
            lost.send_modify(|lost| lost.extend(Coverage::of_long_term(missing())));
        }
        Ok(known)
    }

    fn location(&self) -> String {
        let store = &self.archiver.inventory.store;
        format!("{} {}", store.location, store.stream)
    }

    fn load(&self) -> io::Result<BTreeSet<Object<Base>>> {
        let text = fs::read(self.archiver.directory.join(FILE))?;
        let stored: Stored = serde_json::from_slice(&text)?;
        if stored.location != self.location() {
            return Ok(BTreeSet::new());
        }
        let bases = stored.bases.iter();
        Ok(bases
            .filter_map(|(name, bytes)| Object::parse(name, *bytes))
            .collect())
    }

    fn save(&self, bases: &BTreeSet<Object<Base>>) -> io::Result<()> {
        let stored = Stored {
            location: self.location(),
            bases: bases
                .iter()
                .map(|base| (base.to_string(), base.bytes))
                .collect(),
        };
        let path = self.archiver.directory.join(FILE);
        service_files::replace(&path, &serde_json::to_vec(&stored)?)
    }
}
