//! Recognises the deletions that an application makes all the time, as of finished jobs. Pure.
//!
//! An accident deletes what exists. An application keeps deleting keys that were created after its
//! earlier deletions, and each time that this happens, a new *generation* begins. After enough of
//! them, a deletion is routine unless it takes far more keys, or far older ones, than is usual.

use std::collections::BTreeMap;
use std::time::Duration;

use itertools::Itertools as _;

use super::removals::Removal;
use crate::command::archive::key_path::collection;

/// More than the accidents and undos of a bad night.
const GENERATIONS_MIN: usize = 5;
const FAR_MORE: u16 = 4;
const AGE_SLACK: Duration = Duration::from_secs(4);
const BURST_SLACK: usize = 4;
const BURST_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Has one element for each removal.
pub(super) fn find(all: &[Removal]) -> Vec<bool> {
    let mut series = BTreeMap::<_, Vec<usize>>::new();
    for (place, removal) in all.iter().enumerate() {
        let request = &removal.request;
        let name = (&request.user, request.kind, collection(&removal.key));
        series.entry(name).or_default().push(place);
    }
    let mut is_routine = vec![false; all.len()];
    for places in series.values() {
        let Some(usual) = Usual::of(all, places) else {
            continue;
        };
        let age_max = usual.age * u32::from(FAR_MORE) + AGE_SLACK;
        for burst in bursts(all, places) {
            let young = burst.iter().filter(|place| all[**place].age <= age_max);
            if young.clone().count() <= usual.burst * usize::from(FAR_MORE) + BURST_SLACK {
                young.for_each(|place| is_routine[*place] = true);
            }
        }
    }
    is_routine
}

/// The largest burst and the oldest key of a typical generation.
struct Usual {
    burst: usize,
    age: Duration,
}

impl Usual {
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
        Some(Self {
            burst: largest.sorted().nth(middle)??,
            age: oldest.sorted().nth(middle)??,
        })
    }
}

/// The runs of deletions that neither a pause nor a creation interrupts.
fn bursts<'a>(all: &[Removal], places: &'a [usize]) -> impl Iterator<Item = &'a [usize]> {
    places.chunk_by(|one, next| {
        let pause = all[*next].request.time.since(all[*one].request.time);
        all[*one].last_creation == all[*next].last_creation && pause < BURST_PAUSE_MAX
    })
}
