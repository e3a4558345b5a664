//! The JSON schema of `/status`, which the `status` command, the web page and the metrics all read.
//! Pure.
//!
//! `status` must read an instance of the previous release, so a new field has `serde(default)`
//! until the release after it.

use std::collections::BTreeMap;

use etcd_syncer_base::text::Message;
use etcd_syncer_model::pipeline::Tally;
use etcd_syncer_replica::standby::OrderedStatus;
use serde::{Deserialize, Serialize};

use super::application_endpoint::ApplicationEndpointPage;
use super::archive::ArchivePage;
use super::certificates::CertificatesPage;
use super::events::EventPage;
use super::members::MemberPage;
use super::phase::PhaseName;
use super::promotion::PromotionPage;
use super::scope_keys::KeysPage;
use super::sites::SitePage;
use super::snapshot::SnapshotPage;
use super::source::SourcePage;
use super::standby_space::SpacePage;
use super::state::Verdict;
use super::users::UsersPage;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    pub version: String,
    pub stream: String,
    pub verdict: Verdict,
    /// What would keep a failover, a takeover or a recovery from working.
    pub failover_risks: Vec<RiskPage>,
    pub source: SourcePage,
    /// The replicated keys and their names in the standby, written as command-line options.
    pub scope: String,
    /// The number of keys in scope in each cluster.
    pub scope_keys: KeysPage,
    pub phase: PhaseName,
    /// The reason for the delay while waiting, joining or contacting.
    pub waiting_for: Option<Message>,
    /// The stable identifier of `waiting_for`.
    pub waiting_for_id: Option<String>,
    pub halted: Option<HaltedPage>,
    /// Set in the phases `promoting` and `promoted`.
    pub promotion: Option<PromotionPage>,
    /// Empty unless the sites have names.
    pub sites: Vec<SitePage>,
    /// Null without `--application-endpoint`.
    pub application_endpoint: Option<ApplicationEndpointPage>,
    /// Why this instance is not ready; `None` if it is.
    pub not_ready: Option<Message>,
    /// Why the standby is not verified to be in sync; `None` if it is.
    pub not_in_sync: Option<Message>,
    /// The stable identifier of `not_in_sync`.
    pub not_in_sync_id: Option<String>,
    /// The last successful comparison of revisions, if the primary's client URLs are known.
    pub proof: Option<ProofPage>,
    /// The primary's error message, while it rejects the login of that comparison.
    pub primary_login_error: Option<Message>,
    /// The connections that use TLS.
    pub certificates: Vec<CertificatesPage>,
    /// When the page was built, in seconds since the Unix epoch by the instance's clock.
    pub unix_time: f64,
    pub uptime_seconds: f64,
    /// In hexadecimal.
    pub primary_cluster_id: Option<String>,
    /// In hexadecimal.
    pub standby_cluster_id: Option<String>,
    /// The host and port of each cluster's first configured client URL.
    pub primary_host: Option<String>,
    pub standby_host: Option<String>,
    /// The configured client URLs of both clusters.
    pub endpoints: Vec<String>,
    /// True if a passive instance is running, as far as the active one knows.
    pub has_passive_instance: bool,
    /// The etcd versions that the primary's voters run, lowest first. With several versions,
    /// members may apply an entry differently.
    pub primary_releases: Vec<String>,
    /// The learner's member id in the primary, in hexadecimal.
    pub member_id: Option<String>,
    /// This instance's peer URL.
    pub url: String,
    /// The primary's members, including the learner with the URLs of all its instances.
    pub members: Vec<MemberPage>,
    /// True if the learner was promoted to a voter, which must be undone.
    pub is_voter: bool,
    /// True if the primary is frozen for a switchover.
    pub is_frozen: bool,
    pub raft: RaftPage,
    /// How far the standby is behind.
    pub lag: LagPage,
    /// The data that would be lost if the primary were lost now.
    pub loss: LossPage,
    /// How long this instance could be down without needing a snapshot; `None` if unknown.
    pub headroom: Option<HeadroomPage>,
    /// `None` if the quota is disabled or unknown.
    pub standby_space: Option<SpacePage>,
    pub revision: RevisionPage,
    pub batches: BatchesPage,
    pub entries: BTreeMap<String, Tally>,
    /// Indexes of entries on which members of the primary may disagree. The standby follows the
    /// majority; compare the members.
    pub disagreements: Vec<u64>,
    /// The last comparison of the standby's keys with their expected state.
    pub check: Option<CheckPage>,
    /// The interval between such comparisons; `None` if they are disabled.
    pub check_every_seconds: Option<f64>,
    /// Writes of other clients to the replicated keys in the standby.
    pub stray_writes: etcd_syncer_replica::StrayStatus,
    /// Live keys and leases of the primary, without etcd-syncer's own keys.
    pub primary_state: StatePage,
    /// The latest snapshot that was received.
    pub snapshot: Option<SnapshotPage>,
    pub transport: TransportPage,
    /// Why writes to the standby are failing, if they are.
    pub standby_trouble: Option<Message>,
    /// The stable identifier of `standby_trouble`.
    pub standby_trouble_id: Option<String>,
    /// `None` if ordered writes are off, or unusable without `--standby-peer-urls`.
    pub ordered_writes: Option<OrderedStatus>,
    /// True if the standby is behind because it gets no ordered writes.
    #[serde(default)]
    pub needs_ordered_writes: bool,
    /// Users and roles of the standby, once the primary has any.
    pub standby_users: Option<UsersPage>,
    /// `None` without `--archive`.
    pub archive: Option<ArchivePage>,
    /// The warning that the configuration file has changed since the instance read it.
    pub changed_settings: Option<Message>,
    /// The commands that the messages above suggest, ready to be pasted.
    pub commands: Vec<String>,
    /// Recent events, newest first.
    pub events: Vec<EventPage>,
}

impl Page {
    /// The lag, unless it is unknown.
    pub fn known_lag(&self) -> Option<&LagPage> {
        self.lag.unknown.is_none().then_some(&self.lag)
    }

    /// The archive, if the instance has no standby.
    pub fn only_archive(&self) -> Option<&ArchivePage> {
        self.archive.as_ref().filter(|archive| !archive.has_standby)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RiskPage {
    /// The name of the check that has failed.
    pub check: String,
    pub text: Message,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LagPage {
    /// Entries known to be committed in the primary that are not yet in the standby.
    pub entries: u64,
    /// Seconds since the oldest of these entries was known to be committed.
    pub seconds: f64,
    /// Why the lag is unknown; `None` if it is known. While it is unknown, `entries` is at least 1,
    /// and `seconds` falls back to the time since the last contact with the primary.
    pub unknown: Option<Message>,
}

/// The last time that a member of the primary had the replicated revision at the same index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProofPage {
    pub index: u64,
    pub revision: i64,
    /// In hexadecimal.
    pub member: String,
    pub seconds_ago: f64,
}

/// The unreplicated writes, which would be lost with the primary.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LossPage {
    /// `None` if unknown.
    pub entries: Option<u64>,
    /// The approximate size of the entries.
    pub bytes: Option<u64>,
    /// The entries were written within this many seconds before now.
    pub seconds: Option<f64>,
    /// Why the loss is unknown, or why everything would be lost.
    pub unknown: Option<Message>,
    /// True if the standby cannot be promoted.
    pub is_everything: bool,
}

/// How long the primary's leader would retain the entries for an instance that stops now. An
/// instance that returns later needs a snapshot first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeadroomPage {
    /// At least this many more entries can be written before a snapshot is needed.
    pub entries: u64,
    /// The time to write them at the last minute's rate; `None` while nothing is written.
    pub seconds: Option<f64>,
    /// The write rate of the last minute.
    pub entries_per_second: Option<f64>,
}

/// A comparison of the standby's keys with their expected state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckPage {
    pub keys: usize,
    /// Keys that another client had changed.
    pub differed: usize,
    /// Changed keys that could not be repaired.
    pub left: usize,
    pub seconds_ago: f64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HaltedPage {
    /// The error, where it occurred, and the remedy.
    pub reason: Message,
    /// The stable identifier of `reason`.
    pub id: Option<String>,
    pub exit_code: u8,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RaftPage {
    pub received: u64,
    /// Last index that is both received and committed.
    pub committed: u64,
    /// Highest commit index that a leader has sent.
    pub leader_commit: u64,
    /// Last index whose effect was evaluated.
    pub applied: u64,
    /// Last index whose effect is in the standby.
    pub durable: u64,
    /// Up to this index, the standby has every change to a key. Entries after `durable` are
    /// buffered until the next revision.
    pub covered: u64,
    /// Highest index acknowledged to a leader.
    pub acknowledged: u64,
    pub term: u64,
    /// The leader's member id, in hexadecimal.
    pub leader: Option<String>,
    /// Seconds since the last contact with a leader.
    pub last_heard_seconds: Option<f64>,
    /// The commit index that the primary's members report, if their client URLs are known.
    pub primary_index: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RevisionPage {
    /// The primary's revision at the durable index.
    pub primary: i64,
    /// The primary's compact revision at that index; -1 before the first compaction.
    pub primary_compact: i64,
    /// The standby's revision after the last batch.
    pub standby: i64,
    /// The revision at which the standby was last compacted; 0 for never.
    pub standby_compact: i64,
    /// True if the standby preserves the primary's revisions. Its revision is lower while padding
    /// revisions remain to be written.
    pub is_aligned: bool,
    /// True if the standby's revision is so far below the primary's that a move cannot raise it.
    /// The move then refuses until all clients are stopped.
    pub is_too_far_below: bool,
    /// Keys with a lease whose create revision nevertheless differs in the standby. Locks and
    /// elections that use these keys would be lost in a switchover.
    pub strayed_keys: usize,
    /// The first and last revision in which the standby's history differs from the primary's.
    pub merged: Option<[i64; 2]>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BatchesPage {
    pub written: u64,
    /// Transactions sent for these batches, including retries.
    pub attempts: u64,
    pub last: BatchPage,
    /// The maximum of each figure over all batches.
    pub largest: BatchPage,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BatchPage {
    /// Entries of the primary.
    pub entries: usize,
    /// Operations on keys.
    pub ops: usize,
    /// Approximate size of keys and values.
    pub bytes: usize,
    /// Seconds until the batch was confirmed to be in the standby.
    pub txn_seconds: f64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatePage {
    pub keys: usize,
    pub leases: usize,
    /// Entries that are waiting to be evaluated.
    pub queued_entries: usize,
    /// The size of the ledger in the standby.
    pub ledger_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TransportPage {
    /// Bytes received and not yet in the standby.
    pub held_bytes: usize,
    /// Bytes received from the primary, by channel.
    pub received_bytes: BTreeMap<String, u64>,
    /// Raft streams that this instance reads from members.
    pub streams_dialled: u64,
    /// Raft streams that members read from this instance.
    pub streams_served: u64,
    pub rejects_sent: u64,
    /// Appends dropped because of the memory limit.
    pub appends_dropped: u64,
    /// Messages of a past term.
    pub messages_stale: u64,
    /// Messages that no etcd would send.
    pub messages_malformed: u64,
    /// Outgoing messages that the outbound filter blocked.
    pub messages_refused: u64,
}
