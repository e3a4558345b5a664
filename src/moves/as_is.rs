//! Implements `promote --as-is`: makes a cluster the primary with the data that it has, where the
//! records show no primary, or one that is lost.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::old_primary::freeze_alarms;
use etcd_syncer_command::sites::{Choice, Surveyor, lock_choice, lower_guard, release_guard};
use etcd_syncer_command::stream::held_lease_signals::HeldLeaseSignals;
use etcd_syncer_config::Fencing;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_model::pipeline::scope::Prefixes;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::SeenRevisions;
use etcd_syncer_replica::standby::Standby as _;
use etcd_syncer_roles::{Contents, End, Roles, SiteState, Survey};

use super::context::clusters::Clusters;
use super::report::promotion::{HookReport, RouteReport};
use super::report::step_timings::{FinishedStep, StepLog};
use super::steps::borrowed_login::BorrowedLogin;
use super::steps::promote::mark_if_diverged;
use super::steps::raise_chosen_site::{
    promote_backup, raise_site, seen_in_both_sites, unfinished_promotion,
};
use super::steps::target_revision::require_reach;
use super::steps::wait_for_route::move_clients;

/// The time limit for each response of the archive. It is short, because clients are waiting.
const RESPONSE_WITHIN: Duration = Duration::from_secs(4);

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
    pub steps: Vec<FinishedStep>,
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

    /// Fails if the chosen site cannot be raised above a revision that its clients have seen.
    pub fn require_reach(&self) -> Result<(), Fatal> {
        let current = self.survey.state(End::Target).map_or(0, |state| state.revision);
        self.seen().map_or(Ok(()), |seen| require_reach(seen, current).map(drop))
    }

    /// The revisions that clients have seen. `None` if the chosen site is above all of them.
    fn seen(&self) -> Option<SeenRevisions> {
        let Self { clusters, survey, .. } = self;
        let is_above =
            self.has_standby() || keeps_promotion(survey) && !survey.has_outrun_promotion();
        (!is_above).then(|| seen_in_both_sites(clusters, survey, self.archived_revision))
    }

    pub async fn execute(self, mut show: impl FnMut(&FinishedStep)) -> Result<AsIsReport, Fatal> {
        self.require_reach()?;
        let mut steps = StepLog::new(&mut show);
        let current = log_if_slow("recording the choice", self.record(&mut steps)).await?;
        let has_standby = current.has_standby();
        let mut has_rival = false;
        if !has_standby && let Err(error) = current.replace_other(&mut steps).await {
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
        Ok(AsIsReport {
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
        // The other site is about to be frozen, and would then keep the lease.
        if let Some(lock) = lock {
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
        let Self { clusters, survey, .. } = self;
        let other = &survey.source.name;
        mark_if_diverged(clusters, survey, steps).await;
        // Otherwise an instance would freeze the chosen site again at once.
        if let Some(time) = self.rival_claim() {
            let lowering = async {
                let rival = clusters.connect_primary().await?;
                let site = survey.topology.is_pair().then_some(other.as_str());
                Ok::<_, Fatal>(lower_guard(&rival, site, &clusters.stream, time).await?)
            };
            if let Err(error) = lowering.await {
                steps.warning(
                    "guard-not-lowered",
                    message!["cannot write to {other}: ", cause_in_other_site(&error)],
                );
            }
        }
        let standby = clusters.standby().await?;
        let chosen = standby.cluster();
        freeze_alarms::clear_all(chosen).await?;
        let survey = &self.prepare_for_clients(steps).await?;
        let choice = Choice {
            survey,
            chosen: End::Target,
            time: survey.next_choice(clusters.clock.unix_seconds()),
            policy: clusters.handover.guard_policy(&Prefixes::default()),
            keeps_promotion: keeps_promotion(survey),
        };
        choice.write(chosen).await.map_err(|error| error.with_hint("run this command again"))?;
        steps.progress("site-chosen", format!("recorded {} as the primary", survey.target.name));
        Ok(())
    }

    /// Raises the site above the revisions that clients have seen. Returns the records as they are
    /// afterwards.
    async fn prepare_for_clients(&self, steps: &mut StepLog<'_>) -> Result<Survey, Fatal> {
        let clusters = &self.clusters;
        let Some(seen) = self.seen() else {
            return Ok(self.survey.clone());
        };
        let mut standby = clusters.standby().await?;
        let stored = clusters.stored_record(&mut standby).await?;
        // The record may also be that of a rejoin that has just begun.
        clusters.surveyor().read_target().await.permit_choice()?;
        match stored.and_then(unfinished_promotion) {
            Some(record) => promote_backup(clusters, record, seen, steps).await?,
            None => raise_site(clusters, &self.survey, seen, steps).await?,
        }
        let current = Survey {
            source: self.survey.source.clone(),
            ..clusters.surveyor().read_target().await
        };
        current.permit_choice().map(|()| current)
    }

    /// The time of the other site's choice, if that site claims to have replaced the chosen one.
    fn rival_claim(&self) -> Option<u64> {
        self.survey.state(End::Source).filter(|state| state.claims())?.chosen_at
    }

    async fn replace_other(&self, steps: &mut StepLog<'_>) -> Result<(), Fatal> {
        let Self { clusters, survey, .. } = self;
        if survey.source.reading.is_err() {
            return Err(fatal![
                Cause::Failed,
                "it cannot be read, and only a running instance can freeze it later"
            ]);
        }
        if !survey.state(End::Source).is_some_and(SiteState::is_writable_candidate) {
            return Ok(());
        }
        let other = clusters.connect_primary().await?;
        if let Some(time) = self.rival_claim() {
            release_guard(&other, &clusters.stream, time).await?;
        }
        if clusters.handover.fencing == Fencing::Never {
            return Err(fatal![Cause::Failed, "--fence-primary is off"]);
        }
        let current = clusters.surveyor().read().await;
        current.require(current.roles() == Roles::Replaced(End::Target), "freeze it")?;
        if current.has_split_brain() {
            let chosen = current.state(End::Target).map(|state| state.cluster).unwrap_or_default();
            let member = freeze::member(chosen, &clusters.stream, fastrand::u16(..));
            freeze_alarms::raise_again(&other, member).await?;
        }
        steps.progress(
            "primary-frozen",
            format!("froze {}: it no longer accepts writes", survey.source.name),
        );
        Ok(())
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
