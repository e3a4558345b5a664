//! Remembers the archive's bases in the data directory, so that an instance also notices a loss
//! that happened while it was stopped, and that the remaining objects do not show: that of a
//! long-term base, or of the whole archive. IO.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_syncer_base::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::catalog::Catalog;
use crate::coverage::{Coverage, Period};
use crate::object::{Object, Timeline};
use crate::write::archiver::Archiver;
use crate::write::inventory::Inventory;
use crate::write::state_file::StateFile;

const FILE: &str = "long-term-bases.json";
/// The saved periods may end this long before the real ones.
const SAVE_EVERY: Duration = Duration::from_secs(300);

#[derive(Default, Serialize, Deserialize)]
struct Remembered {
    /// The size of each long-term base, by its name.
    bases: BTreeMap<String, u64>,
    /// The name of the newest ordinary base.
    #[serde(default)]
    newest_base: Option<String>,
    /// The restorable periods.
    #[serde(default)]
    periods: Vec<RememberedPeriod>,
}

/// In milliseconds of the instance's clock.
#[derive(Serialize, Deserialize)]
struct RememberedPeriod {
    from: u64,
    until: u64,
}

pub(crate) struct BaseTracker<'a> {
    inventory: &'a Inventory,
    file: StateFile,
    /// False until the file of the previous process has been compared with the store.
    has_compared: bool,
    saved: Remembered,
    next_save: Instant,
}

impl<'a> BaseTracker<'a> {
    pub(crate) fn new(archiver: &'a Archiver) -> Self {
        let consequence = "a lost base may go unnoticed";
        let inventory = &archiver.inventory;
        Self {
            inventory,
            file: StateFile::new(archiver.directory.join(FILE), &inventory.store, consequence),
            has_compared: false,
            saved: Remembered::default(),
            next_save: Instant::now(),
        }
    }

    /// Saves the bases of the history. The first call also reports the bases that have disappeared.
    /// `own` must be linked, or the bases of its predecessors would not count.
    pub(crate) async fn update(&mut self, own: Timeline) {
        if !self.has_compared {
            let remembered: Remembered = self.file.load();
            // States that have merely expired are removed from `lost` before they are reported.
            let added = self.inventory.add_losses(|catalog| remembered.missing_in(catalog)).await;
            if let Err(error) = added {
                // The other tasks report an unavailable store.
                return tracing::debug!(%error, "cannot list the remembered bases");
            }
            self.has_compared = true;
        }
        let catalog = self.inventory.catalog.borrow();
        let ancestry = catalog.ancestry(own);
        let long_term = catalog.long_term.iter().filter(|base| ancestry.contains(&base.timeline));
        let bases = long_term.map(|base| (base.to_string(), base.bytes)).collect();
        let newest_base = catalog.bases_of(own).next_back().map(ToString::to_string);
        // The file is saved again whenever the bases change.
        let has_same_bases = self.saved.bases == bases && self.saved.newest_base == newest_base;
        if has_same_bases && Instant::now() < self.next_save {
            return;
        }
        let coverage = catalog.coverage(own);
        drop(catalog);
        let periods = coverage.periods.iter().filter(|period| period.from < period.until);
        let periods =
            periods.map(|period| RememberedPeriod { from: period.from.0, until: period.until.0 });
        self.saved = Remembered { bases, newest_base, periods: periods.collect() };
        self.file.save(&self.saved);
        // A new archive has no period until a segment follows its base.
        if !self.saved.periods.is_empty() {
            self.next_save = Instant::now() + SAVE_EVERY;
        }
    }
}

impl Remembered {
    /// The periods count only if the newest base is gone. Otherwise the listing shows any loss.
    fn missing_in(&self, catalog: &Catalog) -> Coverage {
        let long_term = self.bases.iter().filter_map(|(name, bytes)| Object::parse(name, *bytes));
        let long_term = long_term.filter(|base| !catalog.long_term.contains(base));
        let is_newest_gone = self
            .newest_base
            .as_ref()
            .is_some_and(|name| !catalog.bases.iter().any(|base| base.to_string() == *name));
        let periods = self
            .periods
            .iter()
            .filter(|_| is_newest_gone)
            .map(|period| Period { from: Timestamp(period.from), until: Timestamp(period.until) });
        Coverage { periods: periods.collect(), long_term: long_term.collect() }
    }
}
