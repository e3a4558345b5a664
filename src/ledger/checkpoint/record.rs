//! The checkpoint: the record in the standby that says up to which entry the standby holds the
//! primary's effects. Pure.

use prost::Message as _;
use raft::eraftpb::ConfState;

use super::{Deletion, Holder, Merged, Place, Source};
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Revision, Term};
use crate::etcd::pb::checkpointpb;
use crate::etcd::version::Version;
use crate::pipeline::Span;
use crate::pipeline::plan::{Origin, Update};
use crate::pipeline::scope::{Prefixes, Rewrite};

/// The layout this version writes. It reads those of all releases before it, too.
const FORMAT: u32 = 5;
/// It does not say which revisions were merged.
const FORMAT_WITHOUT_MERGED: u32 = 4;
/// The keys of the standby have leases in it.
const FORMAT_WITH_LEASES: u32 = 3;

/// What a standby says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub source: Source,
    /// The cluster that is replicated.
    pub primary: ClusterId,
    /// Our member in it.
    pub member: MemberId,
    /// The standby holds the effects of exactly the entries up to here; 0 before the first.
    pub index: RaftIndex,
    /// Term of the entry there.
    pub term: Term,
    /// Of the same one; none if only a snapshot of it was seen.
    pub fingerprint: Option<Fingerprint>,
    /// The primary's voters at that index.
    pub voters: Vec<MemberId>,
    /// The primary's learners at that index.
    pub learners: Vec<MemberId>,
    /// The primary's revision at that index.
    pub revision: Revision,
    /// The primary's compact revision there, -1 before the first compaction.
    pub compact_revision: Revision,
    /// What is going on.
    pub phase: Phase,
    /// The process that wrote this record, drawn at random when it started.
    pub writer: u64,
    /// Number of the batch among those of that writer, from 1; 0 for the first contact.
    pub batch: u64,
    /// Where the primary's state at the index is kept.
    pub ledger: Place,
    /// Set while keys of the standby may still have leases, as an older version gave them. The
    /// lease named here may have ended there already, with its keys.
    pub detaching: Option<LeaseId>,
    /// Which keys are replicated, and under which names.
    pub scope: Prefixes,
    /// When it was written, in seconds since 1970; 0 if that is not known.
    pub time: u64,
    /// The releases of etcd that may apply the next entry, unless a member starts before it.
    pub releases: Option<Span>,
    /// Set if the primary was frozen at that index, for a switch-over: the member of its alarms.
    /// The standby has all its keys and leases then, as long as it stays so.
    pub frozen: Option<MemberId>,
    /// The replica that wrote it; none if something else did, such as a replay.
    pub holder: Option<Holder>,
    /// The standby has the primary's revisions: it was restored from a database of the primary, and
    /// gets one transaction for each revision.
    pub aligned: bool,
    /// The standby held the entries up to here before it was emptied, and does not yet again; else
    /// 0.
    pub held_before: RaftIndex,
    /// Keys of the next entry may be gone already. It comes first for the next writer.
    pub deletion: Option<Deletion>,
    /// A snapshot is to be compared with the standby's own keys, which are whole until then.
    pub resync: bool,
    /// Where the history of an aligned standby is not the primary's.
    pub merged: Option<Merged>,
    /// The revision of an aligned standby that this record is meant to get, until
    /// [`Checkpoint::landed_at`] has seen which one it got.
    pub meant_for: Option<i64>,
}

/// What a stream is doing with its standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Following the log: the standby is consistent at the checkpoint's index.
    Streaming,
    /// A snapshot of the primary is being installed, or must be: the standby is somewhere between
    /// the checkpoint's index and the snapshot's, and not consistent.
    Installing {
        /// The snapshot's index; 0 if none is known yet.
        index: RaftIndex,
        /// Term of the entry there.
        term: Term,
        /// What to compare the snapshot with.
        basis: Basis,
    },
}

impl Phase {
    /// A snapshot must be compared with the standby's own keys, and none is known yet.
    pub const BY_CONTENT: Self = Self::Installing {
        index: RaftIndex(0),
        term: Term(0),
        basis: Basis::Content,
    };
}

/// Where it is known from what a standby holds while a snapshot is being installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The ledger, which is kept up to date with each key that is written.
    Ledger,
    /// The standby's own keys: of some the ledger knows nothing.
    Content,
    /// The ledger, and the snapshot's history is replayed in order: the standby holds the primary's
    /// keys as they were at the checkpoint's revision.
    Revisions,
}

/// Why a record cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are no record.
    #[error("the checkpoint does not decode; it was damaged or written by something else")]
    Bytes,
    /// A layout of another version of this program.
    #[error(
        "the checkpoint has format {format}, written by etcd-syncer {}, and this is {}, which reads \
         formats {FORMAT_WITH_LEASES} to {FORMAT}",
        if version.is_empty() { "of an unknown version" } else { version },
        env!("CARGO_PKG_VERSION")
    )]
    Format {
        /// Its format.
        format: u32,
        /// The version that wrote it, where it says so.
        version: String,
    },
    /// A phase that this version does not know.
    #[error("the checkpoint is in phase {0}, which this version does not know")]
    Phase(u32),
    /// A field that this version does not know.
    #[error("the checkpoint holds fields that this version does not know")]
    Unknown,
}

const STREAMING: u32 = 1;
const INSTALLING_BY_LEDGER: u32 = 2;
const INSTALLING_BY_CONTENT: u32 = 3;
const INSTALLING_BY_REVISIONS: u32 = 4;

/// In the place of our member id.
const OF_ANOTHER_HISTORY: MemberId = MemberId(u64::MAX);

impl Checkpoint {
    /// Of a standby that holds nothing of the primary yet, and that nobody has written to. The
    /// ledger is empty, and its digests are made with `digest_key`.
    #[must_use]
    pub fn beginning(primary: ClusterId, digest_key: [u8; 32], scope: Prefixes) -> Self {
        Self {
            source: Source::Raft,
            primary,
            member: MemberId(0),
            index: RaftIndex(0),
            term: Term(0),
            voters: Vec::new(),
            learners: Vec::new(),
            revision: Revision(1),
            compact_revision: Revision(-1),
            phase: Phase::Streaming,
            writer: 0,
            batch: 0,
            ledger: Place::empty(digest_key),
            detaching: None,
            scope,
            time: 0,
            releases: None,
            frozen: None,
            holder: None,
            aligned: false,
            fingerprint: None,
            held_before: RaftIndex(0),
            deletion: None,
            resync: false,
            merged: None,
            meant_for: None,
        }
    }

    /// Moves it past an update.
    pub fn advance(&mut self, update: &Update) {
        match update.origin {
            Origin::Entry(term, fingerprint) => {
                (self.term, self.fingerprint) = (term, Some(fingerprint))
            }
            Origin::Installed(term) => {
                (self.term, self.fingerprint) = (term, None);
                (self.phase, self.releases) = (Phase::Streaming, None);
            }
            Origin::History => {
                self.revision = update.position.revision;
                return self.install_by(Basis::Revisions);
            }
            Origin::Difference => return self.install_by(Basis::Ledger),
            Origin::Correction => return,
        }
        self.index = update.position.index;
        self.revision = update.position.revision;
        self.compact_revision = update.position.compact_revision;
        self.frozen = update.frozen;
        if let Some(members) = &update.members {
            self.set_members(members);
        }
        if self.held_before <= self.index {
            self.held_before = RaftIndex(0);
        }
    }

    fn install_by(&mut self, basis: Basis) {
        let (index, term) = match self.phase {
            _ if self.is_by_content() => return,
            Phase::Installing { index, term, .. } => (index, term),
            Phase::Streaming => (RaftIndex(0), Term(0)),
        };
        self.phase = Phase::Installing { index, term, basis };
    }

    /// The primary has these members from now on.
    pub fn set_members(&mut self, members: &ConfState) {
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
        self.voters = ids(&members.voters);
        self.learners = ids(&members.learners);
    }

    /// Notes that the primary has another history than the standby: whatever process comes next,
    /// and as whichever member, does not go on by itself.
    pub fn disown(&mut self) {
        self.member = OF_ANOTHER_HISTORY;
    }

    #[must_use]
    pub fn is_disowned(&self) -> bool {
        self.member == OF_ANOTHER_HISTORY
    }

    /// Has the next process that follows the primary compare a snapshot with the standby's own
    /// keys.
    pub fn wants_resync(&mut self) {
        if self.is_whole() {
            self.resync = true;
        } else {
            self.phase = Phase::BY_CONTENT;
        }
    }

    /// Notes that the transaction from the primary's revision `from` to this checkpoint, which gets
    /// the standby's revision `at`, gives an aligned standby another history.
    pub fn note_merged(&mut self, from: Revision, at: i64) {
        if self.aligned {
            self.merged = Some(Merged::between(from, self.revision, at).with(self.merged));
        }
    }

    /// The record got this revision of the standby. If it was meant for another one, a foreign
    /// write has shifted the history.
    pub fn landed_at(&mut self, at: i64) {
        if let Some(meant) = self.meant_for.take().filter(|meant| *meant != at) {
            self.note_merged(Revision(meant - 1), at);
        }
    }

    /// True if the primary still serves revisions that an aligned standby has merged.
    #[must_use]
    pub fn lacks_history(&self) -> bool {
        self.merged
            .is_some_and(|merged| self.compact_revision < merged.hidden_by())
    }

    /// True if a snapshot is being compared with the standby's own keys, or must be.
    #[must_use]
    pub fn is_by_content(&self) -> bool {
        match self.phase {
            Phase::Installing { basis, .. } => basis == Basis::Content,
            Phase::Streaming => false,
        }
    }

    /// True if the standby holds the primary's keys as they were at one moment, so that it can be
    /// promoted.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        match self.phase {
            Phase::Installing { basis, .. } => basis == Basis::Revisions,
            Phase::Streaming => true,
        }
    }

    /// The record as it is stored.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect();
        let target = match self.phase {
            Phase::Streaming => (RaftIndex(0), Term(0)),
            Phase::Installing { index, term, .. } => (index, term),
        };
        let record = checkpointpb::Checkpoint {
            format: FORMAT,
            source: self.source.encode(),
            primary_cluster_id: self.primary.0,
            member_id: self.member.0,
            index: self.index.0,
            term: self.term.0,
            members: Some(checkpointpb::Members {
                voters: ids(&self.voters),
                learners: ids(&self.learners),
            }),
            revision: self.revision.0,
            compact_revision: self.compact_revision.0,
            phase: match self.phase {
                Phase::Streaming => STREAMING,
                Phase::Installing { basis, .. } => match basis {
                    Basis::Ledger => INSTALLING_BY_LEDGER,
                    Basis::Content => INSTALLING_BY_CONTENT,
                    Basis::Revisions => INSTALLING_BY_REVISIONS,
                },
            },
            writer: self.writer,
            batch: self.batch,
            ledger: Some(self.ledger.encode()),
            target_index: target.0.0,
            target_term: target.1.0,
            ending_lease: self.detaching.unwrap_or_default().0,
            scope: encode_scope(&self.scope),
            crc: 0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            detaching: u32::from(self.detaching.is_some()),
            time: self.time,
            releases: self
                .releases
                .map_or_else(Vec::new, |Span { lowest, highest }| {
                    vec![lowest.to_string(), highest.to_string()]
                }),
            frozen_by: self.frozen.unwrap_or_default().0,
            holder: self.holder.as_ref().map(Holder::encode),
            aligned: u32::from(self.aligned),
            fingerprint: self.fingerprint.map(|Fingerprint(number)| number),
            held_before: self.held_before.0,
            deletion: self.deletion.as_ref().map(Deletion::encode),
            resync: u32::from(self.resync),
            merged: self.merged.map(Merged::encode),
            meant_for: self.meant_for.unwrap_or_default(),
        };
        let crc = checksum(&record);
        checkpointpb::Checkpoint { crc, ..record }.encode_to_vec()
    }

    /// Reads a stored record.
    ///
    /// # Errors
    /// [`Error`] for anything that this version did not write.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let mut record = checkpointpb::Checkpoint::decode(bytes).map_err(|_| Error::Bytes)?;
        let format = record.format;
        if !(FORMAT_WITH_LEASES..=FORMAT).contains(&format) {
            let version = record.version;
            return Err(Error::Format { format, version });
        }
        if record.encoded_len() != bytes.len() {
            return Err(Error::Unknown);
        }
        let crc = std::mem::take(&mut record.crc);
        if checksum(&record) != crc {
            return Err(Error::Bytes);
        }
        let installing = |basis| Phase::Installing {
            index: RaftIndex(record.target_index),
            term: Term(record.target_term),
            basis,
        };
        let phase = match record.phase {
            STREAMING => Phase::Streaming,
            INSTALLING_BY_LEDGER => installing(Basis::Ledger),
            INSTALLING_BY_CONTENT => installing(Basis::Content),
            INSTALLING_BY_REVISIONS => installing(Basis::Revisions),
            other => return Err(Error::Phase(other)),
        };
        let merged = decode_merged(&record);
        let ledger = Place::decode(&record.ledger.ok_or(Error::Bytes)?)?;
        let members = record.members.ok_or(Error::Bytes)?;
        let ids = |members: Vec<u64>| members.into_iter().map(MemberId).collect();
        Ok(Self {
            source: Source::decode(record.source),
            primary: ClusterId(record.primary_cluster_id),
            member: MemberId(record.member_id),
            index: RaftIndex(record.index),
            term: Term(record.term),
            voters: ids(members.voters),
            learners: ids(members.learners),
            revision: Revision(record.revision),
            compact_revision: Revision(record.compact_revision),
            phase,
            writer: record.writer,
            batch: record.batch,
            ledger,
            detaching: (record.detaching != 0 || format == FORMAT_WITH_LEASES)
                .then_some(LeaseId(record.ending_lease)),
            scope: record.scope.map(decode_scope).unwrap_or_default(),
            time: record.time,
            releases: decode_releases(&record.releases)?,
            frozen: Some(MemberId(record.frozen_by)).filter(|member| member.0 != 0),
            holder: record.holder.map(Holder::decode),
            aligned: record.aligned != 0,
            fingerprint: record.fingerprint.map(Fingerprint),
            held_before: RaftIndex(record.held_before),
            deletion: record.deletion.as_ref().map(Deletion::decode).transpose()?,
            resync: record.resync != 0,
            merged,
            meant_for: Some(record.meant_for).filter(|revision| *revision != 0),
        })
    }
}

fn decode_merged(record: &checkpointpb::Checkpoint) -> Option<Merged> {
    if record.format <= FORMAT_WITHOUT_MERGED && record.aligned != 0 {
        let (first, last) = (Revision(1), Revision(record.revision));
        return Some(Merged { first, last });
    }
    record.merged.map(Merged::decode)
}

fn decode_releases(releases: &[String]) -> Result<Option<Span>, Error> {
    let [lowest, highest] = releases else {
        return releases.is_empty().then_some(None).ok_or(Error::Unknown);
    };
    let release = |text: &str| Version::parse(text).ok_or(Error::Unknown);
    let (lowest, highest) = (release(lowest)?, release(highest)?);
    Ok(Some(Span { lowest, highest }))
}

/// Of a record without one.
fn checksum(record: &checkpointpb::Checkpoint) -> u32 {
    crc32c::crc32c(&record.encode_to_vec())
}

fn encode_scope(scope: &Prefixes) -> Option<checkpointpb::Scope> {
    let Prefixes {
        include,
        exclude,
        rewrite,
    } = scope;
    let rewrite = rewrite.iter().map(|Rewrite { from, to }| {
        let (from, to) = (from.clone(), to.clone());
        checkpointpb::Rewrite { from, to }
    });
    (*scope != Prefixes::default()).then(|| checkpointpb::Scope {
        include: include.clone(),
        exclude: exclude.clone(),
        rewrite: rewrite.collect(),
    })
}

fn decode_scope(scope: checkpointpb::Scope) -> Prefixes {
    let rewrite = scope.rewrite.into_iter();
    Prefixes {
        include: scope.include,
        exclude: scope.exclude,
        rewrite: rewrite
            .map(|checkpointpb::Rewrite { from, to }| Rewrite { from, to })
            .collect(),
    }
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
