//! Recognises the deletions that an application makes all the time, as of finished jobs. Pure.
//!
//! An accident deletes what exists. An application keeps deleting keys that were created after its
//! earlier deletions, and each time that this happens, a new *generation* begins. After enough of
//! them, a deletion is routine unless it takes far more keys, or far older ones, than is usual.

use std::collections::HashMap;
use std::time::Duration;

use itertools::Itertools as _;

use super::removals::Removal;
use crate::command::archive::key_path::{collection, directory, name};

/// More than the accidents and undos of a bad night.
const GENERATIONS_MIN: usize = 5;
const FAR_MORE: u16 = 4;
const AGE_SLACK: Duration = Duration::from_secs(4);
const BURST_SLACK: usize = 4;
const BURST_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Routine,
    /// Unusually many or old keys, which were next in line, as when a queue drains its backlog.
    Backlog,
    /// Unusual, but among keys that are deleted routinely.
    Doubtful,
    Unusual,
}

/// Has one element for each removal.
pub(super) fn judge(all: &[Removal]) -> Vec<Verdict> {
    let mut verdicts = vec![Verdict::Unusual; all.len()];
    for kind_of_key in [collection, in_any_directory] {
        let mut series = HashMap::<_, Vec<usize>>::new();
        for (place, removal) in all.iter().enumerate() {
            let request = &removal.request;
            if verdicts[place] == Verdict::Unusual {
                let name = (&request.user, request.kind, kind_of_key(&removal.key));
                series.entry(name).or_default().push(place);
            }
        }
        for places in series.values() {
            if let Some(usual) = Usual::of(all, places) {
                usual.judge(all, places, &mut verdicts);
            }
        }
    }
    verdicts
}

/// The same for `jobs/alpha/state` and `jobs/beta/state`.
fn in_any_directory(key: &[u8]) -> Vec<u8> {
    let parent = directory(key).strip_suffix(b"/").unwrap_or_default();
    [&collection(parent), name(key)].concat()
}

/// The largest burst of a busy generation, and the oldest key of a typical one.
struct Usual {
    burst: usize,
    age: Duration,
}

impl Usual {
    fn judge(&self, all: &[Removal], places: &[usize], verdicts: &mut [Verdict]) {
        let age_max = self.age * u32::from(FAR_MORE) + AGE_SLACK;
        let young = places
            .iter()
            .copied()
            .filter(|place| all[*place].age <= age_max)
            .collect_vec();
        let bursts = bursts(all, &young).collect_vec();
        // New keys keep arriving while a script deletes the old ones.
        let runs = bursts.chunk_by(|one, next| {
            one.len() > 2 * self.burst && is_soon_after(&all[one[one.len() - 1]], &all[next[0]])
        });
        places
            .iter()
            .for_each(|place| verdicts[*place] = Verdict::Doubtful);
        for run in runs.map(<[_]>::concat) {
            if run.len() <= self.burst * usize::from(FAR_MORE) + BURST_SLACK {
                run.iter()
                    .for_each(|place| verdicts[*place] = Verdict::Routine);
            }
        }
        find_backlog(all, places, verdicts);
        // A deployment deletes its keys and writes them again, unless it fails in between.
        let missing = places
            .iter()
            .rev()
            .take_while(|place| all[**place].is_missing)
            .count();
        let (earlier, last) = places.split_at(places.len() - missing);
        let returned = earlier
            .iter()
            .filter(|place| !all[**place].is_missing)
            .count();
        if missing > 1 && returned > places.len() * 3 / 4 {
            last.iter()
                .for_each(|place| verdicts[*place] = Verdict::Doubtful);
        }
    }

    fn of(all: &[Removal], places: &[usize]) -> Option<Self> {
        let mut began = all[*places.first()?].request.revision;
        let generations = places.chunk_by(|_, next| {
            let is_same = all[*next].created < began;
            if !is_same {
                began = all[*next].request.revision;
            }
            is_same
        });
        let generations = generations.collect_vec();
        if generations.len() < GENERATIONS_MIN {
            return None;
        }
        let largest = generations
            .iter()
            .map(|places| bursts(all, places).map(<[_]>::len).max());
        let oldest = generations
            .iter()
            .map(|places| places.iter().map(|at| all[*at].age).max());
        let middle = generations.len() / 2;
        // A slow accident raises the ages of many generations, but the bursts of only a few.
        let high = generations.len() * 99 / 100 - 2;
        Some(Self {
            burst: largest.sorted().nth(high)??,
            age: oldest.sorted().nth(middle)??,
        })
    }
}

/// A queue reaches each key in its turn. An accident takes several keys with one request, or keys
/// that the application has passed over for younger ones.
fn find_backlog(all: &[Removal], places: &[usize], verdicts: &mut [Verdict]) {
    let mut youngest_routine = None;
    let revision = |place: &usize| all[*place].request.revision;
    for request in places.chunk_by(|one, next| revision(one) == revision(next)) {
        let place = request[0];
        let created = all[place].created;
        if verdicts[place] == Verdict::Routine {
            youngest_routine = youngest_routine.max(Some(created));
        } else if request.len() == 1 && youngest_routine.is_some_and(|routine| routine < created) {
            verdicts[place] = Verdict::Backlog;
        }
    }
}

/// The runs of deletions that neither a pause nor a creation interrupts.
fn bursts<'a>(all: &[Removal], places: &'a [usize]) -> impl Iterator<Item = &'a [usize]> {
    places.chunk_by(|one, next| {
        all[*one].last_creation == all[*next].last_creation
            && is_soon_after(&all[*one], &all[*next])
    })
}

pub(super) fn is_soon_after(one: &Removal, next: &Removal) -> bool {
    next.request.time.since(one.request.time) < BURST_PAUSE_MAX
}
