//! The figures that the status page shows, as JSON has them. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::certificates::CertificatesPage;
use super::events::EventPage;
use super::keys::KeysPage;
use super::leases::LeasesPage;
use super::members::MemberPage;
use super::promotion::PromotionPage;
use super::snapshot::SnapshotPage;
use super::source::SourcePage;
use super::users::UsersPage;
use crate::pipeline::Tally;
use crate::replica::standby::OrderedStatus;
use crate::text::Message;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    pub version: String,
    pub stream: String,
    #[serde(default)]
    pub source: SourcePage,
    /// Which keys it replicates and how they are named in the standby, as options say it.
    pub scope: String,
    /// How many keys that is on each side.
    #[serde(default)]
    pub scope_keys: KeysPage,
    /// `waiting` for the lock, `joining`, `contacting`, `installing`, `streaming`, `halted`,
    /// `promoting` or `promoted`.
    pub phase: String,
    /// The reason for the delay while waiting, joining or contacting.
    pub waiting_for: Option<Message>,
    pub halted: Option<HaltedPage>,
    /// Set in the phases `promoting` and `promoted`.
    #[serde(default)]
    pub promotion: Option<PromotionPage>,
    /// Why this process cannot do its job; none if it can.
    pub not_ready: Option<Message>,
    /// Why it is not proven that the standby follows the primary; none if it is.
    pub not_in_sync: Option<Message>,
    /// The last comparison of revisions that held, if the primary's client URLs are known.
    pub proof: Option<ProofPage>,
    /// The links that are protected by TLS.
    pub certificates: Vec<CertificatesPage>,
    /// When this was written, in seconds since 1970 by the clock of the process.
    #[serde(default)]
    pub unix_time: f64,
    pub uptime_seconds: f64,
    /// Cluster of the primary, in hexadecimal.
    pub primary_cluster_id: Option<String>,
    /// Cluster of the standby, in hexadecimal.
    pub standby_cluster_id: Option<String>,
    /// Releases of etcd that the primary's voters run, lowest first. Entries are read by the
    /// rules of the lowest one; with several, members may apply an entry differently.
    pub primary_releases: Vec<String>,
    /// Our member id in the primary, in hexadecimal.
    pub member_id: Option<String>,
    /// The peer URL of this process.
    #[serde(default)]
    pub url: String,
    /// The members of the primary, this learner among them with the URLs of all its replicas.
    #[serde(default)]
    pub members: Vec<MemberPage>,
    /// True if we were made a voter of the primary, which must be undone.
    pub is_voter: bool,
    /// True if the primary is frozen for a switch-over.
    pub is_frozen: bool,
    pub raft: RaftPage,
    /// How far the standby is behind. Only version 0.1.0 has none, where it cannot tell.
    pub lag: Option<LagPage>,
    /// The data that would be lost if the primary were lost now.
    #[serde(default)]
    pub loss: LossPage,
    /// How long the primary's log would wait for this process; none where that cannot be told.
    #[serde(default)]
    pub headroom: Option<HeadroomPage>,
    pub revision: RevisionPage,
    pub batches: BatchesPage,
    pub entries: BTreeMap<String, Tally>,
    /// Indexes of entries on which members of the primary may disagree. The standby follows the
    /// majority; compare the members.
    pub disagreements: Vec<u64>,
    /// The last comparison of the standby's keys with their expected state.
    #[serde(default)]
    pub check: Option<CheckPage>,
    /// How often there is to be one; none for never.
    #[serde(default)]
    pub check_every_seconds: Option<f64>,
    /// Writes of other clients to the replicated keys in the standby.
    #[serde(default)]
    pub stray_writes: crate::replica::StrayView,
    /// Live keys and leases of the primary.
    pub primary_state: StatePage,
    /// Older names for figures of leases that stand elsewhere, too.
    #[serde(default)]
    pub leases: LeasesPage,
    /// The latest snapshot that was received.
    pub snapshot: Option<SnapshotPage>,
    pub transport: TransportPage,
    /// Why the standby does not take a batch, if it does not.
    pub standby_trouble: Option<Message>,
    /// None without `--standby-peer-urls`.
    #[serde(default)]
    pub ordered_writes: Option<OrderedStatus>,
    /// Users and roles of the standby, once the primary has any.
    pub standby_users: Option<UsersPage>,
    /// The commands that the messages above suggest, ready to be pasted.
    #[serde(default)]
    pub commands: Vec<String>,
    /// Recent events, the latest first.
    #[serde(default)]
    pub events: Vec<EventPage>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LagPage {
    /// Entries committed in the primary that the standby lacks, as far as we know.
    pub entries: u64,
    /// Seconds since the oldest of them was known to be committed.
    pub seconds: f64,
    /// Why that cannot be told now; none if it can. Until then there is at least one entry, and the
    /// seconds count from when the primary was heard last.
    #[serde(default)]
    pub unknown: Option<Message>,
}

/// When a member of the primary last had the revision that the entries in the standby made.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProofPage {
    pub index: u64,
    pub revision: i64,
    /// In hexadecimal.
    pub member: String,
    pub seconds_ago: f64,
}

/// The data that the standby lacks, and that would be lost with the primary.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LossPage {
    /// Entries; none if that cannot be told.
    pub entries: Option<u64>,
    /// Their approximate size.
    pub bytes: Option<u64>,
    /// They were written within the last so many seconds.
    pub seconds: Option<f64>,
    /// Why it cannot be told, or why it is everything.
    pub unknown: Option<Message>,
}

/// How long the log of the primary's leader would wait for a process that stops now. A process that
/// comes back later needs a snapshot first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeadroomPage {
    /// Entries that may still be written until then, at least.
    pub entries: u64,
    /// How long that takes at the rate of the last minute; none while nothing is written.
    pub seconds: Option<f64>,
    /// That rate.
    pub entries_per_second: Option<f64>,
}

/// A comparison of the standby's keys with their expected state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckPage {
    pub keys: usize,
    /// Keys that another client had changed.
    pub differed: usize,
    /// Those of them that could not be mended.
    pub left: usize,
    pub seconds_ago: f64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HaltedPage {
    /// The error, its place, and the remedy.
    pub reason: Message,
    pub exit_code: u8,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RaftPage {
    pub received: u64,
    /// Last index committed and held here.
    pub committed: u64,
    /// Highest commit index that a leader spoke of.
    pub leader_commit: u64,
    /// Last index whose effect was worked out.
    pub applied: u64,
    /// Last index whose effect the standby holds.
    pub durable: u64,
    /// Up to here the standby lacks nothing that shows in a key.
    #[serde(default)]
    pub covered: u64,
    /// Highest index acknowledged to a leader.
    pub acknowledged: u64,
    pub term: u64,
    /// The leader's member id, in hexadecimal.
    pub leader: Option<String>,
    /// Seconds since a leader was heard.
    pub last_heard_seconds: Option<f64>,
    /// The primary's commit index by its own word, if its client URLs are known.
    pub primary_index: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RevisionPage {
    /// The primary's, at the durable index.
    pub primary: i64,
    /// The primary's compact revision there, -1 before the first compaction.
    pub primary_compact: i64,
    /// The standby's, after the last batch.
    pub standby: i64,
    /// Where the standby was compacted last, 0 for nowhere.
    pub standby_compact: i64,
    /// Whether the standby is to have the primary's revisions. It is behind by those that are owed.
    #[serde(default)]
    pub is_aligned: bool,
    /// Keys with a lease that the standby nevertheless created in other revisions: locks and
    /// elections by them would be lost in a switch-over.
    #[serde(default)]
    pub strayed_keys: usize,
    /// The first and the last revision in which its history is not the primary's.
    #[serde(default)]
    pub merged: Option<[i64; 2]>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BatchesPage {
    pub written: u64,
    /// Transactions sent for them.
    pub attempts: u64,
    pub last: BatchPage,
    /// The largest value of each figure.
    pub largest: BatchPage,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BatchPage {
    /// Entries of the primary.
    pub entries: usize,
    /// Operations on keys.
    pub ops: usize,
    /// Bytes of keys and values, about.
    pub bytes: usize,
    /// Seconds until the standby was known to hold it.
    pub txn_seconds: f64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatePage {
    pub keys: usize,
    pub leases: usize,
    /// Entries that wait to be worked out.
    pub queued_entries: usize,
    /// Bytes that it takes in the standby's ledger.
    pub ledger_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransportPage {
    /// Bytes received and not yet in the standby.
    pub held_bytes: usize,
    /// Bytes received from the primary, by channel.
    pub received_bytes: BTreeMap<String, u64>,
    /// Streams that we read.
    pub streams_dialled: u64,
    /// Streams that members read from us.
    pub streams_served: u64,
    pub rejects_sent: u64,
    /// Appends given up for want of memory.
    pub appends_dropped: u64,
    /// Messages of a past term.
    pub messages_stale: u64,
    /// Messages that no etcd would send.
    pub messages_malformed: u64,
    /// Messages of ours that the outbound filter held back.
    pub messages_refused: u64,
}
