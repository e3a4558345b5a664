//! Opens an archive for a command, and reads the state at a target. IO.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::loader::{Loader, Progress};
use super::past_state::PastState;
use super::replay::{Reached, Replay, Until};
use crate::archive::catalog::Catalog;
use crate::archive::object::{Base, Object, Timeline};
use crate::archive::range::Range;
use crate::archive::store::Store;
use crate::archive::target::{Choice, Target};
use crate::etcd::ids::Revision;
use crate::etcd::version::Version;
use crate::exit::Fatal;

pub struct Reader {
    pub store: Store,
    pub catalog: Catalog,
    /// No restorable revision of any timeline is higher.
    pub revision_bound: Revision,
    pub(super) loader: Loader,
}

impl Reader {
    /// `version` decides the entries that the recorded versions apply differently.
    pub async fn open(
        store: Store,
        timeline: Option<Timeline>,
        version: Option<Version>,
    ) -> Result<Self, Fatal> {
        let store = store.patient();
        let mut catalog = store.list().await?;
        if catalog.timelines().is_empty() {
            return Err(store.not_found());
        }
        let revision_bound = catalog.ranges().iter().map(Range::revision_bound).max();
        if let Some(timeline) = timeline {
            catalog.keep_only(timeline)?;
        }
        Ok(Self {
            loader: Loader::for_command(store.clone(), version),
            store,
            catalog,
            revision_bound: revision_bound.unwrap_or_default(),
        })
    }

    #[must_use]
    pub fn progress(&self) -> Arc<Progress> {
        Arc::clone(&self.loader.progress)
    }

    pub async fn state_at(&self, target: Target) -> Result<(PastState, Reached), Fatal> {
        let choice = self.catalog.choose(target)?;
        let timeline = choice.range.timeline();
        if self.catalog.ends(&self.catalog.ranges()).len() > 1 {
            tracing::warn!(
                "the archive contains several clusters, and this state is that of timeline \
                 {timeline}"
            );
        }
        let until = match target {
            Target::Revision(revision) => Until::Revision(revision),
            Target::Latest | Target::Time(_) => choice.moment.map_or(Until::End, Until::Moment),
        };
        self.loader
            .progress
            .total
            .store(bytes_to_read(&choice), Ordering::Relaxed);
        let mut replay = Box::pin(self.start(choice.base)).await?;
        let reached = Reached {
            is_time_ambiguous: choice.is_time_ambiguous,
            ..replay.roll(&choice.range.segments, until).await?
        };
        match target {
            Target::Revision(wanted) if wanted != reached.revision => {
                let detail = format!(": the log before it ends at revision {}", reached.revision);
                Err(self.catalog.not_restorable(target).with_detail(&detail))
            }
            Target::Latest | Target::Time(_) | Target::Revision(_) => Ok((replay.past, reached)),
        }
    }

    pub(super) async fn start(&self, base: &Object<Base>) -> Result<Replay, Fatal> {
        let mut replay = Replay::start(&self.loader, *base).await?;
        replay.skipped = self.catalog.unusable();
        replay.may_omit_users = true;
        Ok(replay)
    }
}

/// An upper bound, if the target is a revision.
fn bytes_to_read(choice: &Choice<'_>) -> u64 {
    let needed = choice
        .moment
        .map_or(usize::MAX, |moment| moment.segments_needed);
    let log = choice.range.segments.iter().take(needed);
    let log = log.filter(|segment| segment.content.last >= choice.base.content.index);
    choice.base.bytes + log.map(|segment| segment.bytes).sum::<u64>()
}
