//! Implements `etcd-syncer check`: compares the standby with the primary while clients write. The
//! submodules read pages, classify differences, compare leases and users, and run `--quick` and
//! `--repair`.
//!
//! Each page of the standby is read together with the checkpoint, which contains the primary's
//! revision for that page. The same range of the primary is then read at that revision. Every
//! mismatch is therefore a real difference, and neither cluster has to pause. Either cluster may
//! compact at any time, so each page uses its own pair of revisions.
//!
//! A quick comparison reads no values from the primary. The ledger has a digest of each of the
//! standby's values and the primary's revisions that wrote it, and the primary returns those
//! revisions in a keys-only response.

pub mod cli;
mod difference;
mod leases_and_users;
pub mod members;
mod quick;
mod reader;
mod repair;
mod shared_scope;
mod zookeeper;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

pub use self::difference::{DifferenceGroup, Differences, Kind};
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::{Landmarks, Pager};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::old_primary::primary_status::require_one_cluster;
use etcd_syncer_command::probes::stray_users::{ReplicatedUsers, StrayPasswords};
use etcd_syncer_command::probes::user_differences::Finding;
use etcd_syncer_command::probes::v2_keys;
use etcd_syncer_command::stream::diverged_history::diverged_history_message;
use etcd_syncer_command::stream::wait_for_stream::with_direction_hint;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{RetryTimer, Role};
use etcd_syncer_replica::standby::shared::Copies;
use etcd_syncer_replica::{
    LedgerParts, RecordedState, decode_active_checkpoint, read_recorded_state,
};

use self::reader::{PAGE_SIZE, PageAndRecord, PageError, Reader};

#[derive(Clone, Debug)]
pub struct CheckOptions {
    pub standby: ClusterConfig,
    pub primary: ClusterConfig,
    pub stream: String,
    /// Read no values from the primary.
    pub quick: bool,
    /// The limit on the read rate, for each cluster.
    pub bytes_per_second_max: Option<u64>,
}

#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct CheckReport {
    pub keys: u64,
    /// The approximate total for the progress bar.
    #[serde(skip)]
    pub expected: u64,
    pub bytes: u64,
    pub leases: usize,
    /// The primary's revision at which the last page was compared.
    pub revision: i64,
    /// The primary's latest revision at that time.
    pub latest_revision: i64,
    pub differences: Differences,
    /// The number of keys in a shared scope that another writer's key shadows.
    pub shadowed: usize,
    /// Descriptions of the users and roles that differ.
    pub users: Vec<String>,
    /// Descriptions of the differences between the ledger and the primary. Only a new snapshot
    /// repairs them.
    pub ledger: Vec<Message>,
    /// The reason why leases and users were not compared, if they were not.
    pub not_compared: Option<Message>,
    /// The reason why the comparison of passwords failed, if it did.
    pub passwords_not_compared: Option<Message>,
    /// The warning about keys of the v2 API, which are neither replicated nor compared.
    pub v2_keys: Option<Message>,
    /// The differences from before the repair, if a repair ran.
    pub repaired: Option<Repaired>,
    pub seconds: f64,
    #[serde(skip)]
    quiet: Option<leases_and_users::IdleRange>,
    #[serde(skip)]
    passwords: StrayPasswords,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct Repaired {
    /// Who did the repair: the running instance, or this command.
    pub by: &'static str,
    pub differences: Differences,
    pub users: Vec<String>,
}

/// Attempts for each page. The checkpoint's revision may be compacted in the primary, or the
/// queried member may not have applied it yet.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to wait for a large deletion to finish. While it runs, the keys of that entry may or
/// may not exist in the standby.
const DELETED_WITHIN: Duration = Duration::from_secs(60);
const DELETION: &str = "the end of a large deletion";
const UNDER_WAY: &str = "a running instance must finish it";

impl CheckReport {
    pub fn is_equal(&self) -> bool {
        self.differences.is_empty() && self.users.is_empty() && self.ledger.is_empty()
    }

    /// False if a part of the comparison has failed.
    pub fn is_complete(&self) -> bool {
        self.not_compared.is_none() && self.passwords_not_compared.is_none()
    }

    /// True if the stream's writer can repair some of the differences.
    pub fn is_repairable(&self) -> bool {
        self.differences.are_repairable() || !self.users.is_empty()
    }

    /// True if only a snapshot of the primary can repair the differences.
    pub fn needs_snapshot(&self) -> bool {
        !self.ledger.is_empty() || self.differences.0.contains_key(&Kind::Ledger)
    }
}

impl CheckOptions {
    /// Compares all keys in the stream's scope, then leases, users and roles. `show` is called with
    /// the progress after each page. `quiet` is from the previous comparison, if there was one.
    async fn check(
        &self,
        quiet: Option<leases_and_users::IdleRange>,
        mut show: impl FnMut(&CheckReport),
    ) -> Result<CheckReport, Fatal> {
        let began = Instant::now();
        let mut report = CheckReport::default();
        let mut comparison = Comparison::open(self, &mut report).await?;
        let parts: Vec<KeyRange> = comparison.scope.parts().map(|(_, part)| part.clone()).collect();
        report.expected = (comparison.standby.landmarks.keys().len() * Landmarks::SPACING) as u64;
        for part in parts {
            let mut pager = comparison.standby.pager(part, PAGE_SIZE);
            while pager.rest().is_some() {
                if self.quick {
                    comparison.compare_quick(&mut pager, &mut report).await?;
                } else {
                    comparison.compare(&mut pager, &mut report).await?;
                }
                report.seconds = began.elapsed().as_secs_f64();
                show(&report);
            }
        }
        comparison.compare_copies(&mut report).await?;
        drop(comparison);
        report.v2_keys = v2_keys::find(&self.primary.session, &self.primary.endpoints).await;
        match self.compare_leases_and_users(quiet).await {
            Ok(state) => {
                report.quiet = state.quiet;
                let texts = |found: BTreeSet<Finding>| {
                    found.into_iter().map(|finding| finding.text).collect::<Vec<_>>()
                };
                report.leases = state.leases;
                report.users = texts(state.standby);
                if let Some(replicated) = &state.replicated {
                    Box::pin(self.compare_passwords(replicated, &mut report)).await?;
                }
                report.ledger.extend(texts(state.ledger).into_iter().map(Message::from));
            }
            // The damaged ledger is already in the report.
            Err(error) if error.cause == Cause::LedgerDamaged => {}
            Err(error) if error.cause == Cause::CannotTell => {
                report.not_compared = Some(error.message);
            }
            Err(error) => return Err(error),
        }
        report.seconds = began.elapsed().as_secs_f64();
        Ok(report)
    }

    /// A snapshot contains all values, and its rate cannot be limited.
    async fn compare_passwords(
        &self,
        replicated: &ReplicatedUsers,
        report: &mut CheckReport,
    ) -> Result<(), Fatal> {
        if self.bytes_per_second_max.is_some() && replicated.has_comparable_passwords() {
            report.passwords_not_compared = Some(message![
                "they are read from a snapshot, which --max-rate cannot limit",
                hint = "use --quick instead, which reads no values from the primary"
            ]);
            return Ok(());
        }
        let standby = self.standby.connect(Role::STANDBY).await?;
        match replicated.stray_passwords(&standby, &self.primary, u64::MAX).await {
            Ok(passwords) => {
                report.users.extend(passwords.descriptions());
                report.passwords = passwords;
            }
            Err(error) => report.passwords_not_compared = Some(error.message),
        }
        Ok(())
    }

    /// Repairs the differences in `found`, and compares again.
    pub async fn repair(
        &self,
        found: CheckReport,
        show: impl FnMut(&CheckReport),
    ) -> Result<CheckReport, Fatal> {
        let by = self.run_repair(found.bytes).await?;
        let mut standby = leases_and_users::open_standby(&self.standby).await?;
        Box::pin(found.passwords.repair(&mut standby, &self.primary)).await?;
        let report = self.check(found.quiet, show).await?;
        Ok(CheckReport {
            repaired: Some(Repaired { by, differences: found.differences, users: found.users }),
            ..report
        })
    }
}

struct Comparison<'a> {
    options: &'a CheckOptions,
    primary: Reader,
    standby: Reader,
    scope: Scope,
    /// The ledger's state. It includes keys without a lease only in a quick comparison. `None` if
    /// the ledger is damaged.
    ledger: Option<RecordedState>,
    /// The encoded checkpoint at which the ledger was read. Cleared once a newer checkpoint is
    /// seen.
    latest: Option<Bytes>,
    /// An instance has found that the primary has another history.
    is_diverged: bool,
}

impl<'a> Comparison<'a> {
    async fn open(options: &'a CheckOptions, report: &mut CheckReport) -> Result<Self, Fatal> {
        let rate_limit = options.bytes_per_second_max;
        let primary = Reader::open(Role::PRIMARY, &options.primary, rate_limit).await?;
        let mut standby = Reader::open(Role::STANDBY, &options.standby, rate_limit).await?;
        let key = reserved::checkpoint_key(&options.stream);
        let mut pager = standby.pager(KeyRange::single(&key), PAGE_SIZE);
        let read = standby.page_with(&mut pager, &key).await?;
        let checkpoint = decode(read.and_then(|read| read.record), &options.standby)?;
        if let Some(foreign) = checkpoint.scope.mode.traits().foreign_primary {
            return Err(fatal![
                Cause::Usage,
                format!("this stream replicates {}", foreign.name),
                hint = format!("pass --{} instead of --primary-endpoints", foreign.servers_option)
            ]);
        }
        require_one_cluster(&options.primary, Some(checkpoint.primary)).await?;
        if checkpoint.is_marked_diverged() {
            report.ledger.push(diverged_history_message());
        }
        let scope = checkpoint.checked_scope()?;
        standby.copies = scope.is_shared().then(|| Copies::of(&options.stream));
        let mut comparison = Self {
            options,
            primary,
            standby,
            scope,
            ledger: None,
            latest: None,
            is_diverged: checkpoint.is_marked_diverged(),
        };
        match comparison.load().await {
            Ok(()) => {}
            Err(error) if error.cause == Cause::LedgerDamaged && !options.quick => {
                report.ledger.push(error.message);
            }
            Err(error) => return Err(error),
        }
        Ok(comparison)
    }

    /// A restore may mark the primary as compacted, and no instance would then catch up.
    fn explain(&self, error: PageError) -> Fatal {
        if self.is_diverged && matches!(error, PageError::Compacted) {
            return Fatal::new(Cause::CannotTell, diverged_history_message());
        }
        error.into()
    }

    /// Reads the current ledger.
    async fn load(&mut self) -> Result<(), Fatal> {
        let wanted = if self.options.quick { LedgerParts::Everything } else { LedgerParts::Leases };
        let mut standby = leases_and_users::open_standby(&self.options.standby).await?;
        let mut wait = RetryTimer::new(DELETED_WITHIN);
        let known = loop {
            let known = read_recorded_state(&mut standby, &self.options.stream, wanted).await?;
            if known.checkpoint.deletion.is_none()
                || !wait.wait_for_retry(DELETION, &UNDER_WAY).await
            {
                break known;
            }
        };
        require_streaming(&known.checkpoint)?;
        self.primary.landmarks = known.landmarks.clone();
        self.standby.landmarks = known.landmarks.renamed(|key| self.scope.to_standby(key));
        self.latest = Some(known.record.clone());
        self.ledger = Some(known);
        Ok(())
    }

    /// Compares the next page of the standby.
    async fn compare(&mut self, pager: &mut Pager, report: &mut CheckReport) -> Result<(), Fatal> {
        let key = reserved::checkpoint_key(&self.options.stream);
        let mut attempts = 0;
        let mut wait = RetryTimer::new(DELETED_WITHIN);
        loop {
            let Some(PageAndRecord { page, record }) = self.standby.page_with(pager, &key).await?
            else {
                return Ok(());
            };
            let checkpoint = decode(record, &self.options.standby)?;
            require_streaming(&checkpoint)?;
            if checkpoint.deletion.is_some() && wait.wait_for_retry(DELETION, &UNDER_WAY).await {
                pager.seek(page.range.start());
                continue;
            }
            attempts += 1;
            let scope = &self.scope;
            let rows = self.primary.rows(scope, &page, checkpoint.revision, true).await;
            let rows = match rows {
                Ok(rows) => rows,
                Err(PageError::Compacted | PageError::FutureRevision)
                    if attempts < ATTEMPTS_MAX =>
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                    pager.seek(page.range.start());
                    continue;
                }
                Err(error) => return Err(self.explain(error)),
            };
            report.keys += rows.len() as u64;
            report.bytes += page.bytes as u64;
            report.revision = checkpoint.revision.0;
            report.latest_revision = self.primary.latest.0;
            report.differences.compare(&rows, &page.keys);
            if let Some(known) = &self.ledger {
                // Leases are compared only for keys that have not changed since the ledger was
                // read.
                let old = rows.iter().filter(|row| row.modified <= known.checkpoint.revision);
                for row in old {
                    if Some(lease_of(scope, &known.state, &row.name)) != row.lease {
                        report.differences.note(Kind::Ledger, &row.name);
                    }
                }
            }
            return Ok(());
        }
    }
}

/// The lease of a key according to the ledger.
fn lease_of(scope: &Scope, state: &PrimaryState, name: &Bytes) -> LeaseId {
    let key = scope.to_primary(name);
    let meta = key.and_then(|key| state.key(&key));
    meta.map_or(LeaseId(0), |meta| meta.lease)
}

fn decode(record: Option<Bytes>, standby: &ClusterConfig) -> Result<Checkpoint, Fatal> {
    let Some(record) = record else {
        return Err(with_direction_hint(
            fatal![
                Cause::CannotTell,
                "the standby has no such stream",
                hint = "specify the stream with --stream"
            ],
            standby,
        ));
    };
    decode_active_checkpoint(&record, Cause::CannotTell)
}

fn require_streaming(checkpoint: &Checkpoint) -> Result<(), Fatal> {
    if checkpoint.phase == Phase::Streaming {
        return Ok(());
    }
    Err(fatal![
        Cause::CannotTell,
        "a snapshot is being installed, so the standby is not consistent yet",
        hint = "run the check again when the installation has finished"
    ])
}

impl From<PageError> for Fatal {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Compacted => {
                let message = message![
                    "the revision to compare has been compacted, because replication is stopped \
                     or behind",
                    hint = "start etcd-syncer if it is not running, and run the check again once \
                            the standby is in sync"
                ];
                Self::new(Cause::CannotTell, message).with_id("revision-compacted")
            }
            PageError::FutureRevision => {
                let message = message![
                    "the primary has not reached the standby's revision. Either this member is \
                     behind, or ",
                    diverged_history_message()
                ];
                Self::new(Cause::CannotTell, message)
            }
            PageError::Failed(fatal) => fatal,
        }
    }
}
