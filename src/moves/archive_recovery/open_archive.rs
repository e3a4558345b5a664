//! Opens the archive for a failover, and describes what the operator should know beforehand.

use std::time::Duration;

use etcd_syncer_archive::read::{LastState, LaterWrites, ResponseLimits, Successor, timeline_of};
use etcd_syncer_archive::write::{Counted, SpooledWrites, last_spooled};
use etcd_syncer_archive::{Store, Timeline};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, RecordedLearner};
use tokio::time::{Instant, sleep};

use super::recover_state::{Candidate, accepts_state, candidates, index_in};
use crate::context::clusters::Clusters;
use crate::report::promotion::ArchiveEnd;

/// The limits are short, because clients are waiting. A store that has responded once may have
/// writes, which are worth a few retries.
const RECOVERY_LIMITS: ResponseLimits =
    ResponseLimits { first: Duration::from_secs(3), later: Duration::from_secs(10) };
const PREFLIGHT_LIMITS: ResponseLimits =
    ResponseLimits { first: Duration::from_secs(2), later: Duration::from_secs(2) };
/// A running instance stores an entry within this time.
const UPLOADED_WITHIN: Duration = Duration::from_secs(5);
const READ_SPOOL_EVERY: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// Reports the store's own error at once.
    Preflight,
    /// Retries a failing store until the time limit.
    Recovery,
}

pub(super) struct OpenArchive {
    pub(super) writes: LaterWrites,
    pub(super) successor: Option<Successor>,
}

fn store_of(clusters: &Clusters) -> Result<Option<Store>, Fatal> {
    let url = clusters.recovery.archive.clone();
    let opened = url.map(|url| url.open_even_without_key(&clusters.stream));
    opened.transpose()
}

/// `None` if no archive is configured.
pub(super) async fn open(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
    purpose: Purpose,
) -> Result<Option<OpenArchive>, Fatal> {
    let Some(store) = store_of(clusters)? else {
        return Ok(None);
    };
    let (store, limits) = match purpose {
        Purpose::Preflight => (store, PREFLIGHT_LIMITS),
        Purpose::Recovery => (store.retrying(), RECOVERY_LIMITS),
    };
    let writes = LaterWrites::open(store, checkpoint, limits).await?;
    let successor = writes.restored_successor(checkpoint.revision).await?;
    Ok(Some(OpenArchive { writes, successor }))
}

/// What a failover shows in advance, because nothing can be recovered once the standby is open.
#[derive(Default)]
pub(crate) struct ArchiveFindings {
    pub(crate) end: Option<ArchiveEnd>,
    /// When the last entry arrived that the archive has and the standby lacks.
    pub(crate) last_arrival: Option<Timestamp>,
    pub(crate) warnings: Vec<Message>,
}

/// Nothing can be recovered to a fenced standby, so this fails if the archive or the spool is ahead
/// of one, and an abort would allow a recovery.
pub(crate) async fn check_archive(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
    is_fenced: bool,
) -> Result<ArchiveFindings, Fatal> {
    let mut warnings = Vec::new();
    // The spool comes first, so that an upload between the two checks escapes neither.
    let spooled = read_spool(clusters).unwrap_or_else(|warning| {
        warnings.push(warning);
        Vec::new()
    });
    let not_uploaded = spool_warning(&spooled, checkpoint);
    let mut last_arrival = None;
    let searching = async {
        let Some(archive) = open(clusters, checkpoint, Purpose::Preflight).await? else {
            return Ok(Vec::new());
        };
        let restored = archive.successor;
        warnings.extend(restored.map(|successor| successor_warning(clusters, successor)));
        let mut readable = Vec::new();
        for candidate in archive.candidates(checkpoint).await? {
            last_arrival = last_arrival.max(candidate.remainder.last_arrival());
            match archive.check_keys(&candidate) {
                Ok(()) => readable.push(candidate),
                Err(error) => warnings.push(key_warning(&candidate, checkpoint, error)),
            }
        }
        Ok(readable)
    };
    let later = searching.await.unwrap_or_else(|error| {
        warnings.push(unavailable_warning(&error));
        Vec::new()
    });
    let ends = later.iter().map(|candidate| end_of(candidate, checkpoint));
    let mut end = ends.max_by_key(|end| (end.revision, end.is_exact));
    let is_ahead = end.is_some() || not_uploaded.is_some();
    let cause = "an earlier command has ended replication without the archive's later entries";
    if is_fenced && is_ahead && !clusters.recovery.accepts_loss && clusters.group.can_abort() {
        return Err(fatal![
            Cause::Failed,
            "{cause}",
            hint = "to recover them, run ",
            Command::syncer("promote --abort"),
            ", and then this command again",
            hint = "to continue without them, pass --accept-loss"
        ]
        .with_id("archive-ahead"));
    }
    if let Some(lost) = end.take_if(|_| is_fenced) {
        warnings.push(message!["{cause}", restore_hint(clusters, Some(lost.timeline), None)]);
    }
    if !is_fenced && !clusters.recovery.accepts_loss {
        let doubts = later.iter().filter_map(|candidate| standing_warning(candidate.state?));
        let doubts = Vec::from_iter(doubts);
        end = end.map(|end| ArchiveEnd { has_shown_doubt: !doubts.is_empty(), ..end });
        warnings.extend(doubts);
    }
    warnings.extend(not_uploaded);
    Ok(ArchiveFindings { end, last_arrival, warnings })
}

/// Reads [`ArchiveFindings::last_arrival`] again.
pub(super) async fn read_last_arrival(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
) -> Result<Option<Timestamp>, Fatal> {
    let Some(archive) = open(clusters, checkpoint, Purpose::Preflight).await? else {
        return Ok(None);
    };
    let candidates = archive.candidates(checkpoint).await?.into_iter();
    Ok(candidates.filter_map(|candidate| candidate.remainder.last_arrival()).max())
}

fn end_of(candidate: &Candidate, checkpoint: &Checkpoint) -> ArchiveEnd {
    let timeline = candidate.remainder.timeline;
    let last = candidate.remainder.last;
    // An entry creates at most one revision.
    let entries = index_in(timeline, checkpoint).distance_to(last);
    let bound = Revision(checkpoint.revision.0.saturating_add_unsigned(entries));
    let bound = candidate.state.map_or(bound, |state| bound.min(state.revision_bound));
    let certain = candidate.certain_revision();
    ArchiveEnd {
        timeline,
        last,
        revision: bound.max(certain),
        is_exact: bound <= certain,
        has_shown_doubt: false,
    }
}

/// Only the replay shows whether the standby needs the state, so the warning has a condition.
fn standing_warning(state: LastState) -> Option<Message> {
    const CONDITION: &str =
        "if the archived writes cannot be replayed to their end, as after a gap";
    Some(match state.check_standing().transpose()? {
        Ok(doubt) => message!["{CONDITION}, the standby gets a state that MAY BE WRONG: {doubt}"],
        Err(refusal) => message!["{CONDITION}, THE REST WILL NOT BE RECOVERED, because ", refusal],
    })
}

fn key_warning(candidate: &Candidate, checkpoint: &Checkpoint, error: Fatal) -> Message {
    let end = end_of(candidate, checkpoint);
    let count = index_in(end.timeline, checkpoint).distance_to(end.last);
    let amount = amount_of(count, end.timeline);
    message![
        "THE STANDBY LACKS {amount} that the archive has, and that will not be recovered: ",
        error
    ]
}

/// Counts writes as the timeline does.
pub(super) fn amount_of(count: u64, timeline: Timeline) -> String {
    let unit = if timeline.is_watch() { "revision" } else { "entry" };
    pluralize(count, unit)
}

fn unavailable_warning(error: &Fatal) -> Message {
    message![
        "writes that only the archive has may be lost: ",
        error.message.cause(),
        hint = "if the standby was not in sync, repair the access to the archive first"
    ]
}

/// The pending uploads of the instance on this host.
fn read_spool(clusters: &Clusters) -> Result<Vec<SpooledWrites>, Message> {
    let data_dir = clusters.instance_data_dir.as_ref();
    let Some(data_dir) = data_dir.filter(|_| clusters.recovery.archive.is_some()) else {
        return Ok(Vec::new());
    };
    let shown = data_dir.display();
    last_spooled(data_dir, Counted::Data)
        .map_err(|error| message!["cannot check {shown} for pending uploads: {error}"])
}

/// The pending uploads, after a routine upload has had its time if the standby needs it.
pub(super) async fn await_upload(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
) -> Result<Vec<SpooledWrites>, Message> {
    if clusters.recovery.accepts_loss {
        return read_spool(clusters);
    }
    poll_while_ahead(checkpoint, || read_spool(clusters)).await
}

async fn poll_while_ahead(
    checkpoint: &Checkpoint,
    read: impl Fn() -> Result<Vec<SpooledWrites>, Message>,
) -> Result<Vec<SpooledWrites>, Message> {
    let deadline = Instant::now() + UPLOADED_WITHIN;
    loop {
        let spooled = read()?;
        if spool_warning(&spooled, checkpoint).is_none() || Instant::now() >= deadline {
            return Ok(spooled);
        }
        sleep(READ_SPOOL_EVERY).await;
    }
}

/// The warning about writes that have reached neither the standby nor the store.
pub(super) fn spool_warning(spooled: &[SpooledWrites], checkpoint: &Checkpoint) -> Option<Message> {
    let is_ahead = spooled.iter().any(|writes| {
        writes.timeline.cluster == checkpoint.primary
            && writes.last > index_in(writes.timeline, checkpoint)
    });
    is_ahead.then(|| {
        message![
            "THE STANDBY LACKS ENTRIES that the instance has not uploaded to the archive yet",
            hint = "to recover them, run the instance until its status shows no pending upload, \
                    and then this command again"
        ]
    })
}

/// True if the archive has a state with which a half-installed snapshot can be completed.
pub(crate) async fn archive_can_complete(clusters: &Clusters, checkpoint: &Checkpoint) -> bool {
    if clusters.recovery.accepts_loss || !accepts_state(checkpoint) {
        return false;
    }
    let finding = async {
        let Some(archive) = open(clusters, checkpoint, Purpose::Recovery).await? else {
            return Ok::<_, Fatal>(false);
        };
        let mut found = archive.candidates(checkpoint).await?;
        found.retain(|candidate| candidate.is_related && archive.check_keys(candidate).is_ok());
        let mut states = found.into_iter().filter_map(|candidate| candidate.state);
        Ok(states.any(|state| state.check_standing().is_ok()))
    };
    finding.await.unwrap_or_else(|error| {
        tracing::warn!("cannot complete the snapshot from the archive: {error}");
        false
    })
}

impl OpenArchive {
    /// The timelines from which a failover would try to recover writes.
    async fn candidates(&self, checkpoint: &Checkpoint) -> Result<Vec<Candidate>, Fatal> {
        if self.is_abandoned() {
            return Ok(Vec::new());
        }
        candidates(&self.writes, checkpoint).await
    }

    fn check_keys(&self, candidate: &Candidate) -> Result<(), Fatal> {
        self.writes.check_keys(&candidate.remainder, candidate.state)
    }

    /// True if the later writes may include the accident that a restore has undone.
    pub(super) fn is_abandoned(&self) -> bool {
        self.successor.is_some_and(|successor| successor.has_diverged)
    }
}

pub(super) fn successor_warning(clusters: &Clusters, successor: Successor) -> Message {
    let cluster = successor.timeline.cluster;
    message![
        "THE STANDBY LACKS ALL WRITES of cluster {cluster}, which was restored from the primary's \
         data",
        restore_hint(clusters, Some(successor.timeline), None)
    ]
}

pub(super) fn unchecked_warning(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
    error: &Fatal,
) -> Message {
    message![
        "cannot tell whether the archive has writes that the standby lacks: ",
        error.message.cause(),
        restore_hint(clusters, known_log(checkpoint), None)
    ]
}

/// Without the learner's ID, as in a seed that has replicated nothing, only the store has the name.
fn known_log(checkpoint: &Checkpoint) -> Option<Timeline> {
    let has_log = checkpoint.source.traits().has_raft_index;
    let has_learner = matches!(checkpoint.member, RecordedLearner::Member(_));
    (has_log && has_learner).then(|| timeline_of(checkpoint))
}

/// The hint is empty if the archive's options are invalid, which the warning then says.
/// `until` is for a timeline that cannot be read to its end.
pub(super) fn restore_hint(
    clusters: &Clusters,
    timeline: Option<Timeline>,
    until: Option<Revision>,
) -> Message {
    let Ok(Some(store)) = store_of(clusters) else {
        return Message::default();
    };
    let key_file = store.key_file().map(|file| file.path.display());
    let Some(timeline) = timeline else {
        let mut list = Command::syncer("archive")
            .option("archive", &store.location)
            .option("stream", &clusters.stream);
        if let Some(path) = key_file {
            list = list.option("archive-key-file", path);
        }
        return message![hint = "find the primary's last timeline for a restore with ", list];
    };
    let mut restore = Command::syncer("restore")
        .arg("archived.db")
        .option("archive", &store.location)
        .option("stream", &clusters.stream)
        .option("timeline", timeline);
    if let Some(path) = key_file {
        restore = restore.option("archive-key-file", path);
    }
    match until {
        Some(revision) => message![
            hint = "get the last intact state with ",
            restore.option("until-revision", revision)
        ],
        None => message![hint = "get the primary's last state with ", restore],
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
    use etcd_syncer_model::pipeline::scope::Prefixes;

    use super::*;

    #[test]
    fn a_timeline_is_suggested_only_if_its_learner_is_recorded() {
        for (member, is_known) in [
            (RecordedLearner::None, false),
            (RecordedLearner::Diverged, false),
            (RecordedLearner::Member(MemberId(2)), true),
        ] {
            let checkpoint = Checkpoint {
                member,
                ..Checkpoint::initial(ClusterId(1), [0; 32], Prefixes::default())
            };
            assert_eq!(known_log(&checkpoint).is_some(), is_known, "{member:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failover_waits_briefly_and_only_for_an_upload_that_it_needs() {
        let primary = ClusterId(1);
        let checkpoint = Checkpoint {
            revision: Revision(5),
            ..Checkpoint::initial(primary, [0; 32], Prefixes::default())
        };
        let soon = 4 * READ_SPOOL_EVERY;
        let never = Duration::MAX;
        for (cluster, last, uploaded_after, wait) in [
            (primary, 6, soon, soon),
            (primary, 6, never, UPLOADED_WITHIN),
            (primary, 5, never, Duration::ZERO),
            (ClusterId(2), 6, never, Duration::ZERO),
        ] {
            let writes = SpooledWrites {
                timeline: Timeline::of_watch(cluster, 1),
                last: RaftIndex(last),
                time: Timestamp(0),
            };
            let began = Instant::now();
            let spooled = || Vec::from_iter((began.elapsed() < uploaded_after).then_some(writes));
            let left = poll_while_ahead(&checkpoint, || Ok(spooled())).await;
            assert_eq!(began.elapsed(), wait, "{writes:?}");
            assert_eq!(left.unwrap(), spooled());
        }
    }
}
