//! Implements `promote --as-is`: makes a cluster the primary with the data that it has, where the
//! records show no primary, or one that is lost. The phases are those of any move:
//!
//! ```text
//! freeze the rival --> Alone --raise and correct--> Restored --> open
//! ```

use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::old_primary::freeze_alarms::{self, half_frozen_by};
use etcd_syncer_command::sites::{Choice, Surveyor, lock_choice, release_guard};
use etcd_syncer_command::stream::held_lease_signals::HeldLeaseSignals;
use etcd_syncer_config::Fencing;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_model::pipeline::plan::auth::WriteAccess;
use etcd_syncer_model::pipeline::scope::Prefixes;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::Standby as _;
use etcd_syncer_replica::{LeaseSignal, SeenRevisions, set_write_access};
use etcd_syncer_roles::{Contents, End, Roles, SiteState, Survey};

use super::context::clusters::Clusters;
use super::preflight::remaining_writers::{RemainingWriters, default_quiet_period};
use super::report::promotion::{HookReport, RouteReport};
use super::report::step_timings::{FinishedStep, StepLog};
use super::steps::borrowed_login::BorrowedLogin;
use super::steps::promote::mark_if_diverged;
use super::steps::raise_chosen_site::{
    RaisedSite, promote_backup, raise_site, seen_in_both_sites, unfinished_promotion,
};
use super::steps::refuse_early_watches::Readers;
use super::steps::target_revision::require_reach;
use super::steps::wait_for_clients::wait_for_clients;
use super::steps::wait_for_route::move_clients;

/// The time limit for each response of the archive. It is short, because clients are waiting.
const RESPONSE_WITHIN: Duration = Duration::from_secs(4);

const OR_STOP: &str = "or stop its members, or pass --fence-primary=false";

/// A choice that the roles permit, and that has changed nothing yet.
pub struct AsIs {
    clusters: Clusters,
    pub survey: Survey,
    /// Set if the site was restored from the other site's data, and has only that site's user.
    borrowed_login: Option<Box<BorrowedLogin>>,
    /// False if the choice can be made without a new user, if only with the client certificate.
    is_refused: bool,
    /// The highest revision that the archive shows for a state that the chosen site may lack.
    archived_revision: i64,
}

#[derive(Debug, serde::Serialize)]
pub struct AsIsReport {
    pub primary: String,
    pub revision: i64,
    pub has_standby: bool,
    /// The other cluster accepted writes, and this command has not frozen it.
    #[serde(skip)]
    pub has_rival: bool,
    pub on_open: Option<HookReport>,
    pub application_endpoint: Option<RouteReport>,
    /// Describes the clients that still use the other cluster, which is frozen.
    pub clients_left_behind: Option<Message>,
    pub steps: Vec<FinishedStep>,
}

/// The other site accepts no writes, as far as this command can or may see to that.
struct Alone {
    /// Has the other site's last revision.
    survey: Survey,
}

/// The chosen site is above the revisions that clients have seen, and only awaits the opening.
struct Restored {
    survey: Survey,
    raised: Option<RaisedSite>,
    /// Keeps instances from freezing a site that is unfrozen, and not yet recorded as chosen.
    signal: Option<HeldLeaseSignals>,
}

/// An archived state that the chosen site may lack.
#[derive(Clone, Copy, Debug)]
pub struct LaterState {
    pub until: Timestamp,
    /// True if the site cannot have been restored from this state: a restore raises the revision.
    pub has_higher_revision: bool,
}

impl AsIs {
    pub async fn check(clusters: Clusters) -> Result<Self, Fatal> {
        let mut survey = log_if_slow("querying both clusters", clusters.surveyor().read()).await;
        let mut borrowed_login = None;
        let is_refused = survey.target.reading.as_ref().is_err_and(|error| error.is_refused);
        // The site may have been read as the user of the client certificate.
        let may_hide_refusal =
            survey.target.reading.is_ok() && clusters.standby.session.has_unused_password();
        if let Some(other) = clusters
            .primary
            .as_ref()
            .filter(|_| (is_refused || may_hide_refusal) && survey.topology.is_pair())
        {
            let reading = async {
                borrowed_login = BorrowedLogin::find(&clusters.standby, other).await;
                if is_refused {
                    let chosen =
                        borrowed_login.as_ref().map_or(&clusters.standby, |login| &login.admin);
                    survey = Surveyor::new(Some(other), chosen, &clusters.stream).read().await;
                }
            };
            log_if_slow("checking the site's login", reading).await;
        }
        survey.permit_choice()?;
        Ok(Self { clusters, survey, borrowed_login, is_refused, archived_revision: 0 })
    }

    /// When the archive last had a state that the chosen site may lack.
    pub async fn later_state_in_archive(&mut self) -> Result<Option<LaterState>, Fatal> {
        let Some(url) = self.clusters.recovery.archive.clone() else {
            return Ok(None);
        };
        let store = url.open_even_without_key(&self.clusters.stream)?;
        let store = store.with_silence_limit(RESPONSE_WITHIN);
        let catalog = log_if_slow("listing the archive", Box::pin(store.list_ends())).await?;
        if catalog.timelines().is_empty() {
            return Err(Fatal::new(Cause::Failed, format!("{} is empty", store.location)));
        }
        let chosen = self.survey.state(End::Target).copied().unwrap_or_default();
        let ranges = catalog.usable_ranges();
        let later = catalog.ends(&ranges).into_iter().filter(|end| {
            end.timeline().cluster != chosen.cluster || end.certain_revision().0 > chosen.revision
        });
        let latest = later.max_by_key(|end| end.until);
        self.archived_revision = latest.as_ref().map_or(0, |end| end.certain_revision().0);
        Ok(latest.map(|end| LaterState {
            until: end.until,
            has_higher_revision: end.certain_revision().0 > chosen.revision,
        }))
    }

    /// Fails if the choice would mislead clients, or open the other site to anyone.
    pub async fn require_safe(&self) -> Result<(), Fatal> {
        let Self { clusters, survey, .. } = self;
        let current = survey.state(End::Target).map_or(0, |state| state.revision);
        if let Some(seen) = self.seen(survey) {
            require_reach(seen, current)?;
            if !self.is_refused {
                self.require_no_early_clients().await?;
            }
        }
        if self.freezes_rival() && !self.has_standby() {
            let unchecked = clusters.handover.unchecked_auth;
            let rival = clusters.connect_primary().await?;
            let checking = freeze_alarms::require_auth_kept(&rival, unchecked);
            checking.await.map_err(|error| error.with_hint(OR_STOP))?;
        }
        Ok(())
    }

    /// The watches that are open in a frozen site are not cancelled. Without its peer port, it can
    /// only be raised once it accepts writes.
    async fn require_no_early_clients(&self) -> Result<(), Fatal> {
        let is_frozen = self.survey.state(End::Target).is_some_and(SiteState::is_frozen);
        if !is_frozen || self.clusters.handover.are_clients_stopped {
            return Ok(());
        }
        if !self.clusters.handover.accepts_watches {
            Readers::NONE.require_no_more(&self.clusters).await?;
        }
        let site = self.clusters.standby().await?;
        if site.can_propose(0).await {
            return Ok(());
        }
        let writers = RemainingWriters::begin(site.cluster(), default_quiet_period()).await;
        if writers.observe().await.found.is_none() {
            return Ok(());
        }
        let name = &self.survey.target.name;
        Err(fatal![
            Cause::Failed,
            "clients try to write to {name}, and would get revisions that other clients have seen",
            hint = "stop them, and run this command again",
            hint = "or make the peer port of {name} reachable, through which it is prepared while \
                    it stays frozen"
        ]
        .with_id("chosen-site-in-use"))
    }

    /// The revisions that clients have seen. `None` if the chosen site is above all of them.
    fn seen(&self, survey: &Survey) -> Option<SeenRevisions> {
        let is_above =
            self.has_standby() || keeps_promotion(&self.survey) && !survey.has_outrun_promotion();
        (!is_above).then(|| seen_in_both_sites(&self.clusters, survey, self.archived_revision))
    }

    pub async fn execute(self, mut show: impl FnMut(&FinishedStep)) -> Result<AsIsReport, Fatal> {
        let current = self.survey.state(End::Target).map_or(0, |state| state.revision);
        self.seen(&self.survey).map(|seen| require_reach(seen, current)).transpose()?;
        let mut steps = StepLog::new(&mut show);
        let current = log_if_slow("recording the choice", self.record(&mut steps)).await?;
        let has_standby = current.has_standby();
        let mut has_rival = false;
        if !has_standby && let Err(error) = current.confirm_alone(&mut steps).await {
            let state = current.survey.state(End::Source);
            has_rival = state.is_some_and(SiteState::is_writable_candidate);
            let other = &current.survey.source.name;
            steps.warning(
                "primary-not-frozen",
                message![
                    "{other} MAY STILL ACCEPT WRITES: ",
                    cause_in_other_site(&error),
                    hint = "stop its members"
                ],
            );
        }
        let [replaced, chosen] =
            End::BOTH.map(|end| current.survey.state(end).copied().unwrap_or_default());
        let last = Checkpoint {
            revision: Revision(chosen.revision),
            ..Checkpoint::initial(replaced.cluster, [0; 32], Prefixes::default())
        };
        let moved = move_clients(&current.clusters, chosen.cluster, &last).await;
        let has_moved = moved.on_open.iter().all(|hook| hook.error.is_none())
            && moved.route.iter().all(|route| route.error.is_none());
        let mut clients_left_behind = None;
        if has_moved && !has_standby && !has_rival && replaced.is_candidate() {
            clients_left_behind = wait_for_clients(&current.clusters).await;
        }
        Ok(AsIsReport {
            clients_left_behind,
            primary: current.survey.target.name.clone(),
            revision: current.clusters.standby().await?.about().await?.revision,
            has_standby,
            has_rival,
            on_open: moved.on_open,
            application_endpoint: moved.route,
            steps: steps.take_done(),
        })
    }

    /// Records the choice unless it has no effect, and returns the state from which it was made.
    async fn record(self, steps: &mut StepLog<'_>) -> Result<Self, Fatal> {
        if let Some(login) = &self.borrowed_login
            && let Err(error) = login.create_primary_user(steps).await
        {
            if self.is_refused {
                return Err(error);
            }
            steps.warning(
                "login-not-created",
                message!["continuing with the client certificate: ", error],
            );
        }
        let current = self.check_again().await?;
        if !current.may_meet_rejoin() {
            return current.choose(steps).await.map(|()| current);
        }
        let lock = current.lock(steps).await?;
        let recording = async {
            let current = current.check_again().await?;
            current.choose(steps).await.map(|()| current)
        };
        let recorded = recording.await;
        // A frozen site revokes no lease. It has expired there once the site is unfrozen.
        if let Some(lock) = lock.filter(|_| !steps.has("primary-frozen")) {
            lock.release().await;
        }
        recorded
    }

    /// Fails if a site was chosen while this command waited at its prompt, or for the lock.
    async fn check_again(self) -> Result<Self, Fatal> {
        let current = Self::check(self.clusters).await?;
        let choices = |survey: &Survey| {
            End::BOTH.map(|end| survey.state(end).and_then(|state| state.chosen_at))
        };
        if choices(&current.survey) != choices(&self.survey) {
            return Err(fatal![
                Cause::ConcurrentMove,
                "the records have changed since the summary",
                hint = "run this command again"
            ]);
        }
        Ok(Self { archived_revision: self.archived_revision, ..current })
    }

    fn has_standby(&self) -> bool {
        self.survey.roles() == Roles::Protected(End::Target)
    }

    /// Only a site that accepts writes can have the chosen one rejoin it.
    fn may_meet_rejoin(&self) -> bool {
        let other = self.survey.state(End::Source);
        self.survey.topology.is_pair() && other.is_some_and(SiteState::is_writable_candidate)
    }

    async fn lock(&self, steps: &mut StepLog<'_>) -> Result<Option<HeldLeaseSignals>, Fatal> {
        let clusters = &self.clusters;
        let locking =
            async { lock_choice(&clusters.connect_primary().await?, &clusters.stream).await };
        match locking.await {
            Err(error) if error.cause != Cause::ConcurrentMove => {
                steps.warning(
                    "roles-not-locked",
                    message!["cannot rule out a running rejoin: ", cause_in_other_site(&error)],
                );
                Ok(None)
            }
            locked => locked.map(Some),
        }
    }

    async fn choose(&self, steps: &mut StepLog<'_>) -> Result<(), Fatal> {
        if self.has_standby() {
            return Ok(());
        }
        let alone = self.stop_rival(steps).await?;
        let opening = async {
            let restored = Box::pin(self.restore(alone, steps)).await?;
            self.open(restored, steps).await
        };
        let opened = opening.await.map_err(|error| error.with_hint("run this command again"));
        if !steps.has("primary-frozen") {
            return opened;
        }
        let other = &self.survey.source.name;
        let back = Command::syncer("promote --as-is").option("to", other);
        let hint = match self.survey.topology.is_pair() {
            true => message!["{other} IS FROZEN: to return to it instead, run ", back],
            false => message!["the other cluster IS FROZEN"],
        };
        opened.map_err(|error| error.with_hint(hint))
    }

    fn freezes_rival(&self) -> bool {
        self.survey.state(End::Source).is_some_and(SiteState::is_writable_candidate)
            && self.clusters.handover.fencing != Fencing::Never
    }

    async fn stop_rival(&self, steps: &mut StepLog<'_>) -> Result<Alone, Fatal> {
        let Self { clusters, survey, .. } = self;
        mark_if_diverged(clusters, survey, steps).await;
        // Otherwise an instance would freeze the chosen site again at once.
        if let Err(error) = self.end_claim(survey).await {
            let other = &survey.source.name;
            let text = message!["cannot write to {other}: ", cause_in_other_site(&error)];
            steps.warning("guard-not-lowered", text);
        }
        if !self.freezes_rival() {
            return Ok(Alone { survey: survey.clone() });
        }
        self.freeze_rival(steps).await.map_err(|error| {
            let other = &survey.source.name;
            let why = cause_in_other_site(&error);
            fatal![error.cause, "cannot freeze {other}: ", why, hint = OR_STOP]
        })?;
        let source = clusters.surveyor().read().await.source;
        let source = if source.reading.is_ok() { source } else { survey.source.clone() };
        Ok(Alone { survey: Survey { source, ..survey.clone() } })
    }

    /// Ends the other site's claim to have replaced the chosen one.
    async fn end_claim(&self, survey: &Survey) -> Result<(), Fatal> {
        let claimant = survey.state(End::Source).filter(|state| state.claims());
        if let Some(time) = claimant.and_then(|state| state.chosen_at) {
            let rival = self.clusters.connect_primary().await?;
            release_guard(&rival, &self.clusters.stream, time).await?;
        }
        Ok(())
    }

    async fn freeze_rival(&self, steps: &mut StepLog<'_>) -> Result<(), Fatal> {
        let Self { clusters, survey, .. } = self;
        let rival = clusters.connect_primary().await?;
        freeze_alarms::require_auth_kept(&rival, clusters.handover.unchecked_auth).await?;
        let chosen = survey.state(End::Target).map(|state| state.cluster).unwrap_or_default();
        let member = freeze::member(chosen, &clusters.stream, fastrand::u16(..));
        freeze_alarms::raise_again(&rival, member).await?;
        let what = format!("froze {}: it no longer accepts writes", survey.source.name);
        steps.progress("primary-frozen", what);
        Ok(())
    }

    /// Raises the site above the revisions that clients have seen, and lets its roles write.
    async fn restore(&self, alone: Alone, steps: &mut StepLog<'_>) -> Result<Restored, Fatal> {
        let clusters = &self.clusters;
        let Alone { mut survey } = alone;
        let mut site = clusters.standby().await?;
        let mut raised = None;
        let mut signal = None;
        if let Some(seen) = self.seen(&survey) {
            let backup = clusters.stored_record(&mut site).await?.and_then(unfinished_promotion);
            // The record may also be that of a rejoin that has just begun.
            clusters.surveyor().read_target().await.permit_choice()?;
            let mut frozen_by = half_frozen_by(&site.cluster().alarms().await?);
            if backup.is_some() || !frozen_by.is_empty() && !site.can_propose(0).await {
                signal = Some(self.unfreeze().await?);
                frozen_by.clear();
            }
            match backup {
                Some(record) => promote_backup(clusters, record, seen, steps).await?,
                None => raised = Some(raise_site(clusters, &survey, seen, frozen_by, steps).await?),
            }
            survey = Survey { source: survey.source, ..clusters.surveyor().read_target().await };
            survey.permit_choice()?;
        }
        match set_write_access(&mut site, WriteAccess::Granted).await {
            Ok(true) => steps.detail("writes-granted", "granted the roles their write permissions"),
            Ok(false) => {}
            Err(failure) if failure.is_permission_denied() => steps.warning(
                "roles-not-checked",
                "without role root, this command cannot check that the site's roles may write",
            ),
            Err(failure) => return Err(failure.into()),
        }
        Ok(Restored { survey, raised, signal })
    }

    async fn unfreeze(&self) -> Result<HeldLeaseSignals, Fatal> {
        let site = self.clusters.standby().await?;
        freeze_alarms::clear_all(site.cluster()).await?;
        let stream = &self.clusters.stream;
        Ok(HeldLeaseSignals::raise(site.cluster(), stream, LeaseSignal::Promoting).await?)
    }

    async fn open(&self, restored: Restored, steps: &mut StepLog<'_>) -> Result<(), Fatal> {
        let clusters = &self.clusters;
        let Restored { survey, raised, signal } = restored;
        let signal = match signal {
            Some(signal) => signal,
            None => self.unfreeze().await?,
        };
        if let Some(raised) = raised {
            raised.compact(clusters).await?;
        }
        let choice = Choice {
            survey: &survey,
            chosen: End::Target,
            time: survey.next_choice(clusters.clock.unix_seconds()),
            policy: clusters.handover.guard_policy(&Prefixes::default()),
            keeps_promotion: keeps_promotion(&self.survey),
        };
        choice.write(clusters.standby().await?.cluster()).await?;
        signal.release().await;
        steps.progress("site-chosen", format!("recorded {} as the primary", survey.target.name));
        Ok(())
    }

    /// Freezes a rival that has returned, or that another command has opened meanwhile.
    async fn confirm_alone(&self, steps: &mut StepLog<'_>) -> Result<(), Fatal> {
        let current = self.clusters.surveyor().read().await;
        match current.state(End::Source) {
            Some(other) if other.is_writable_candidate() => {}
            Some(_) => return Ok(()),
            None if steps.has("primary-frozen") => return Ok(()),
            None => {
                let why = "it cannot be read, and only a running instance can freeze it later";
                return Err(Fatal::new(Cause::Failed, why));
            }
        }
        if self.clusters.handover.fencing == Fencing::Never {
            return Err(fatal![Cause::Failed, "--fence-primary is off"]);
        }
        current.require(current.roles() == Roles::Replaced(End::Target), "freeze it")?;
        self.end_claim(&current).await?;
        self.freeze_rival(steps).await
    }
}

/// True if a move has made the chosen site the primary, and the records still show that.
fn keeps_promotion(survey: &Survey) -> bool {
    survey.contents(End::Target) == Some(Contents::Promoted)
        && survey.unprotected() == Some(End::Target)
}

/// The usual hints would make the replaced site writable: clearing NOSPACE also clears a freeze.
fn cause_in_other_site(error: &Fatal) -> Message {
    error.message.without_hints()
}
