//! Applies an archive's log to a base, up to a target. IO.

use std::time::Duration;

use super::log::{Arrival, Log};
use super::past_state::PastState;
use crate::archive::catalog::{Catalog, Range};
use crate::archive::object::{Base, Object, Timeline};
use crate::archive::store::Store;
use crate::archive::target::Target;
use crate::archive::time::Timestamp;
use crate::etcd::ids::{RaftIndex, Revision};
use crate::etcd::version::Version;
use crate::exit::{Cause, Fatal};
use crate::pipeline::entry::{Entry, EntryError};
use crate::pipeline::resolve::{Change, DigestKey};
use crate::text::without_hints;

/// An instance that follows the primary confirms its log more often.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(3);

pub struct Reader {
    pub store: Store,
    pub catalog: Catalog,
    /// No restorable revision of any timeline is higher.
    pub revision_bound: Revision,
    /// Decides the entries that the recorded versions apply differently.
    version: Option<Version>,
    digest_key: DigestKey,
}

/// Where a roll forward has stopped.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub struct Reached {
    pub timeline: Timeline,
    pub revision: Revision,
    pub index: RaftIndex,
    /// The state contains no write after this time.
    pub time: Timestamp,
    /// Set if the instance was behind at the target: writes after this time may be missing.
    pub complete_until: Option<Timestamp>,
}

/// An applied entry.
pub(super) struct Step<'a> {
    pub(super) entry: &'a Entry,
    pub(super) change: &'a Change,
    pub(super) revision: Revision,
    pub(super) time: Timestamp,
    /// The entry may have been committed long before it arrived.
    pub(super) is_late: bool,
}

pub(super) type Visit<'a> = &'a mut dyn FnMut(Step<'_>) -> Result<(), Fatal>;

impl Reader {
    pub async fn open(
        store: Store,
        timeline: Option<Timeline>,
        version: Option<Version>,
    ) -> Result<Self, Fatal> {
        let mut catalog = store.list().await?;
        if catalog.timelines().is_empty() {
            return Err(store.not_found());
        }
        let revision_bound = catalog
            .ranges()
            .iter()
            .map(Range::revision_bound)
            .max()
            .unwrap_or_default();
        if let Some(timeline) = timeline {
            catalog.keep_only(timeline)?;
        }
        let digest_key = DigestKey::new(&std::array::from_fn(|_| fastrand::u8(..)));
        Ok(Self {
            store,
            catalog,
            revision_bound,
            version,
            digest_key,
        })
    }

    pub async fn state_at(&self, target: Target) -> Result<(PastState, Reached), Fatal> {
        let (range, base) = self.catalog.choose(target)?;
        let mut past = self.load(base).await?;
        let reached = self
            .roll(&mut past, (&range, base), (target, None), &mut |_| Ok(()))
            .await?;
        match target {
            Target::Revision(wanted) if wanted != reached.revision => {
                let detail = format!(": the log before it ends at revision {}", reached.revision);
                Err(self.catalog.not_restorable(target).with_detail(&detail))
            }
            Target::Latest | Target::Time(_) | Target::Revision(_) => Ok((past, reached)),
        }
    }

    pub(super) async fn load(&self, base: &Object<Base>) -> Result<PastState, Fatal> {
        Box::pin(PastState::load(&self.store, base, &self.digest_key)).await
    }

    /// Advances `past` from `base` to the target, the index `last` or the end of the range.
    pub(super) async fn roll(
        &self,
        past: &mut PastState,
        (range, base): (&Range<'_>, &Object<Base>),
        (target, last): (Target, Option<RaftIndex>),
        visit: Visit<'_>,
    ) -> Result<Reached, Fatal> {
        let is_done = |past: &PastState| {
            let at = past.state.position();
            target == Target::Revision(at.revision) || last == Some(at.index)
        };
        let mut log = Log::after(&self.store, range, base.content.index);
        let (mut time, mut complete_at, mut rules) = (base.content.time, base.content.time, None);
        let mut is_backlog = false;
        while !is_done(past)
            && let Some(Arrival {
                record,
                entries,
                versions,
                ..
            }) = log.next().await?
        {
            complete_at = complete_at.max(Timestamp(record.complete_at));
            is_backlog = record.is_backlog;
            if let Target::Time(wanted) = target
                && wanted.0 < record.time
            {
                time = wanted;
                break;
            }
            time = time.max(Timestamp(record.time));
            if rules.replace(versions) != Some(versions) {
                let versions = self
                    .version
                    .map_or_else(|| versions.candidates(), |it| vec![it]);
                let known = past.state.set_candidate_versions(&versions);
                known.map_err(|error| Fatal::new(Cause::Failed, error))?;
            }
            past.state
                .set_voters(usize::try_from(record.voters).unwrap_or(usize::MAX));
            let is_late = is_backlog || time.since(complete_at) > CONFIRMED_WITHIN;
            for (_, entry) in &entries {
                let (entry, change) = &apply(past, entry)?;
                let (revision, time) = (past.state.position().revision, Timestamp(record.time));
                visit(Step {
                    entry,
                    change,
                    revision,
                    time,
                    is_late,
                })?;
                if is_done(past) {
                    break;
                }
            }
        }
        let (at, is_behind) = (
            past.state.position(),
            is_backlog || time.since(complete_at) > CONFIRMED_WITHIN,
        );
        Ok(Reached {
            timeline: base.timeline,
            revision: at.revision,
            index: at.index,
            time,
            complete_until: (is_behind && !is_done(past)).then_some(complete_at),
        })
    }
}

fn apply<'a>(
    past: &mut PastState,
    entry: &'a Result<Entry, EntryError>,
) -> Result<(&'a Entry, Change), Fatal> {
    let revision = past.state.position().revision;
    // The errors' own hints are for a standby.
    let undecided = |error: String, remedy: &str| {
        let text = format!(
            "{}{remedy}; hint: --until-revision={revision} stops before this entry, and the times \
             from the next base on do not need it",
            without_hints(&error)
        );
        Fatal::new(Cause::Failed, text).with_id("archive-entry-undecided")
    };
    let entry = entry.as_ref();
    let entry = entry.map_err(|it| undecided(it.to_string(), "; hint: upgrade etcd-syncer"))?;
    let change = past.apply(entry)?.map_err(|error| {
        let remedy = "; hint: if you know that version, pass it as --primary-version";
        undecided(
            error.to_string(),
            if error.is_version_ambiguity() {
                remedy
            } else {
                ""
            },
        )
    })?;
    Ok((entry, change))
}
