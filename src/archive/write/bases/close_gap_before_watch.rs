//! Closes the gap between the end of the archive and a new watch. IO.
//!
//! A watch that catches up would delay the primary's writes. The missed revisions are therefore
//! read from the MVCC history of the watch's first base. That base is named for the revision at
//! which the archive ends, and the later revisions are stored as segments.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};
use etcd_syncer_base::etcd::pb::archivepb::{LeaseTtl, Record};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::snapshot::{self, Contents, DbFile, RevisionChanges};

use crate::encoding::{Encoder, StoredSegment};
use crate::object::{Base, Object, Segment, Timeline};
use crate::read::{Loader, Replay, Until, events_of};
use crate::read_error::ReadError;
use crate::segment;
use crate::write::inventory::Inventory;

const SEGMENT_BYTES: usize = 4 << 20;
/// The limit for the segments of the missed revisions, which are kept in memory. A larger gap
/// remains open.
const BACKLOG_BYTES_MAX: usize = 256 << 20;

/// The revisions between the end of the archive and the first segment of a new watch.
#[derive(Clone, Debug)]
pub(super) struct ArchiveGap {
    /// The cluster with which the archive ends.
    cluster: ClusterId,
    /// The last archived revision.
    revision: Revision,
    /// The time at which the archive ends.
    time: Timestamp,
    /// The watch's first segment.
    watched: Object<Segment>,
    stream: String,
}

/// The last promotion of a cluster.
struct LastPromotion {
    revision: Revision,
    /// The checkpoint up to which the cluster had replicated its former primary.
    replicated: Checkpoint,
}

/// The revision for which the base should be named, if its history reaches back that far.
struct WantedStart {
    revision: Revision,
    /// True if the state at `revision` is the state with which the archive ends.
    is_contiguous: bool,
}

/// Returns the gap before the timeline. Returns `None` unless the timeline is a watch without a
/// base, and the archive has an earlier base.
pub(super) async fn find_gap(
    inventory: &Inventory,
    loader: &Loader,
    timeline: Timeline,
) -> Option<ArchiveGap> {
    loop {
        let failure = match try_find_gap(inventory, loader, timeline).await {
            Ok(gap) => return gap,
            Err(failure) => failure,
        };
        // The loop ends, because a handled failure does not recur: either the usable part of the
        // archive is now shorter, or the next replay keeps the values that an entry needs.
        if let Err(error) = inventory.handle_read_failure(failure).await {
            tracing::warn!(%error, "cannot read the end of the archive, so a gap may precede the \
                                    watch");
            return None;
        }
    }
}

async fn try_find_gap(
    inventory: &Inventory,
    loader: &Loader,
    timeline: Timeline,
) -> Result<Option<ArchiveGap>, ReadError> {
    if !timeline.is_watch() || inventory.catalog.borrow().has_base(timeline) {
        return Ok(None);
    }
    let catalog = inventory.catalog.borrow().clone();
    let usable = catalog.usable_ranges();
    let ends = catalog.ends(&usable).into_iter();
    let end = ends.max_by_key(|end| (end.timeline().cluster == timeline.cluster, end.until));
    let watched = catalog.segments_of(timeline).next().and_then(Object::segment);
    let Some((end, watched)) = end.zip(watched) else {
        return Ok(None);
    };
    let mut revision = end.certain_revision();
    if revision < end.revision_bound() {
        // Replay the log, because the names do not show its last revision. As in a restore, a later
        // segment's etcd version may apply to earlier entries.
        let ranges = catalog.ranges();
        let whole = ranges.iter().find(|range| range.bases.contains(&end.last_base()));
        let mut replay = Replay::start(loader, *end.last_base()).await?;
        let log = &whole.unwrap_or(end).segments;
        revision = replay.roll(log, Until::Index(end.last)).await?.revision;
    }
    Ok(Some(ArchiveGap {
        cluster: end.timeline().cluster,
        revision,
        time: end.until,
        watched,
        stream: inventory.store.stream.clone(),
    }))
}

impl ArchiveGap {
    /// Moves `base` back as far as the archive needs and the snapshot's history allows. Returns the
    /// segments between the base and the watch.
    pub(super) fn close(
        &self,
        base: &mut Base,
        database: &DbFile,
        contents: &Contents,
        encoder: &Encoder,
    ) -> io::Result<Vec<StoredSegment>> {
        let promotion = self.find_last_promotion(database, contents)?;
        let Some(wanted) = self.wanted_start(promotion) else {
            return Ok(Vec::new());
        };
        let revision = wanted.revision.max(contents.compaction.revision());
        if revision > contents.revision {
            return Ok(Vec::new());
        }
        let Some(segments) = self.backlog_after(revision, database, contents, encoder)? else {
            return Ok(Vec::new());
        };
        base.revision = revision;
        base.index = RaftIndex(revision.0.unsigned_abs());
        if wanted.is_contiguous && revision == wanted.revision {
            base.time = base.time.min(self.time);
        }
        Ok(segments)
    }

    /// Returns the revision to which the base should move back. Returns `None` if the watched
    /// cluster is neither the archived cluster nor a promoted standby.
    fn wanted_start(&self, promotion: Option<LastPromotion>) -> Option<WantedStart> {
        let is_same_cluster = self.cluster == self.watched.timeline.cluster;
        match promotion {
            // The watched cluster was promoted. Its revisions from before the promotion are a
            // standby's, and must not be archived as the primary's.
            Some(LastPromotion { revision, replicated }) if !is_same_cluster => {
                // Only a freeze shows that the primary accepted no write after the archive's end.
                let is_same_state =
                    replicated.frozen.is_some() && replicated.revision <= self.revision;
                let is_contiguous = replicated.primary == self.cluster && is_same_state;
                Some(WantedStart { revision, is_contiguous })
            }
            Some(LastPromotion { revision, .. }) if revision > self.revision => {
                Some(WantedStart { revision, is_contiguous: false })
            }
            _ if is_same_cluster => {
                Some(WantedStart { revision: self.revision, is_contiguous: true })
            }
            _ => None,
        }
    }

    fn find_last_promotion(
        &self,
        database: &DbFile,
        contents: &Contents,
    ) -> io::Result<Option<LastPromotion>> {
        let open = contents.keys.find(&reserved::open_key(&self.stream));
        let record = contents.keys.find(&reserved::checkpoint_key(&self.stream));
        let Some((open, record)) = open.zip(record) else {
            return Ok(None);
        };
        let record = snapshot::value(database, record.value)
            .map_err(|error| snapshot::DatabaseError::from(error).into_io())?;
        let promotion = StreamRecord::decode(&record).ok().and_then(StreamRecord::promotion);
        Ok(promotion.map(|promotion| LastPromotion {
            revision: open.created,
            replicated: promotion.checkpoint,
        }))
    }

    /// Encodes the revisions between `after` and the watch as segments. Returns `None` if they
    /// exceed `BACKLOG_BYTES_MAX`, or if the snapshot lacks one of them.
    fn backlog_after(
        &self,
        after: Revision,
        database: &DbFile,
        contents: &Contents,
        encoder: &Encoder,
    ) -> io::Result<Option<Vec<StoredSegment>>> {
        let mut backlog = Backlog {
            watched: self.watched,
            encoder: encoder.clone(),
            ttls: contents.leases.iter().map(|lease| (lease.id.0, lease.ttl)).collect(),
            leased_keys: BTreeMap::new(),
            first: after,
            last: after,
            frames: Vec::new(),
            segments: Vec::new(),
            bytes: 0,
        };
        let mut result = Ok(());
        let read = snapshot::revisions(database, Revision(0), |changes| {
            let is_missed = changes.revision.0.unsigned_abs() <= self.watched.content.after.0;
            if is_missed && result.is_ok() && backlog.bytes <= BACKLOG_BYTES_MAX {
                result = backlog.add(changes);
            }
        });
        read.map_err(snapshot::DatabaseError::into_io)?;
        result.and_then(|()| backlog.end_segment())?;
        let is_complete = backlog.last.0.unsigned_abs() >= self.watched.content.after.0;
        Ok(is_complete.then_some(backlog.segments))
    }
}

/// Collects the missed revisions into segments.
struct Backlog {
    watched: Object<Segment>,
    encoder: Encoder,
    /// The TTL of each lease in the snapshot, by its ID.
    ttls: BTreeMap<i64, i64>,
    /// The keys that are attached to a lease in `ttls`, as of the last revision that was read.
    leased_keys: BTreeMap<Bytes, i64>,
    /// `frames` has the revisions after `first`, up to `last`.
    first: Revision,
    last: Revision,
    frames: Vec<u8>,
    segments: Vec<StoredSegment>,
    bytes: usize,
}

impl Backlog {
    /// Updates `leased_keys`. Returns the leases that the events' keys have or had, and that still
    /// exist.
    fn track_leases(&mut self, events: &[KeyValue]) -> Vec<LeaseTtl> {
        let mut ids = BTreeSet::new();
        for event in events {
            ids.extend(self.leased_keys.remove(&event.key));
            if self.ttls.contains_key(&event.lease) {
                self.leased_keys.insert(event.key.clone(), event.lease);
                ids.insert(event.lease);
            }
        }
        let with_ttl = |id| Some(LeaseTtl { id, seconds: *self.ttls.get(&id)? });
        ids.into_iter().filter_map(with_ttl).collect()
    }

    /// Appends the revision if it directly follows `last`. For any other revision, only the leases
    /// are tracked.
    fn add(&mut self, changes: RevisionChanges) -> io::Result<()> {
        let revision = changes.revision;
        let events = events_of(changes);
        let leases = self.track_leases(&events);
        if revision.0 != self.last.0 + 1 {
            return Ok(());
        }
        let record = Record {
            time: self.watched.content.time.0,
            after: self.last.0.unsigned_abs(),
            leases,
            events,
            is_backlog: true,
            ..Record::default()
        };
        self.frames.extend(segment::framed(&record));
        self.last = revision;
        if self.frames.len() >= SEGMENT_BYTES { self.end_segment() } else { Ok(()) }
    }

    fn end_segment(&mut self) -> io::Result<()> {
        if self.frames.is_empty() {
            return Ok(());
        }
        let frames = std::mem::take(&mut self.frames);
        let content = Segment {
            after: RaftIndex(self.first.0.unsigned_abs()),
            last: RaftIndex(self.last.0.unsigned_abs()),
            ..self.watched.content
        };
        let timeline = self.watched.timeline;
        let stored = self.encoder.encode_segment(timeline, content, &frames)?;
        self.first = self.last;
        self.bytes += stored.content.len();
        self.segments.push(stored);
        Ok(())
    }
}
