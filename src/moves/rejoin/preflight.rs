//! `Rejoin`, the entry point of `rejoin`, and its preflight checks. They change nothing in either
//! cluster, and leave no file.

use std::sync::Arc;

use etcd_syncer_attach::request_limits_at_endpoints;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::files::durable_directory::check_durable;
use etcd_syncer_command::files::temporary_database::TemporaryDatabase;
use etcd_syncer_command::old_primary::freeze_alarms::require_auth_kept;
use etcd_syncer_command::old_primary::primary_status::sort_endpoints;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::{Space, lock_lease_id};
use futures_util::future::{self, OptionFuture};

use super::compare::{Comparison, OldCluster};
use super::database;
use super::large_values::OversizedPut;
use super::lost_writes::LostWrites;
use super::options::RejoinOptions;
use super::records::{ClusterPair, Records, Stage};
use super::replaced_streams;
use super::space::{Copying, Growth, require_quota};
use crate::preflight::remaining_clients::{ClientLeases, find_renewals};
use crate::preflight::remaining_writers::RemainingWriters;
use crate::steps::borrowed_login::BorrowedLogin;

pub(super) const NO_HISTORY: &str = "the new primary's history does not fit into the old primary's \
                                     quota, so only the current keys are copied: when clients are \
                                     moved back, they may lose watches and locks from before now";

/// Any value of a smaller database fits into a request to any usable cluster.
const TINY_DATABASE_BYTES: u64 = 64 << 10;

/// A rejoin that has passed its preflight checks, and has changed nothing yet.
pub struct Rejoin {
    pub(super) options: RejoinOptions,
    pub(super) both: ClusterPair,
    pub(super) old: OldCluster,
    pub(super) new_revision: i64,
    pub(super) records: Records,
    /// `None` if the old primary is already a standby.
    pub(super) comparison: Option<Comparison>,
    pub(super) copying: Copying,
    /// `None` while the old primary is not frozen.
    pub(super) writers: Option<RemainingWriters>,
    pub warnings: Vec<String>,
}

/// What the operator confirms.
#[derive(Debug)]
pub struct Findings {
    pub stream: String,
    pub old: ClusterId,
    pub new: ClusterId,
    pub old_revision: i64,
    pub new_revision: i64,
    pub stage: Stage,
    /// The data that only the old primary has. Empty after the first stage.
    pub lost_writes: LostWrites,
    /// True if the old primary was emptied or restored after a failover, and so cannot show which
    /// writes the failover has lost.
    pub has_lost_evidence: bool,
}

impl Rejoin {
    /// Runs the preflight checks.
    pub async fn check(options: RejoinOptions) -> Result<Self, Fatal> {
        let mut plan = log_if_slow("querying both clusters", Self::read_records(options)).await?;
        if plan.has_work() {
            // Fails now if the directory is not writable.
            database::create(&plan.options.dir)?;
        }
        if plan.needs_freeze() && !plan.old.is_frozen() {
            let checking = require_auth_kept(&plan.both.old, plan.options.unchecked_auth);
            log_if_slow("checking the old primary's version", checking).await?;
        }
        log_if_slow("comparing both clusters", plan.compare()).await?;
        if !plan.lost_writes().is_empty() {
            check_durable(&plan.options.dir)?;
        }
        let checking = plan.check_space(None);
        plan.copying = log_if_slow("checking the old primary's space", checking).await?;
        if plan.copying == Copying::CurrentKeys {
            plan.warnings.push(NO_HISTORY.to_owned());
        }
        let checking = Box::pin(plan.check_request_limit(None));
        log_if_slow("checking the old primary's request limit", checking).await?;
        plan.warn_of_own_revisions();
        let replaced = plan.records.replaced_streams.iter();
        plan.warnings.extend(replaced.map(|name| replaced_streams::warning(name)));
        log_if_slow("looking for clients of the old primary", plan.check_clients()).await?;
        if let Some(learner) = plan.options.learner.as_ref().filter(|_| plan.has_work()) {
            log_if_slow("checking the primary for the learner", learner.check()).await?;
        }
        Ok(plan)
    }

    pub fn findings(&self) -> Findings {
        let promoted_at = &self.records.promoted_at;
        Findings {
            stream: self.options.stream.clone(),
            old: self.both.old_id,
            new: self.both.new_id,
            old_revision: self.old.revision,
            new_revision: self.new_revision,
            stage: self.records.stage(),
            lost_writes: self.lost_writes(),
            has_lost_evidence: promoted_at.frozen.is_none()
                && self.old.revision < promoted_at.revision.0,
        }
    }

    /// False if the old primary is already the standby.
    pub fn has_work(&self) -> bool {
        self.records.stage() != Stage::Standby
    }

    /// True for an old primary that is overwritten as a whole. One that has other tenants keeps
    /// serving them.
    pub(super) fn needs_freeze(&self) -> bool {
        self.records.stage() == Stage::Replaced && self.records.scope.is_whole()
    }

    pub(super) fn lost_writes(&self) -> LostWrites {
        let comparison = self.comparison.as_ref();
        comparison.map(|comparison| comparison.lost_writes.clone()).unwrap_or_default()
    }

    async fn read_records(mut options: RejoinOptions) -> Result<Self, Fatal> {
        future::join(sort_endpoints(&mut options.standby), sort_endpoints(&mut options.primary))
            .await;
        options.borrowed_login = BorrowedLogin::find(&options.standby, &options.primary).await;
        options.survey().await.permit_rejoin()?;
        let mut both = options.connect_both().await?;
        options.check_safety().await?;
        let records = options.read_records(options.survey().await, &mut both).await?;
        Ok(Self {
            options,
            old: OldCluster::read(&both.old).await?,
            new_revision: both.new.revision().await?,
            both,
            records,
            comparison: None,
            copying: Copying::History,
            writers: None,
            warnings: Vec::new(),
        })
    }

    pub(super) async fn compare(&mut self) -> Result<(), Fatal> {
        self.comparison =
            self.options.compare(&self.records, &mut self.both, &mut self.old).await?;
        Ok(())
    }

    /// Decides what fits into the old primary. Where space is scarce, that takes the new primary's
    /// database, which is downloaded unless it is already `fetched`.
    pub(super) async fn check_space(
        &self,
        fetched: Option<&TemporaryDatabase>,
    ) -> Result<Copying, Fatal> {
        let Some(comparison) = &self.comparison else {
            return Ok(Copying::History);
        };
        let ClusterPair { old, new, .. } = &self.both;
        let space = Space::of(old, &old.status().await?).await;
        let bytes = new.status().await?.used_bytes;
        let growth_max = Growth::at_most(bytes, self.new_revision.abs_diff(self.old.revision));
        let Some(space) = space.filter(|space| !space.has_room_for(growth_max)) else {
            return Ok(Copying::History);
        };
        if self.records.scope.is_whole() {
            require_quota(space, bytes)?;
        }
        let file = match fetched {
            Some(file) => file,
            None => &database::download(new, &self.options.dir).await?,
        };
        let state = Arc::clone(&comparison.state);
        let scope = self.records.scope.clone();
        let can_replay = self.can_replay(comparison);
        let growth =
            database::read(file, move |source| Growth::of(source, &state, &scope, can_replay));
        growth.await?.choose(space)
    }

    /// Fails if a value is too large for the old primary. That is unlikely unless the new primary
    /// has a higher limit, so only then is a database downloaded that is not yet `fetched`.
    pub(super) async fn check_request_limit(
        &self,
        fetched: Option<&TemporaryDatabase>,
    ) -> Result<(), Fatal> {
        let Some(comparison) = &self.comparison else {
            return Ok(());
        };
        let ClusterPair { old, new, .. } = &self.both;
        if new.status().await?.database_bytes < TINY_DATABASE_BYTES {
            return Ok(());
        }
        let (old_limits, new_limits) =
            future::join(request_limits_at_endpoints(old), request_limits_at_endpoints(new)).await;
        let Some(limit) = old_limits.into_iter().min() else {
            tracing::warn!("cannot determine the old primary's --max-request-bytes");
            return Ok(());
        };
        let new_limit = new_limits.into_iter().max().unwrap_or(limit);
        let file = match fetched {
            Some(file) => file,
            None if new_limit > limit => &database::download(new, &self.options.dir).await?,
            None => return Ok(()),
        };
        let state = Arc::clone(&comparison.state);
        let scope = self.records.scope.clone();
        let replays = self.copying == Copying::History && self.can_replay(comparison);
        let largest = database::read(file, move |source| {
            OversizedPut::find(source, &state, &scope, replays, limit)
        });
        match largest.await? {
            Some(put) if !self.both.old_keys.can_propose(put.request_bytes()).await => {
                Err(put.into_error(limit, new_limit))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn can_replay(&self, comparison: &Comparison) -> bool {
        comparison.is_unchanged && self.records.can_align(self.old.revision, self.new_revision)
    }

    fn warn_of_own_revisions(&mut self) {
        let records = &self.records;
        let is_aligned = records.can_align(self.old.revision, self.new_revision);
        let site = self.options.standby.site();
        let Some(site) = site.filter(|_| records.needs_ledger()) else {
            return;
        };
        if !is_aligned {
            self.warnings.push(format!(
                "{site} gets its own revisions, so clients lose their watches and locks when they \
                 move there. To avoid that, restore it from a seed first (runbook rebuild-site.md)"
            ));
        }
        if !records.proves_history_intact(self.old.revision) {
            self.warnings.push(format!(
                "RESTART THE CLIENTS THAT READ FROM {site} after the rejoin. If its revision is \
                 lower than one that they have seen, their watches miss changes without an error"
            ));
        }
    }

    async fn check_clients(&mut self) -> Result<(), Fatal> {
        self.begin_observing_writers().await;
        let leases = self.comparison.as_ref().map(|comparison| comparison.leases.clone());
        let leases = leases.unwrap_or_default();
        let (renewals, writes) = future::join(
            find_renewals(&self.both.old, &leases),
            OptionFuture::from(self.writers.as_ref().map(RemainingWriters::observe)),
        )
        .await;
        let mut observed = writes.unwrap_or_default();
        let renewals = renewals?.found.map(|renewals| renewals + &self.name_locks(&leases));
        let found = renewals.into_iter().chain(observed.found);
        observed.found = found.reduce(|renewals, writes| format!("{renewals}; {writes}"));
        if !self.options.force {
            observed.require_none()?;
        }
        let loss = |found| format!("{found}. THOSE CLIENTS LOSE THEIR LOCKS AND WRITES");
        let warnings = [observed.unknown, observed.watches, observed.found.map(loss)];
        self.warnings.extend(warnings.into_iter().flatten());
        Ok(())
    }

    /// Explains the leases without keys that belong to the instances of other streams.
    fn name_locks(&self, leases: &ClientLeases) -> String {
        let mut text = String::new();
        for name in &self.records.replaced_streams {
            let lock = lock_lease_id(name);
            if leases.contains_key(&lock) {
                text += &format!("; lease {lock} is the lock of stream {name:?}");
            }
        }
        text
    }

    /// Begins to count the writes that a frozen old primary rejects. In a cluster with a
    /// checkpoint, the writers would be etcd-syncer's instances.
    pub(super) async fn begin_observing_writers(&mut self) {
        let is_replaced = self.records.stage() == Stage::Replaced;
        if self.old.is_frozen() && self.writers.is_none() && is_replaced {
            self.writers =
                Some(RemainingWriters::begin(&self.both.old, self.options.quiet_period).await);
        }
    }
}
