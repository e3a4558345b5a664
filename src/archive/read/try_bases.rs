//! Reads one target of one range, from the newest base that leads to it. IO.

use std::sync::atomic::Ordering;

use super::reader::{Reader, Replayed};
use super::replay::{Reached, Replay, Until};
use crate::catalog::Catalog;
use crate::object::{Base, Object};
use crate::read_error::{Obstacle, ReadError};
use crate::restore_point::{Choice, Target};

impl Reader {
    /// Tries the chosen base, and then the earlier ones, for as long as a failure is the base's.
    pub(super) async fn read_from_any_base(
        &self,
        catalog: &Catalog,
        choice: &Choice<'_>,
        target: Target,
    ) -> Result<Replayed, ReadError> {
        let bases = catalog.bases_for(choice);
        let mut failures: Vec<ReadError> = Vec::new();
        for base in bases.iter().copied() {
            if let Some(failure) = failures.last() {
                tracing::warn!("{}; trying an earlier base", failure.error.message.cause());
            }
            let progress = &self.loader.progress;
            progress.total.store(bytes_to_read(choice, base), Ordering::Relaxed);
            progress.done.store(0, Ordering::Relaxed);
            let replay = match self.start(catalog, base).await {
                Ok(replay) => replay,
                Err(failure) if failure.obstacle().is_of_one_object() => {
                    failures.push(failure);
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            // A base that was taken during an alarm lacks what the log shows about that alarm.
            let has_alarm = !replay.past.state.alarms().raised.is_empty();
            let failure = match roll_to(replay, catalog, choice, target).await {
                Err(failure) if failure.span.is_some() => failure,
                result => return result,
            };
            let is_undecidable = matches!(failure.obstacle(), Obstacle::Undecidable(_));
            failures.push(failure);
            if !(has_alarm && is_undecidable) {
                break;
            }
        }
        // A failure in the log shows how far a restore can get.
        Err(match failures.iter().position(|failure| failure.span.is_some()) {
            Some(in_log) => failures.swap_remove(in_log),
            None => self.with_newest_readable(failures.swap_remove(0), catalog, &bases),
        })
    }

    /// Names the newest state that needs none of the `failed` bases, and no missing key.
    fn with_newest_readable(
        &self,
        mut failure: ReadError,
        catalog: &Catalog,
        failed: &[&Object<Base>],
    ) -> ReadError {
        let mut unusable = catalog.unusable();
        let bases = catalog.bases.iter();
        let bases = bases.filter(|base| failed.contains(base) || !self.store.has_key_of(base));
        unusable.extend(bases.map(Object::id));
        let segments = catalog.segments.iter().filter(|run| !self.store.has_key_of(run));
        unusable.extend(segments.map(Object::id));
        if let Some(newest) = catalog.ranges_without(&unusable).last() {
            failure.error = failure.error.with_hint(format!(
                "the newest state that does not need it is at --timeline={} --until-time={}",
                newest.timeline(),
                newest.until
            ));
        }
        failure
    }
}

async fn roll_to(
    mut replay: Replay,
    catalog: &Catalog,
    choice: &Choice<'_>,
    target: Target,
) -> Result<Replayed, ReadError> {
    let until = match target {
        Target::Revision(revision) => Until::Revision(revision),
        Target::Latest | Target::Time(_) => choice.moment.map_or(Until::End, Until::Moment),
    };
    let rolled = replay.roll(&choice.range.segments, until).await;
    let reached = Reached {
        is_time_ambiguous: choice.is_time_ambiguous,
        standing: catalog.standings()[&replay.base],
        ..rolled.map_err(|failure| with_intact_revision(failure, &replay))?
    };
    match target {
        Target::Revision(wanted) if wanted != reached.revision => {
            let detail = format!(": the log before it ends at revision {}", reached.revision);
            Err(catalog.not_restorable(target).with_detail(&detail).into())
        }
        Target::Latest | Target::Time(_) | Target::Revision(_) => Ok(Replayed { replay, reached }),
    }
}

fn with_intact_revision(mut failure: ReadError, replay: &Replay) -> ReadError {
    if failure.obstacle().is_of_one_object() {
        let revision = replay.past.state.position().revision;
        let hint = format!("the last state before it is at --until-revision={revision}");
        failure.error = failure.error.with_hint(hint);
    }
    failure
}

/// An upper bound, if the target is a revision.
fn bytes_to_read(choice: &Choice<'_>, base: &Object<Base>) -> u64 {
    let needed = choice.moment.map_or(usize::MAX, |moment| moment.segments_needed);
    let log = choice.range.segments.iter().take(needed);
    let log = log.filter(|segment| segment.content.last >= base.content.index);
    base.bytes + log.map(|segment| segment.bytes).sum::<u64>()
}
