//! Recognises the deletions that an application makes all the time, as of finished jobs. Pure.
//!
//! An accident deletes what exists. An application keeps deleting keys that were created after its
//! earlier deletions, and each time that this happens, a new *generation* begins. After enough of
//! them, a deletion is routine unless it takes far more keys, or far older ones, than is usual.

use std::collections::HashMap;
use std::time::Duration;

use etcd_syncer_kubernetes::helm_release_of;
use itertools::Itertools as _;

use super::removal::Removal;
use crate::key_path::{collection, directory, name};

/// More than the accidents and undos of a bad night.
const GENERATIONS_MIN: usize = 5;
const FAR_MORE: u16 = 4;
const AGE_SLACK: Duration = Duration::from_secs(4);
const BURST_SLACK: usize = 4;
const BURST_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Routine,
    /// Unusually many or old keys, which were next in line, as when a queue drains its backlog.
    Backlog,
    /// Unusual, but among keys that are deleted routinely.
    Doubtful,
    Unusual,
}

/// Why Helm has deleted the record of a release. Each reason has its own routine.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum HelmAction {
    /// An upgrade deletes the oldest record before it creates the next.
    Prune,
    /// An uninstallation marks the newest record, and deletes it last.
    Uninstall,
}

/// Returns one element for each removal, which is `None` unless the key is a release's record.
fn helm_actions(all: &[Removal]) -> Vec<Option<HelmAction>> {
    let uninstalled = all
        .iter()
        .filter(|removal| removal.is_newest_record || removal.began_with_mark())
        .filter_map(|removal| Some((helm_release_of(&removal.key)?, removal)))
        .into_group_map();
    let action = |removal: &Removal| {
        let revision = removal.request.revision;
        let mut records = uninstalled.get(helm_release_of(&removal.key)?).into_iter().flatten();
        let is_uninstall = records.any(|newest| {
            newest.created < revision && newest.ended.is_none_or(|end| revision <= end)
        });
        Some(if is_uninstall { HelmAction::Uninstall } else { HelmAction::Prune })
    };
    all.iter().map(action).collect()
}

/// Returns one verdict for each removal.
pub(super) fn classify(all: &[Removal]) -> Vec<Verdict> {
    let mut verdicts = vec![Verdict::Unusual; all.len()];
    let actions = helm_actions(all);
    for kind_of_key in [collection, in_any_directory] {
        let mut series = HashMap::<_, Vec<usize>>::new();
        for (index, removal) in all.iter().enumerate() {
            let request = &removal.request;
            if verdicts[index] == Verdict::Unusual {
                let name = (&request.user, request.kind, actions[index], kind_of_key(&removal.key));
                series.entry(name).or_default().push(index);
            }
        }
        for indexes in series.values() {
            if let Some(usual) = Usual::of(all, indexes) {
                usual.classify(all, indexes, &mut verdicts);
            }
        }
    }
    verdicts
}

/// The key without the name of its directory, so that `jobs/alpha/state` equals `jobs/beta/state`.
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
    fn classify(&self, all: &[Removal], indexes: &[usize], verdicts: &mut [Verdict]) {
        let age_max = self.age * u32::from(FAR_MORE) + AGE_SLACK;
        let young =
            indexes.iter().copied().filter(|index| all[*index].age <= age_max).collect_vec();
        let bursts = bursts(all, &young).collect_vec();
        // New keys keep arriving while a script deletes the old ones.
        let runs = bursts.chunk_by(|previous, next| {
            previous.len() > 2 * self.burst
                && is_soon_after(&all[previous[previous.len() - 1]], &all[next[0]])
        });
        assign(verdicts, indexes, Verdict::Doubtful);
        for run in runs.map(<[_]>::concat) {
            if run.len() <= self.burst * usize::from(FAR_MORE) + BURST_SLACK {
                assign(verdicts, &run, Verdict::Routine);
            }
        }
        find_backlog(all, indexes, verdicts);
        // A deployment deletes its keys and writes them again, unless it fails in between.
        let missing = indexes.iter().rev().take_while(|index| all[**index].is_missing).count();
        let (earlier, last) = indexes.split_at(indexes.len() - missing);
        let returned = earlier.iter().filter(|index| !all[**index].is_missing).count();
        if missing > 1 && returned > indexes.len() * 3 / 4 {
            assign(verdicts, last, Verdict::Doubtful);
        }
    }

    fn of(all: &[Removal], indexes: &[usize]) -> Option<Self> {
        let mut began = all[*indexes.first()?].request.revision;
        let generations = indexes
            .chunk_by(|_, next| {
                let is_same = all[*next].created < began;
                if !is_same {
                    began = all[*next].request.revision;
                }
                is_same
            })
            .collect_vec();
        if generations.len() < GENERATIONS_MIN {
            return None;
        }
        let largest = generations.iter().map(|indexes| bursts(all, indexes).map(<[_]>::len).max());
        let oldest =
            generations.iter().map(|indexes| indexes.iter().map(|index| all[*index].age).max());
        let middle = generations.len() / 2;
        // A slow accident raises the ages of many generations, but the bursts of only a few.
        let high = generations.len() * 99 / 100 - 2;
        Some(Self { burst: largest.sorted().nth(high)??, age: oldest.sorted().nth(middle)?? })
    }
}

fn assign(verdicts: &mut [Verdict], indexes: &[usize], verdict: Verdict) {
    for index in indexes {
        verdicts[*index] = verdict;
    }
}

/// A queue reaches each key in its turn. An accident takes several keys with one request, or keys
/// that the application has passed over for younger ones.
fn find_backlog(all: &[Removal], indexes: &[usize], verdicts: &mut [Verdict]) {
    let mut youngest_routine = None;
    let revision = |index: &usize| all[*index].request.revision;
    for request in indexes.chunk_by(|previous, next| revision(previous) == revision(next)) {
        let index = request[0];
        let created = all[index].created;
        if verdicts[index] == Verdict::Routine {
            youngest_routine = youngest_routine.max(Some(created));
        } else if request.len() == 1 && youngest_routine.is_some_and(|routine| routine < created) {
            verdicts[index] = Verdict::Backlog;
        }
    }
}

/// The runs of deletions that neither a pause nor a creation interrupts.
fn bursts<'a>(all: &[Removal], indexes: &'a [usize]) -> impl Iterator<Item = &'a [usize]> {
    indexes.chunk_by(|previous, next| {
        all[*previous].last_creation == all[*next].last_creation
            && is_soon_after(&all[*previous], &all[*next])
    })
}

pub(super) fn is_soon_after(previous: &Removal, next: &Removal) -> bool {
    next.request.time.since(previous.request.time) < BURST_PAUSE_MAX
}
