//! Verifies an archive: rolls each base forward, and compares the result with the next base. IO.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_model::pipeline::plan::auth::Permissions;
use etcd_syncer_model::pipeline::resolve::AuthState;
use itertools::Itertools as _;

use super::loader::Loader;
use super::past_state::PastState;
use super::reader::Reader;
use super::replay::{Replay, Until};
use crate::catalog::Catalog;
use crate::holes::Hole;
use crate::note::Note;
use crate::object::{Base, Object, Timeline};
use crate::range::Range;
use crate::read_error::{Obstacle, ReadError};
use crate::run::Run;

/// Returns the problems. Continues after each with the next base.
pub async fn verify(reader: &Reader) -> Vec<Message> {
    let ranges = reader.catalog.ranges();
    let mut problems = Vec::new();
    for range in &ranges {
        let hole = reader.catalog.hole_before(&ranges, range);
        problems.extend(hole.and_then(|hole| report_hole(hole, range.first)));
        problems.extend(explain_doubted_bases(reader, range).await);
        let mut rolled: Option<PastState> = None;
        for (place, base) in range.bases.iter().enumerate() {
            let previous = rolled.take();
            let rolling = async {
                let mut replay = Replay::start(&reader.loader, **base).await?;
                replay.skipped = reader.catalog.unusable();
                let difference =
                    previous.and_then(|previous| difference(&previous, &replay.past, base));
                problems.extend(difference.map(|what| differs(base, Some(&what))));
                let next = range.bases.get(place + 1);
                let until = next.map_or(Until::End, |next| Until::Index(next.content.index));
                replay.roll(&range.segments, until).await?;
                Ok::<_, Fatal>(replay.past)
            };
            match rolling.await {
                Ok(past) => rolled = Some(past),
                Err(error) => problems.push(error),
            }
        }
    }
    let standings = reader.catalog.standings();
    for base in &reader.catalog.long_term {
        if standings[base].is_contradicted() {
            tracing::warn!("WARNING: {base} may be wrong, because two members contradict it");
        }
        match reader.loader.load(*base).await {
            Ok(_) => {}
            // The manual recommends a cold storage class for these bases.
            Err(failure) if matches!(failure.obstacle(), Obstacle::Cold(_)) => {
                tracing::warn!("WARNING: {base} is in cold storage, and was not verified");
            }
            Err(failure) => problems.push(failure.error),
        }
    }
    for end in reader.catalog.ends(&ranges) {
        problems.extend(reader.catalog.check_is_end(end).err());
    }
    for timeline in reader.catalog.timelines() {
        problems.extend(check_summary(reader, timeline).await.err());
    }
    let unknown = reader.catalog.unknown.iter().map(|name| {
        let name = name.in_quotes();
        message!["the archive contains the foreign object {name}", hint = "move it elsewhere"]
    });
    problems
        .into_iter()
        .map(|error| error.message)
        .dedup()
        .chain(reader.whole_catalog().plain_warning())
        .chain(unknown)
        .collect()
}

/// Fails if the timeline's summary describes segments that the store lacks, as in a copy that was
/// made while an instance was writing. The other commands would rely on those segments.
async fn check_summary(reader: &Reader, timeline: Timeline) -> Result<(), Fatal> {
    let Reader { store, catalog, .. } = reader;
    let Some(name) = catalog.summaries_of(timeline).last() else {
        return Ok(());
    };
    let Some(summary) = store.read_summary(timeline, name).await else {
        return Ok(());
    };
    let mut summarised = Catalog { bases: catalog.bases.clone(), ..Catalog::default() };
    summarised.take_chains(timeline, &summary, |_| false);
    // A run has the ID of its last segment. The ranges show a segment that is missing before that.
    for run in summarised.segments.iter().filter(|run| !catalog.tags.contains_key(&run.id())) {
        // The segment may have been stored since the listing.
        if !store.list_run(run).await?.iter().any(|segment| segment.id() == run.id()) {
            let path = store.note_path(&Note::Summary { timeline, name });
            let last = run.content.last;
            return Err(fatal![
                Cause::Failed,
                "the summary of timeline {timeline} describes a segment up to entry {last}, which \
                 is missing, so a restore may fail",
                hint = "if this archive is a copy, copy it again",
                hint = "or delete the summary, which is only a cache: the object {path} in the \
                        stream's directory"
            ]
            .with_id("archive-summary-ahead"));
        }
    }
    Ok(())
}

/// Names what differs in each base that the range does not use. That is a problem only while no
/// further member has shown that the log is right.
async fn explain_doubted_bases(reader: &Reader, range: &Range<'_>) -> Vec<Fatal> {
    let catalog = &reader.catalog;
    let unsettled = catalog.dispute(range.timeline()).map(|dispute| dispute.differing);
    let doubted = catalog
        .bases_of(range.timeline())
        .filter(|base| catalog.is_doubted(base.id()) && base.content.index <= range.last);
    let mut problems = Vec::new();
    for base in doubted {
        let Some(previous) = range.bases.iter().rfind(|agreed| **agreed < base) else {
            continue;
        };
        let problem =
            match compare_with_log(&reader.loader, **previous, &range.segments, *base).await {
                Ok(what) => differs(base, what.as_deref()),
                Err(failure) => failure.error,
            };
        if unsettled.iter().flatten().contains(base) {
            problems.push(problem);
        } else {
            tracing::warn!("WARNING: a base is not used: {}", problem.message.cause());
        }
    }
    problems
}

/// A missing base is only a warning, because an interrupted expiry leaves the same objects.
fn report_hole(hole: Hole, base: &Object<Base>) -> Option<Fatal> {
    let Some(entry) = hole.missing_entry else {
        let since = hole.from;
        tracing::warn!("WARNING: the log from {since} up to {base} has lost its base");
        return None;
    };
    Some(fatal![Cause::Failed, "the segment with entry {entry} is missing before {base}"])
}

/// Returns what differs between `base`, and `previous` with its log.
pub(crate) async fn compare_with_log(
    loader: &Loader,
    previous: Object<Base>,
    log: &[&Object<Run>],
    base: Object<Base>,
) -> Result<Option<String>, ReadError> {
    let mut replay = Replay::start(loader, previous).await?;
    replay.roll(log, Until::Index(base.content.index)).await?;
    replay.past.values = None;
    let stored = loader.load(base).await?;
    Ok(difference(&replay.past, &stored, &base))
}

fn difference(rolled: &PastState, stored: &PastState, base: &Object<Base>) -> Option<String> {
    let ours = &rolled.state;
    let theirs = &stored.state;
    let mut keys = ours.keys().chain(theirs.keys()).map(|(key, _)| key);
    let difference = if let Some(key) = keys.find(|key| ours.key(key) != theirs.key(key)) {
        format!("key {}", key.in_quotes())
    } else if ours.position().revision != theirs.position().revision {
        "the revision".to_owned()
    } else if base.timeline.is_watch() {
        // Only the keys of a watch are exact at each revision.
        return None;
    } else if !stored.is_of_etcd_3_4
        && ours.leases().map(|(id, _)| id).ne(theirs.leases().map(|(id, _)| id))
    {
        "the leases".to_owned()
    } else if comparable(ours.auth()) != comparable(theirs.auth()) {
        "the users or roles".to_owned()
    } else {
        return None;
    };
    Some(difference)
}

pub(crate) fn differs(base: &Object<Base>, what: Option<&str>) -> Fatal {
    let what = what.map(|what| format!(" in {what}")).unwrap_or_default();
    fatal![
        Cause::Failed,
        "{base} differs{what} from the previous base with its log",
        hint = "check whether the primary's members differ from each other"
    ]
    .with_id("archive-base-differs")
}

/// Omits what may differ between members: the salts of passwords, and how permissions are stored.
fn comparable(auth: &AuthState) -> impl PartialEq {
    let users = auth.users().iter().map(|(name, user)| (name, &user.roles));
    let roles = auth.roles().iter();
    let roles = roles.map(|(name, role)| (name, Permissions::of(role.permissions())));
    (auth.is_enabled(), users.collect_vec(), roles.collect_vec())
}
