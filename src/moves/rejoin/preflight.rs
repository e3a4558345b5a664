//! `Rejoin`, the entry point of `rejoin` and `switch --back`, and its preflight checks. They change
//! nothing in either cluster, and leave no file.

use std::collections::BTreeMap;
use std::sync::Arc;

use etcd_syncer_attach::request_limits_at_endpoints;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::primary_status::sort_endpoints;
use etcd_syncer_command::temporary_database::TemporaryDatabase;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::{Space, lock_lease_id};
use futures_util::future::{self, OptionFuture};
use itertools::Itertools as _;

use super::compare::{Comparison, OldCluster};
use super::database;
use super::large_values::OversizedPut;
use super::lost_writes::LostWrites;
use super::options::RejoinOptions;
use super::records::{ClusterPair, Records, Stage};
use super::replaced_streams;
use super::space::{Copying, Growth, require_quota};
use crate::preflight::remaining_clients::find_renewals;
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
    pub(super) streams: Vec<StreamPlan>,
    pub(super) copying: Copying,
    /// `None` while the old primary is not frozen.
    pub(super) writers: Option<RemainingWriters>,
    pub warnings: Vec<String>,
}

pub(super) struct StreamPlan {
    pub(super) options: RejoinOptions,
    pub(super) records: Records,
    /// `None` if the old primary is already a standby.
    pub(super) comparison: Option<Comparison>,
}

/// What the operator confirms for one stream.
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

impl StreamPlan {
    pub(super) fn lost_writes(&self) -> LostWrites {
        let comparison = self.comparison.as_ref();
        comparison.map(|comparison| comparison.lost_writes.clone()).unwrap_or_default()
    }
}

impl Rejoin {
    /// Runs the preflight checks of the stream in `options`, or of all streams that were moved.
    pub async fn check(options: RejoinOptions, is_all: bool) -> Result<Self, Fatal> {
        let mut plan =
            log_if_slow("querying both clusters", Self::read_records(options, is_all)).await?;
        if plan.has_work() {
            // Fails now if the directory is not writable.
            database::create(&plan.options.dir)?;
        }
        log_if_slow("comparing both clusters", plan.compare()).await?;
        let checking = plan.check_space(None);
        plan.copying = log_if_slow("checking the old primary's space", checking).await?;
        if plan.copying == Copying::CurrentKeys {
            plan.warnings.push(NO_HISTORY.to_owned());
        }
        let checking = Box::pin(plan.check_request_limit(None));
        log_if_slow("checking the old primary's request limit", checking).await?;
        plan.warn_of_own_revisions();
        let replaced = plan.streams.iter().flat_map(|stream| &stream.records.replaced_streams);
        plan.warnings.extend(replaced.unique().map(|name| replaced_streams::warning(name)));
        log_if_slow("looking for clients of the old primary", plan.check_clients()).await?;
        if let Some(learner) = plan.options.learner.as_ref().filter(|_| plan.has_work()) {
            log_if_slow("checking the primary for the learner", learner.check()).await?;
        }
        Ok(plan)
    }

    pub fn findings(&self) -> Vec<Findings> {
        let findings = self.streams.iter().map(|stream| Findings {
            stream: stream.options.stream.clone(),
            old: self.both.old_id,
            new: self.both.new_id,
            old_revision: self.old.revision,
            new_revision: self.new_revision,
            stage: stream.records.stage(),
            lost_writes: stream.lost_writes(),
            has_lost_evidence: stream.records.promoted_at.frozen.is_none()
                && self.old.revision < stream.records.promoted_at.revision.0,
        });
        findings.collect()
    }

    /// False if the old primary is already the standby of every stream.
    pub fn has_work(&self) -> bool {
        self.streams.iter().any(|stream| stream.records.stage() != Stage::Standby)
    }

    async fn read_records(mut options: RejoinOptions, is_all: bool) -> Result<Self, Fatal> {
        future::join(sort_endpoints(&mut options.standby), sort_endpoints(&mut options.primary))
            .await;
        options.borrowed_login =
            BorrowedLogin::find(&options.standby, &options.primary, &options.stream).await;
        if options.standby.topology().follows_roles {
            options.survey().await.permit_rejoin()?;
        }
        let mut both = options.connect_both().await?;
        let selected = if is_all { options.of_all_streams().await? } else { vec![options.clone()] };
        let mut streams = Vec::new();
        for options in selected {
            let survey = options.survey().await;
            streams.push(StreamPlan {
                records: options.read_records(survey, &mut both).await?,
                options,
                comparison: None,
            });
        }
        Ok(Self {
            options,
            old: OldCluster::read(&both.old).await?,
            new_revision: both.new.revision().await?,
            both,
            streams,
            copying: Copying::History,
            writers: None,
            warnings: Vec::new(),
        })
    }

    pub(super) async fn compare(&mut self) -> Result<(), Fatal> {
        for stream in &mut self.streams {
            stream.comparison =
                stream.options.compare(&stream.records, &mut self.both, &mut self.old).await?;
        }
        Ok(())
    }

    /// Decides what fits into the old primary. Where space is scarce, that takes the new primary's
    /// database, which is downloaded unless it is already `fetched`.
    pub(super) async fn check_space(
        &self,
        fetched: Option<&TemporaryDatabase>,
    ) -> Result<Copying, Fatal> {
        let ClusterPair { old, new, .. } = &self.both;
        let space = Space::of(old, &old.status().await?).await;
        let bytes = new.status().await?.used_bytes;
        let revisions = self.new_revision.abs_diff(self.old.revision);
        let growth_max =
            Growth::at_most(bytes, revisions).saturating_mul(self.streams.len() as u64);
        let Some(space) = space.filter(|space| self.has_work() && !space.has_room_for(growth_max))
        else {
            return Ok(Copying::History);
        };
        if self.streams.iter().any(|stream| stream.records.scope.is_whole()) {
            require_quota(space, bytes)?;
        }
        let file = match fetched {
            Some(file) => file,
            None => &database::download(new, &self.options.dir).await?,
        };
        let mut growth = Growth::default();
        for stream in &self.streams {
            let Some(comparison) = &stream.comparison else {
                continue;
            };
            let state = Arc::clone(&comparison.state);
            let scope = stream.records.scope.clone();
            let can_replay = self.can_replay(&stream.records, comparison);
            let adding = database::read(file, move |source| {
                growth.add(source, &state, &scope, can_replay)?;
                Ok(growth)
            });
            growth = adding.await?;
        }
        growth.choose(space)
    }

    /// Fails if a value is too large for the old primary. That is unlikely unless the new primary
    /// has a higher limit, so only then is a database downloaded that is not yet `fetched`.
    pub(super) async fn check_request_limit(
        &self,
        fetched: Option<&TemporaryDatabase>,
    ) -> Result<(), Fatal> {
        let ClusterPair { old, new, .. } = &self.both;
        if !self.has_work() || new.status().await?.database_bytes < TINY_DATABASE_BYTES {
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
        let mut largest = None;
        for stream in &self.streams {
            let Some(comparison) = &stream.comparison else {
                continue;
            };
            let state = Arc::clone(&comparison.state);
            let scope = stream.records.scope.clone();
            let replays =
                self.copying == Copying::History && self.can_replay(&stream.records, comparison);
            let finding = database::read(file, move |source| {
                OversizedPut::find(source, &state, &scope, replays, limit)
            });
            largest = largest.max(finding.await?);
        }
        match largest {
            Some(put) if !self.both.old_keys.can_propose(put.request_bytes()).await => {
                Err(put.into_error(limit, new_limit))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn can_replay(&self, records: &Records, comparison: &Comparison) -> bool {
        comparison.is_unchanged && records.can_align(self.old.revision, self.new_revision)
    }

    fn warn_of_own_revisions(&mut self) {
        let records = &self.streams[0].records;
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
        let comparisons = self.streams.iter().flat_map(|stream| &stream.comparison);
        let leases: BTreeMap<_, _> =
            comparisons.flat_map(|comparison| comparison.leases.clone()).collect();
        let (renewals, writes) = future::join(
            find_renewals(&self.both.old, &leases),
            OptionFuture::from(self.writers.as_ref().map(RemainingWriters::observe)),
        )
        .await;
        let mut observed = writes.unwrap_or_default();
        let renewals = renewals?.map(|renewals| renewals + &self.name_locks(&leases));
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
    fn name_locks<T>(&self, leases: &BTreeMap<LeaseId, T>) -> String {
        let mut text = String::new();
        for stream in &self.streams {
            for name in &stream.records.replaced_streams {
                let lock = lock_lease_id(name);
                if leases.contains_key(&lock) {
                    text += &format!("; lease {lock} is the lock of stream {name:?}");
                }
            }
        }
        text
    }

    /// Begins to count the writes that a frozen old primary rejects. In a cluster with a
    /// checkpoint, the writers would be etcd-syncer's instances.
    pub(super) async fn begin_observing_writers(&mut self) {
        let is_replaced = |stream: &StreamPlan| stream.records.stage() == Stage::Replaced;
        if self.old.is_frozen() && self.writers.is_none() && self.streams.iter().all(is_replaced) {
            self.writers =
                Some(RemainingWriters::begin(&self.both.old, self.options.quiet_period).await);
        }
    }
}
