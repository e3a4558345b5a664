//! Compares each new base with the last agreed base and the log between them. IO.

use etcd_syncer_base::exit::Fatal;
use itertools::Itertools as _;

use crate::catalog::Catalog;
use crate::dispute::Outcome;
use crate::note::{Note, Verdict};
use crate::object::{Base, Object, Timeline};
use crate::read::{Loader, compare_with_log, differs};
use crate::read_error::ReadError;
use crate::run::Run;
use crate::write::archiver::Archiver;

/// The objects that are needed to check one base.
struct Comparison {
    /// The last agreed base, to which `log` is applied.
    agreed: Object<Base>,
    /// A base of another member that differs from the log, and that `base` may confirm.
    doubted: Option<Object<Base>>,
    log: Vec<Object<Run>>,
    /// The base to check.
    base: Object<Base>,
}

/// Compares each base that has no verdict yet, and stores the verdicts. After a success, every base
/// of the timeline's last range has been compared.
pub(crate) async fn compare_new_bases(
    archiver: &Archiver,
    timeline: Timeline,
) -> Result<(), Fatal> {
    let inventory = &archiver.inventory;
    let next = || Comparison::next(&inventory.catalog.borrow(), timeline);
    while let Some(comparison) = next() {
        match comparison.run(&archiver.loader).await {
            Ok(outcome) => {
                let Comparison { agreed, base, .. } = &comparison;
                let of_members = inventory.catalog.borrow().judge_members(agreed, base, outcome);
                // A base with a verdict is not compared again, so its verdict is stored last.
                for notes in [of_members, verdicts(*base, outcome)] {
                    notes.into_iter().for_each(|note| inventory.add_verdict(note));
                    inventory.save_verdicts().await?;
                }
            }
            Err(failure) => inventory.handle_read_failure(failure).await?,
        }
    }
    // Mark the long-term copies of the bases that two members have contradicted.
    let contradictions = inventory.catalog.borrow().missing_contradictions();
    if contradictions.is_empty() {
        return Ok(());
    }
    contradictions.into_iter().for_each(|note| inventory.add_verdict(note));
    inventory.save_verdicts().await
}

impl Comparison {
    /// Returns the comparison for the oldest base that has a log before it and no verdict. A range
    /// contains no doubted base, so a doubted base never becomes the reference.
    fn next(catalog: &Catalog, timeline: Timeline) -> Option<Self> {
        let lacks_verdict = |base: &Object<Base>| {
            let mut verdicts = [Verdict::Matches, Verdict::Differs].into_iter();
            !verdicts.any(|verdict| catalog.has_verdict(base.id(), verdict))
        };
        catalog.bases_of(timeline).skip(1).find(|base| lacks_verdict(base))?;
        let range = catalog.last_usable_range(timeline)?;
        let mut pairs = range.bases.iter().copied().tuple_windows();
        let (agreed, base) = pairs.find(|(_, base)| lacks_verdict(base))?;
        Some(Self {
            agreed: *agreed,
            doubted: catalog.rival_of(base).filter(|doubted| doubted > range.first),
            log: range.segments.iter().map(|segment| **segment).collect(),
            base: *base,
        })
    }

    async fn run(&self, loader: &Loader) -> Result<Outcome, ReadError> {
        let log = self.log.iter().collect_vec();
        let Some(what) = compare_with_log(loader, self.agreed, &log, self.base).await? else {
            return Ok(Outcome::Matches);
        };
        let difference = differs(&self.base, Some(&what));
        tracing::error!(event = "archive-base-differs", "{difference}");
        if let Some(doubted) = self.doubted
            && compare_with_log(loader, doubted, &log, self.base).await?.is_none()
        {
            return Ok(Outcome::Confirms(doubted));
        }
        Ok(Outcome::Differs)
    }
}

/// If the base differs from the log but agrees with the doubted base, both bases are confirmed.
fn verdicts(base: Object<Base>, outcome: Outcome) -> Vec<Note> {
    let note = |base: Object<Base>, verdict| Note::Verdict { object: base.id(), verdict };
    match outcome {
        Outcome::Matches => vec![note(base, Verdict::Matches)],
        Outcome::Differs => vec![note(base, Verdict::Differs)],
        Outcome::Confirms(doubted) => vec![
            note(base, Verdict::Differs),
            note(base, Verdict::Confirmed),
            note(doubted, Verdict::Confirmed),
        ],
    }
}
