//! Checks continuously, on every instance, whether both clusters respond, and whether the logins
//! that a failover needs would work. Publishes the results for the verdict. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::text::{Escape as _, Message, Side, ToMessage as _, join_by_cause, message};
use etcd_syncer_command::old_primary::freeze_alarms::is_out_of_space;
use etcd_syncer_command::probes::compaction_permission::check_may_compact;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{Cluster, Failure, MemberClients, MemberStatus, Role};
use etcd_syncer_replica::standby::Auth as _;
use etcd_syncer_replica::{check_scope, find_checkpoint};
use etcd_syncer_source::Control;
use etcd_syncer_status::{Checks, ClusterChecks, InstanceFacts, Phase, Reach, Risk};
use tokio::time::{Instant, sleep};

use super::check_chain::ChainCheck;

const REACH_EVERY: Duration = Duration::from_secs(1);
/// A source that has heard the primary within this time makes a check unnecessary.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// Each check opens a new connection, as a command would.
const ACCESS_EVERY: Duration = Duration::from_secs(3);
/// A rejected login or a denied request costs the member a line in its log.
pub(super) const AFTER_REFUSAL: Duration = Duration::from_secs(30);
const SCOPE_EVERY: Duration = Duration::from_secs(10);
pub(super) const ROLE_EVERY: Duration = Duration::from_secs(60);
/// An operator who has granted the role waits for the warning to disappear.
pub(super) const MISSING_ROLE_EVERY: Duration = Duration::from_secs(6);

/// Waits for `period`, and then for as long as the standby is promoted.
pub(crate) async fn pause(facts: &InstanceFacts, period: Duration) {
    sleep(period).await;
    while matches!(*facts.phase.borrow(), Phase::Promoting | Phase::Promoted) {
        facts.checks.send_modify(|checks| {
            checks.primary = ClusterChecks::default();
            checks.standby = ClusterChecks::default();
            checks.risks.clear();
        });
        sleep(REACH_EVERY).await;
    }
}

fn checks_of(checks: &mut Checks, side: Side) -> &mut ClusterChecks {
    match side {
        Side::Primary => &mut checks.primary,
        Side::Standby => &mut checks.standby,
    }
}

/// Publishes an outage only if the previous check has seen one too, which an election does not
/// cause.
fn publish_reach(facts: &InstanceFacts, side: Side, reach: Reach, was_down: &mut bool) {
    let is_down = reach.is_down();
    if std::mem::replace(was_down, is_down) || !is_down {
        facts.checks.send_modify(|checks| checks_of(checks, side).reach = reach);
    }
}

pub(crate) async fn primary_reach(primary: &ClusterConfig, control: &Control) -> Infallible {
    let facts = control.facts();
    let mut was_down = false;
    let mut endpoints = Vec::new();
    let mut members = MemberClients::new(Vec::new(), &primary.session);
    let mut probed_at = Instant::now();
    let is_heard = || facts.last_heard().is_some_and(|at| at.elapsed() < HEARD_WITHIN);
    loop {
        pause(facts, REACH_EVERY).await;
        let current = control.with_discovered(primary.clone()).endpoints;
        if current != endpoints {
            members = MemberClients::new(current.clone(), &primary.session);
            endpoints = current;
        }
        let has_discovered = !control.discovered_endpoints.borrow().is_empty();
        let is_due = has_discovered && probed_at.elapsed() >= ACCESS_EVERY;
        let mut reach = Reach::Unchecked;
        let mut is_emptied = false;
        if !is_heard() || is_due || facts.checks.borrow().are_primary_endpoints_outdated {
            let archived = control.archiver.get().map_or(0, |archiver| archiver.last_index().0);
            let known = facts.committed().max(archived);
            let mut responses = members.statuses().await;
            probed_at = Instant::now();
            if !is_heard() {
                let mut statuses = responses.iter().flat_map(|(_, response)| response);
                is_emptied = statuses.any(|status| leads_emptied_cluster(status, known));
                reach = reach_of(&responses);
            }
            // A command has only the configured URLs.
            responses.retain(|(url, _)| primary.endpoints.contains(url));
            let are_outdated = has_discovered && matches!(reach_of(&responses), Reach::Silent(_));
            facts.checks.send_modify(|checks| checks.are_primary_endpoints_outdated = are_outdated);
        }
        facts.checks.send_modify(|checks| checks.is_primary_emptied = is_emptied);
        publish_reach(facts, Side::Primary, reach, &mut was_down);
    }
}

/// A leader has all committed entries. A restored cluster has a short log too, but more revisions
/// than entries.
fn leads_emptied_cluster(status: &MemberStatus, committed: u64) -> bool {
    status.is_leader()
        && (status.revision.0.unsigned_abs()..committed).contains(&status.committed.0)
}

pub(crate) async fn standby_reach(standby: &ClusterConfig, facts: &InstanceFacts) -> Infallible {
    let members = standby.members();
    let written = || facts.replica.follow.borrow().batches;
    let mut batches = written();
    let mut was_down = false;
    loop {
        pause(facts, REACH_EVERY).await;
        let previous = std::mem::replace(&mut batches, written());
        let reach =
            if batches > previous { Reach::Serving } else { reach_of(&members.statuses().await) };
        publish_reach(facts, Side::Standby, reach, &mut was_down);
    }
}

/// The claim compares the scopes too, but only after the active instance has stopped.
pub(crate) async fn passive_scope(
    standby: &ClusterConfig,
    config: &Config,
    control: &Control,
) -> Infallible {
    let cluster = standby.cluster(Role::STANDBY, Duration::ZERO);
    let options = &config.replica;
    let mut phase = control.phase();
    loop {
        // `control` keeps the sender alive, so the wait ends with a phase.
        drop(phase.wait_for(Phase::is_passive).await);
        match find_checkpoint(&cluster, &options.stream).await {
            Ok(checkpoint) => {
                let error = checkpoint
                    .and_then(|stored| check_scope(&stored, &options.stream, &options.scope).err())
                    .map(|error| error.to_message());
                let checks = &control.facts().checks;
                checks.send_modify(|checks| checks.scope_error = error);
            }
            Err(failure) => {
                tracing::debug!(%failure, "cannot read the checkpoint's scope, retrying");
                cluster.switch_endpoint();
            }
        }
        sleep(SCOPE_EVERY).await;
    }
}

fn reach_of(responses: &[(String, Result<MemberStatus, Failure>)]) -> Reach {
    let statuses = || responses.iter().filter_map(|(_, response)| response.as_ref().ok());
    let failures =
        || responses.iter().filter_map(|(url, response)| Some((url, response.as_ref().err()?)));
    let mut alarms = statuses().flat_map(|status| &status.alarms);
    // A freeze raises the same alarm, which must not be cleared.
    if alarms.any(is_out_of_space) {
        Reach::Full
    } else if statuses().any(|status| status.leader.is_some()) {
        Reach::Serving
    } else if statuses().next().is_some() {
        Reach::NoLeader
    } else if failures()
        .any(|(_, failure)| failure.is_login_rejected() || failure.is_access_denied())
    {
        Reach::Serving
    } else {
        let errors = failures().map(|(url, failure)| (url.as_str(), failure.detail()));
        if failures().any(|(_, failure)| matches!(failure, Failure::ConnectionRejected(_))) {
            Reach::Rejecting(join_by_cause(errors))
        } else {
            Reach::Silent(join_by_cause(errors))
        }
    }
}

/// Checks the password file, which commands and a restart read. A running instance keeps its
/// password for as long as the cluster accepts it.
#[derive(Default)]
struct PasswordFileCheck {
    /// When the cluster last responded to a login with a changed password.
    tried_at: Option<Instant>,
    is_rejected: bool,
}

impl PasswordFileCheck {
    async fn find_error(&mut self, cluster: &Cluster) -> Option<Message> {
        let Role { name, options, .. } = cluster.role();
        let Some(changed) = cluster.session().with_changed_password() else {
            *self = Self::default();
            return cluster.session().is_password_file_unusable().then(|| {
                message![
                    "{options}password-file is no longer usable, so this instance could not \
                     restart",
                    hint = "check the file's owner, mode and content"
                ]
            });
        };
        if self.tried_at.is_none_or(|at| at.elapsed() >= AFTER_REFUSAL) {
            let client = cluster.with_session(changed);
            let login = async { client.log_in(&client.connection_without_login().await?).await };
            match login.await {
                Err(failure) if !failure.is_login_rejected() => {
                    tracing::debug!(%failure, "cannot test the changed password, retrying");
                }
                outcome => {
                    self.tried_at = Some(Instant::now());
                    self.is_rejected = outcome.is_err();
                }
            }
        }
        self.is_rejected.then(|| {
            message![
                "the {name} rejects the new password in {options}password-file, so commands and \
                 restarted instances cannot log in",
                hint = "change the user's password in the {name} too, or restore the file"
            ]
        })
    }
}

/// The checks of one cluster's login.
struct Access<'a> {
    facts: &'a InstanceFacts,
    side: Side,
    has_failed: bool,
    password_file: PasswordFileCheck,
    role_due: Instant,
    wait: Duration,
}

impl<'a> Access<'a> {
    fn new(facts: &'a InstanceFacts, side: Side) -> Self {
        Self {
            facts,
            side,
            has_failed: false,
            password_file: PasswordFileCheck::default(),
            role_due: Instant::now(),
            wait: ACCESS_EVERY,
        }
    }

    /// Waits for the next check. The long wait after a rejected password ends as soon as another
    /// task has logged in with `session`.
    async fn pause(&self, session: &AuthSession) {
        let end = Instant::now() + self.wait;
        pause(self.facts, self.wait.min(ACCESS_EVERY)).await;
        while Instant::now() < end && session.is_password_rejected() {
            pause(self.facts, REACH_EVERY).await;
        }
    }

    /// Publishes whether `cluster` can be read. True if the check of the user's role is due.
    async fn check(&mut self, cluster: &Cluster) -> bool {
        let found = async {
            cluster.find_reachable_endpoint().await?;
            cluster.check_password().await
        }
        .await;
        let is_down = self.facts.checks.borrow().is_down(self.side);
        let error: Option<Message> = match (cluster.rejected_password_warning(), found) {
            (Some(warning), _) => Some(warning),
            // The verdict reports the outage, and this error would outlast it until the next check.
            (None, Err(failure)) if failure.is_retryable() && is_down => None,
            (None, Err(failure)) if failure.is_login_rejected() || failure.is_retryable() => {
                let name = cluster.role().name;
                Some(message!["a new connection to the {name} fails: ", failure.detail()])
            }
            // A user may have permissions for a prefix only.
            (None, Ok(()) | Err(_)) => None,
        };
        let had_failed = std::mem::replace(&mut self.has_failed, error.is_some());
        self.wait = match (self.has_failed, had_failed) {
            (true, false) => REACH_EVERY,
            (true, true) if cluster.session().is_password_rejected() => AFTER_REFUSAL,
            _ => ACCESS_EVERY,
        };
        if had_failed || !self.has_failed {
            let checks = &self.facts.checks;
            checks.send_modify(|checks| checks_of(checks, self.side).access_error = error);
        }
        if self.has_failed || is_down {
            return false;
        }
        let error = self.password_file.find_error(cluster).await;
        let checks = &self.facts.checks;
        checks.send_modify(|checks| checks_of(checks, self.side).password_file_error = error);
        self.role_due <= Instant::now()
    }

    fn publish_standby_role(&mut self, error: Option<Message>) {
        self.role_due = Instant::now() + error.as_ref().map_or(ROLE_EVERY, |_| MISSING_ROLE_EVERY);
        self.facts.checks.send_modify(|checks| checks.set(Risk::StandbyRole, error));
    }
}

pub(crate) async fn primary_access(
    primary: &ClusterConfig,
    config: &Config,
    control: &Control,
) -> Infallible {
    let mut access = Access::new(control.facts(), Side::Primary);
    let mut chain = ChainCheck::new();
    loop {
        access.pause(&primary.session).await;
        let current = control.with_discovered(primary.clone());
        let cluster = current.cluster(Role::PRIMARY, Duration::ZERO);
        // A failover works without a login, unless it is to freeze the primary.
        let needs_login = primary.session.has_user() || config.fences_primary();
        if needs_login {
            access.check(&cluster).await;
        }
        if !access.has_failed {
            Box::pin(chain.run_if_due(&cluster, config, control.facts())).await;
        }
    }
}

/// Certificates are reloaded, but the user that replication keeps in the standby is fixed at start.
fn renamed_user(standby: &ClusterConfig) -> Option<Message> {
    let current = standby.session.certificate_user()?;
    (standby.access == StandbyLogin::Certificate && current != standby.user).then(|| {
        let new = current.in_quotes();
        let old = standby.user.in_quotes();
        message![
            "the new certificate for the standby logs in as {new}, but this instance still keeps \
             the user {old} there",
            hint = "restart etcd-syncer, once {new} has role root in the standby"
        ]
    })
}

pub(crate) async fn standby_access(
    standby: &ClusterConfig,
    config: &Config,
    facts: &InstanceFacts,
) -> Infallible {
    let mut access = Access::new(facts, Side::Standby);
    let options = &config.replica;
    let mut is_new = true;
    let compacts = options.compaction == CompactionPolicy::Follow && !options.scope.is_shared();
    let mut client = standby.clone();
    loop {
        access.pause(&client.session).await;
        let mut standby = client.open_without_retries();
        if access.check(standby.cluster()).await && compacts {
            // Only the second check adds an entry to the standby's log.
            let error = match standby.cluster().root_denial().await {
                Some(_) => check_may_compact(&mut standby).await.err(),
                None => None,
            };
            access.publish_standby_role(error.map(|fatal| fatal.message));
        }
        let mut renamed = renamed_user(&client);
        if renamed.is_some() && matches!(standby.is_auth_enabled().await, Ok(false)) {
            renamed = None;
        }
        facts.checks.send_modify(|checks| checks.set(Risk::Certificate, renamed));
        client = client.starting_at(standby.endpoint());
        let key = reserved::checkpoint_key(&options.stream);
        if is_new && let Ok(found) = standby.cluster().read(&key).await {
            is_new = found.is_none();
            facts.checks.send_modify(|checks| checks.is_standby_new = is_new);
        }
    }
}
