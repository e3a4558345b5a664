//! The part of `check` that compares the state without revisions: leases, users and roles. Only
//! [`CheckOptions::compare_leases_and_users`] and its helpers do I/O.
//!
//! etcd has no call that returns this state as of one moment. If no client wrote to the primary
//! while it was queried, the responses are consistent and one comparison is enough. Otherwise the
//! primary is queried, then the standby once it has caught up, up to three times. A difference
//! counts only if it is identical in every round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::probes::stray_users::ReplicatedUsers;
use etcd_syncer_command::probes::user_differences::{
    Finding, ROUND_INTERVAL, ROUNDS, differing_users, roles_that_write, store_of,
};
use etcd_syncer_command::stream::wait_for_stream::{self, Goal};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::liveness_probe;
use etcd_syncer_model::pipeline::plan::auth::{Name, Store, UserSelection};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_replica::standby::{Auth, EtcdStandby, Failure, read_users, read_users_of};
use etcd_syncer_replica::{LeaseSignal, LedgerParts, RecordedState, Tenancy, read_recorded_state};
use xxhash_rust::xxh3::xxh3_64;

use super::CheckOptions;

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    /// The number of leases in the primary.
    pub(super) leases: usize,
    /// The differences between the standby and the primary.
    pub(super) standby: BTreeSet<Finding>,
    /// The differences between the ledger and the primary.
    pub(super) ledger: BTreeSet<Finding>,
    /// `None` if the stream does not own the standby's users.
    pub(super) replicated: Option<ReplicatedUsers>,
    /// Set if no client wrote to the primary during the comparison.
    pub(super) quiet: Option<IdleRange>,
}

/// A range of the primary's log that contains only the queries of `check` itself. A standby that
/// has reached the index `after` is complete.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleRange {
    after: RaftIndex,
    last: RaftIndex,
}

/// How long a request is retried.
const RETRY_FOR: Duration = Duration::from_secs(15);

impl State {
    fn is_equal(&self) -> bool {
        self.standby.is_empty() && self.ledger.is_empty()
    }
}

/// How much of the primary's log, up to a given index, the ledger contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LedgerProgress {
    All,
    /// Entries without a revision may be missing: they are written with the next entry that has
    /// one.
    ButEntriesWithoutRevision,
}

impl CheckOptions {
    /// Compares the primary's leases, users and roles with those of the standby and its ledger.
    /// `quiet` is the result of the previous comparison.
    pub(super) async fn compare_leases_and_users(
        &self,
        quiet: Option<IdleRange>,
    ) -> Result<State, Fatal> {
        let mut found = self.compare_round(quiet).await?;
        for _ in 1..ROUNDS {
            if found.is_equal() || found.quiet.is_some() {
                break;
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
            let again = self.compare_round(None).await?;
            found.standby.retain(|finding| again.standby.contains(finding));
            found.ledger.retain(|finding| again.ledger.contains(finding));
        }
        Ok(found)
    }

    async fn compare_round(&self, quiet: Option<IdleRange>) -> Result<State, Fatal> {
        let primary = self.primary.connect(Role::PRIMARY).await?;
        let first = primary.index().await?;
        let first = match quiet {
            Some(idle) if idle.last == first => idle.after,
            Some(_) | None => first,
        };
        let read = |ttl, keys: &[Vec<u8>]| LeaseSummary::of(ttl, keys.iter().map(Vec::as_slice));
        let leases = primary
            .lease_table(read)
            .await
            .map_err(|fatal| Fatal::new(Cause::CannotTell, fatal))?;
        let auth_client = self.primary.cluster(Role::PRIMARY, RETRY_FOR);
        auth_client.find_reachable_endpoint().await.map_err(users_unreadable("primary"))?;
        let before = primary.index().await?;
        let users = read_users_of(&auth_client).await.map_err(users_unreadable("primary"))?;
        let last = primary.index().await?;
        // etcd sends each query about users and roles through raft, so each adds a log entry.
        let queries = u64::try_from(2 + users.users.len() + users.roles.len());
        let has_only_queries = last.0.checked_sub(before.0) == queries.ok();
        let is_quiet =
            has_only_queries && (before == first || quiet.is_some_and(|idle| idle.last == before));
        let mut standby = open_standby(&self.standby).await?;
        let reached = self.wait_for_index(&primary, &mut standby, first).await?;
        // The liveness probe added a log entry too.
        let last =
            RaftIndex(last.0 + u64::from(reached == LedgerProgress::ButEntriesWithoutRevision));
        let known = read_recorded_state(&mut standby, &self.stream, LedgerParts::Leases).await?;
        let mut state = State {
            leases: leases.len(),
            ledger: differing_leases(&leases, &known.state, reached),
            ..State::default()
        };
        // If the primary has no users or the scope is shared, the standby's users are its own.
        let has_users = !users.users.is_empty() || !users.roles.is_empty();
        if has_users && !known.checkpoint.scope.mode.is_shared() {
            self.compare_users(users, &known, &mut standby, reached, &mut state).await?;
            state.replicated = ReplicatedUsers::of(&known, &self.standby);
        }
        let is_quiet = is_quiet && primary.index().await? == last;
        state.quiet = is_quiet.then_some(IdleRange { after: first, last });
        Ok(state)
    }

    /// Adds the differences in users and roles to `state`. `users` are those of the primary.
    async fn compare_users(
        &self,
        mut users: Store,
        known: &RecordedState,
        standby: &mut EtcdStandby,
        reached: LedgerProgress,
        state: &mut State,
    ) -> Result<(), Fatal> {
        let own_user = &self.standby.user;
        let ledger = store_of(known.state.auth());
        let mut recorded = differing_users(&users, &ledger, "", "the ledger");
        let tenancy =
            Tenancy::of_stream(standby.cluster(), &self.stream, &known.checkpoint).await?;
        if tenancy.as_ref().is_some_and(|tenancy| tenancy.selection() == UserSelection::None) {
            return Ok(());
        }
        let mut actual = read_users(standby).await.map_err(users_unreadable("standby"))?;
        users.enabled = ledger.enabled;
        let is_read_only = tenancy.is_none() && users.enabled;
        if let Some(mut tenancy) = tenancy {
            tenancy.inherit(known.state.auth());
            let share = tenancy.share(&users.to_state(), &actual, own_user).await?.share;
            actual.users.retain(|name, _| share.manages(&Name::User(name.clone())));
            actual.roles.retain(|name, _| share.manages(&Name::Role(name.clone())));
            users = store_of(&share.wanted);
        }
        let mut differing = differing_users(&users, &actual, own_user, "the standby");
        // The ledger records a change of users late. If it is wrong, the standby is wrong too.
        if reached == LedgerProgress::ButEntriesWithoutRevision {
            recorded
                .retain(|finding| differing.iter().any(|other| other.content == finding.content));
        }
        if users.enabled && !standby.is_auth_enabled().await.map_err(users_unreadable("standby"))? {
            differing.insert(Finding {
                text: "auth is enabled on the primary, but not on the standby".to_owned(),
                content: String::new(),
                name: None,
            });
        }
        if is_read_only && !LeaseSignal::Writable.is_raised(standby, &self.stream).await? {
            differing.extend(roles_that_write(&actual));
        }
        state.standby.extend(differing);
        state.ledger.extend(recorded);
        Ok(())
    }

    /// Waits until the standby has the primary's log up to `index`, except possibly for trailing
    /// entries that create no revision.
    async fn wait_for_index(
        &self,
        primary: &Cluster,
        standby: &mut EtcdStandby,
        index: RaftIndex,
    ) -> Result<LedgerProgress, Fatal> {
        let source = wait_for_stream::source_traits(standby, &self.stream).await?;
        if source.polls_users_and_leases
            && let Some(why) = wait_for_stream::request_poll(standby, &self.stream).await?
        {
            tracing::warn!("{why}");
        }
        let goal = if source.sees_probes {
            if wait_for_stream::checkpoint(standby, &self.stream).await?.index >= index {
                return Ok(LedgerProgress::All);
            }
            let probe = liveness_probe::member(fastrand::u32(..));
            primary.alarms_tagged_with(probe).await?;
            Goal::Entry(probe, index.next())
        } else {
            Goal::Revision(Revision(primary.revision().await?))
        };
        match wait_for_stream::wait_for_goal(standby, &self.stream, goal).await? {
            None => Ok(LedgerProgress::ButEntriesWithoutRevision),
            Some(why) => Err(Fatal::new(Cause::CannotTell, why)),
        }
    }
}

pub(super) fn users_unreadable(side: &'static str) -> impl Fn(Failure) -> Fatal {
    move |failure| {
        fatal![Cause::CannotTell, "cannot read the users of the {side}: ", failure.detail()]
    }
}

/// Connects to the standby at the first endpoint that responds.
pub(super) async fn open_standby(client: &ClusterConfig) -> Result<EtcdStandby, Fatal> {
    let etcd = client.open();
    etcd.cluster().find_reachable_endpoint().await?;
    Ok(etcd)
}

/// A lease's TTL and keys, summarized for comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaseSummary {
    ttl: i64,
    keys: usize,
    /// The sum of the keys' hashes, because etcd returns a lease's keys in no particular order.
    digest: u64,
}

impl LeaseSummary {
    fn of<'a>(ttl: i64, keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let none = Self { ttl, keys: 0, digest: 0 };
        keys.fold(none, |sum, key| Self {
            keys: sum.keys + 1,
            digest: sum.digest.wrapping_add(xxh3_64(key)),
            ..sum
        })
    }
}

/// Granting or revoking a lease without keys creates no revision, so the ledger may record it late.
/// Such leases are compared only if the ledger has all entries.
fn differing_leases(
    primary: &BTreeMap<LeaseId, LeaseSummary>,
    known: &PrimaryState,
    reached: LedgerProgress,
) -> BTreeSet<Finding> {
    let known: BTreeMap<LeaseId, LeaseSummary> = known
        .leases()
        .map(|(id, lease)| (id, LeaseSummary::of(lease.ttl(), lease.keys())))
        .collect();
    let is_due = |id: &LeaseId| {
        reached == LedgerProgress::All || known.get(id).is_some_and(|lease| lease.keys > 0)
    };
    let ids: BTreeSet<&LeaseId> = primary.keys().chain(known.keys()).collect();
    let ids = ids.into_iter().filter(|id| primary.get(*id) != known.get(*id) && is_due(id));
    ids.map(|id| {
        let sides = [primary.get(id), known.get(id)];
        let shown = |lease: Option<&LeaseSummary>| {
            lease.map_or("missing".to_owned(), |lease| {
                format!("{} s with {}", lease.ttl, pluralize(lease.keys, "key"))
            })
        };
        let [expected, actual] = sides.map(shown);
        let what = if expected == actual { ", with different keys" } else { "" };
        Finding {
            text: format!("lease {id}: {expected} on the primary, {actual} in the ledger{what}"),
            content: format!("{sides:?}"),
            name: None,
        }
    })
    .collect()
}
