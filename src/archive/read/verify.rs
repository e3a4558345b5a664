//! Verifies an archive: rolls each base forward, and compares the result with the next base. IO.

use itertools::Itertools as _;

use super::past_state::PastState;
use super::roll_forward::Reader;
use crate::archive::catalog::Range;
use crate::archive::object::{Base, Object};
use crate::archive::target::Target;
use crate::exit::{Cause, Fatal};
use crate::pipeline::resolve::AuthState;
use crate::text::{Escape as _, Message};

/// Returns the problems. Continues after each with the next base.
pub async fn verify(reader: &Reader) -> Vec<Message> {
    let (ranges, mut problems) = (reader.catalog.ranges(), Vec::new());
    for range in &ranges {
        problems.extend(find_lost_segments(&ranges, range));
        let mut rolled = None;
        for (place, base) in range.bases.iter().enumerate() {
            let loaded = reader.load(base).await;
            if let (Some(rolled), Ok(loaded)) = (rolled.take(), &loaded) {
                problems.extend(compare(&rolled, loaded, base).err());
            }
            match async { roll_to_next(reader, loaded?, range, place).await }.await {
                Ok(past) => rolled = Some(past),
                Err(error) => problems.push(error),
            }
        }
    }
    problems.extend(
        ranges
            .last()
            .and_then(|it| reader.catalog.check_is_end(it).err()),
    );
    let unknown = reader.catalog.unknown.iter().map(|name| {
        let name = name.in_quotes();
        format!("the archive contains the foreign object {name}; hint: move it elsewhere").into()
    });
    problems
        .into_iter()
        .map(|it| it.message)
        .dedup()
        .chain(unknown)
        .collect()
}

fn find_lost_segments(ranges: &[Range<'_>], range: &Range<'_>) -> Option<Fatal> {
    let base = Some(range.first).filter(|it| !it.content.is_first)?;
    let earlier = ranges
        .iter()
        .filter(|it| it.first.timeline == base.timeline && it.first < base);
    let first = earlier.map(|it| it.last.next()).max()?;
    let text = format!("the segment with entry {first} is missing before {base}");
    Some(Fatal::new(Cause::Failed, text))
}

async fn roll_to_next(
    reader: &Reader,
    mut past: PastState,
    range: &Range<'_>,
    place: usize,
) -> Result<PastState, Fatal> {
    let end = (
        Target::Latest,
        range.bases.get(place + 1).map(|it| it.content.index),
    );
    reader
        .roll(&mut past, (range, range.bases[place]), end, &mut |_| Ok(()))
        .await?;
    Ok(past)
}

fn compare(rolled: &PastState, stored: &PastState, base: &Object<Base>) -> Result<(), Fatal> {
    let (ours, theirs) = (&rolled.state, &stored.state);
    let mut keys = ours.keys().chain(theirs.keys()).map(|it| it.0);
    let difference = if let Some(key) = keys.find(|it| ours.key(it) != theirs.key(it)) {
        format!("key {}", key.in_quotes())
    } else if ours.position().revision != theirs.position().revision {
        "the revision".to_owned()
    } else if stored.has_exact_leases
        && ours
            .leases()
            .map(|it| it.0)
            .ne(theirs.leases().map(|it| it.0))
    {
        "the leases".to_owned()
    } else if comparable(ours.auth()) != comparable(theirs.auth()) {
        "the users or roles".to_owned()
    } else {
        return Ok(());
    };
    let text = format!(
        "{base} differs in {difference} from the previous base with its log, so the states between \
         them may be wrong; hint: check whether the primary's members differ from each other"
    );
    Err(Fatal::new(Cause::Failed, text))
}

/// Omits what may differ between members: the salts of passwords, and the order of permissions.
fn comparable(auth: &AuthState) -> impl PartialEq {
    let users = auth.users().iter().map(|(name, user)| (name, &user.roles));
    let roles = auth.roles().iter().map(|(name, role)| {
        let permissions = role
            .permissions()
            .iter()
            .map(|it| (&it.key, &it.range_end, it.kind));
        (name, permissions.sorted().collect_vec())
    });
    (auth.is_enabled(), users.collect_vec(), roles.collect_vec())
}
