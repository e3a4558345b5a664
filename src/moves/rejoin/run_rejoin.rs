//! Runs a confirmed rejoin, with one method for each `RejoinStep`.

use std::path::Path;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Escape as _, Message, message};
use etcd_syncer_command::files::temporary_database::TemporaryDatabase;
use etcd_syncer_command::old_primary::freeze_alarms::{self, frozen_by};
use etcd_syncer_command::sites::{Choice, lock_choice};
use etcd_syncer_command::stream::held_lease_signals::HeldLeaseSignals;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, WriteAccess};
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::install::SnapshotFile;
use etcd_syncer_replica::standby::Auth as _;
use etcd_syncer_replica::{LeaseSignal, promoted_user, set_write_access};
use etcd_syncer_roles::{Contents, End, Roles};
use etcd_syncer_source::raft::fetch_snapshot::fetch_target;

use super::compare::OldCluster;
use super::database;
use super::overwrite::first_checkpoint;
use super::preflight::{NO_HISTORY, Rejoin};
use super::records::Stage;
use super::report::RejoinReport;
use crate::end_stuck_step::limit;
use crate::step_order_and_deadlines::RejoinStep;
use crate::step_timings::{FinishedStep, StepLog};

struct Run<'a> {
    plan: Rejoin,
    steps: StepLog<'a>,
    report: RejoinReport,
    suspension: Option<HeldLeaseSignals>,
    claimed_at: Option<u64>,
    /// Held until the site has its checkpoint.
    lock: Option<HeldLeaseSignals>,
}

/// What is left to install in the old primary.
enum Work {
    /// The new primary's database. Its path is valid while the file is open.
    Database { target: SnapshotFile, _file: TemporaryDatabase },
    /// Nothing: the old primary is already the standby, at this checkpoint.
    Done(Box<Checkpoint>),
}

impl Rejoin {
    /// Makes the old primary the standby of the new one. Data that only the old primary has is
    /// saved to a file, and then overwritten.
    ///
    /// # Errors
    /// [`Fatal`]; running the same command again resumes the rejoin.
    pub async fn execute(self, mut show: impl FnMut(&FinishedStep)) -> Result<RejoinReport, Fatal> {
        let report = RejoinReport {
            stream: self.options.stream.clone(),
            standby: self.both.old_id,
            primary: self.both.new_id,
            ..RejoinReport::default()
        };
        let mut run = Box::new(Run {
            plan: self,
            steps: StepLog::new(&mut show),
            report,
            suspension: None,
            claimed_at: None,
            lock: None,
        });
        run.step(RejoinStep::DeleteOldLogin, Run::delete_old_login).await?;
        let work = run.step(RejoinStep::Fetch, Run::fetch).await?;
        run.step(RejoinStep::Freeze, Run::freeze).await?;
        run.step(RejoinStep::SaveLostWrites, Run::save_lost_writes).await?;
        run.step(RejoinStep::CheckWriters, Run::check_writers).await?;
        run.step(RejoinStep::CreateLogin, Run::create_login).await?;
        run.step(RejoinStep::SetWriteAccess, Run::set_write_access).await?;
        run.step(RejoinStep::SuspendGuard, Run::suspend_guard).await?;
        run.step(RejoinStep::Unfreeze, Run::unfreeze).await?;
        run.step(RejoinStep::EndGuard, Run::end_guard).await?;
        run.step(RejoinStep::Install, async |run| run.install(work).await).await?;
        run.step(RejoinStep::Inspect, Run::inspect).await?;
        run.step(RejoinStep::MoveLearner, Run::move_learner).await?;
        run.step(RejoinStep::ReleaseInstances, async |run| run.release_instances().await).await?;
        run.step(RejoinStep::WaitForInstance, Run::wait_for_instance).await?;
        Ok(RejoinReport { steps: run.steps.take_done(), ..run.report })
    }
}

impl Run<'_> {
    async fn step<T>(
        &mut self,
        step: RejoinStep,
        work: impl AsyncFnOnce(&mut Self) -> Result<T, Fatal>,
    ) -> Result<T, Fatal> {
        let rule = step.rule();
        let old = self.plan.options.old_primary();
        let watched = rule.needs_writes.then_some(&old);
        let running = limit(Box::pin(work(self)), rule.doing, rule.deadline, watched);
        match log_if_slow(rule.doing, running).await {
            Ok(done) => Ok(done),
            Err(error) => Err(log_if_slow("cleaning up", self.clean_up(step, error)).await),
        }
    }

    /// Deletes the primary's copy of the user that the old site's promotion created, which has role
    /// root and outlasts a rotation of the password. The database is fetched afterwards, so the
    /// user does not return to the old site.
    async fn delete_old_login(&mut self) -> Result<(), Fatal> {
        let Rejoin { options, records, .. } = &self.plan;
        let name = promoted_user(&options.standby.user);
        let primary = &options.primary;
        let is_in_use = primary.user == name || promoted_user(&primary.user) == name;
        // With other tenants, an unknown configuration may log in as that user.
        let is_own = records.scope.is_whole() && options.standby.session.credentials().is_some();
        if is_in_use || !is_own || !self.plan.both.new_keys.users().await?.contains(&name) {
            return Ok(());
        }
        self.require_same_records().await?;
        let what = format!("deleted user {} in the primary", name.in_quotes());
        let deletion = [AuthCall::DeleteUser { name }];
        for response in self.plan.both.new_keys.change_auth(&deletion).await {
            response?;
        }
        self.steps.detail("old-login-deleted", what);
        Ok(())
    }

    async fn fetch(&mut self) -> Result<Work, Fatal> {
        if let Some(checkpoint) =
            self.plan.records.existing.clone().filter(|_| !self.plan.has_work())
        {
            return Ok(Work::Done(Box::new(checkpoint)));
        }
        self.plan.new_revision = self.plan.both.new.revision().await?;
        let options = &self.plan.options;
        let primary = options.as_standby(&options.primary).connect_standby().await?.config;
        let file = database::create(&options.dir)?;
        let target = fetch_target(&primary, file.as_file(), file.path(), u64::MAX).await?;
        let what = format!("fetched the new primary's database, up to index {}", target.index);
        self.steps.progress("database-fetched", what);
        // The new primary has grown while the operator read the findings.
        let copying = self.plan.check_space(Some(&file)).await?;
        if copying > self.plan.copying {
            self.steps.warning("history-not-copied", NO_HISTORY);
        }
        self.plan.copying = copying;
        self.plan.check_request_limit(Some(&file)).await?;
        Ok(Work::Database { target, _file: file })
    }

    async fn freeze(&mut self) -> Result<(), Fatal> {
        let locked = lock_choice(&self.plan.both.new, &self.plan.options.stream).await;
        // A primary that was replaced in the meantime is frozen, and grants no lock.
        if locked.is_err() {
            self.require_same_records().await?;
        }
        self.lock = Some(locked?);
        self.require_same_records().await?;
        self.claim_for_primary().await?;
        let old = &self.plan.both.old;
        if self.plan.needs_freeze() && frozen_by(&old.alarms().await?).is_empty() {
            freeze_alarms::require_auth_kept(old, self.plan.options.unchecked_auth).await?;
            self.raise_alarms().await?;
        }
        Ok(())
    }

    /// Keeps the roles decided if the command is interrupted, and keeps instances from replicating
    /// until the step `ReleaseInstances`.
    async fn claim_for_primary(&mut self) -> Result<(), Fatal> {
        let Rejoin { options, records, .. } = &self.plan;
        let survey = &records.survey;
        if survey.roles() == Roles::Protected(End::Source) && !self.plan.has_work() {
            return Ok(());
        }
        let stored = survey.state(End::Source).and_then(|state| state.guard);
        let choice = Choice {
            survey,
            chosen: End::Source,
            time: survey.next_choice(options.clock.unix_seconds()),
            policy: stored.unwrap_or(GuardPolicy::Alert),
            keeps_promotion: survey.contents(End::Source) == Some(Contents::Promoted),
        };
        choice.write(&self.plan.both.new).await?;
        self.claimed_at = Some(choice.time);
        Ok(())
    }

    async fn save_lost_writes(&mut self) -> Result<(), Fatal> {
        let plan = &mut self.plan;
        let confirmed = plan.lost_writes();
        let now = OldCluster::read(&plan.both.old).await?;
        if !plan.old.has_stayed_frozen(&now) {
            plan.old = now;
            plan.compare().await?;
        }
        let lost = plan.lost_writes();
        self.report.lost = lost.clone();
        let Some(file) = plan.old.database.take().filter(|_| !lost.is_empty()) else {
            return Ok(());
        };
        let cluster = plan.both.old_id;
        let path = database::save(&file, &plan.options.dir, cluster, plan.old.revision).await?;
        self.steps.progress("old-database-saved", saved_message(&path));
        if lost != confirmed {
            let what = "the old primary has changed since the summary; the saved database has \
                        those writes too";
            self.steps.warning("more-writes-lost", what);
        }
        self.report.saved = Some(path);
        Ok(())
    }

    /// Covers the time at the prompt, and an old primary that only this command has frozen.
    async fn check_writers(&mut self) -> Result<(), Fatal> {
        if self.plan.options.force {
            return Ok(());
        }
        let has_warned = self.plan.writers.is_some();
        self.plan.begin_observing_writers().await;
        let Some(writers) = &self.plan.writers else {
            return Ok(());
        };
        let observed = writers.observe().await;
        if let Some(warning) = observed.watches.clone().filter(|_| !has_warned) {
            self.steps.warning("clients-may-remain", warning);
        }
        observed.require_none()
    }

    async fn create_login(&mut self) -> Result<(), Fatal> {
        if let Some(login) = &self.plan.options.borrowed_login {
            login.create_user(&mut self.steps).await?;
        }
        if self.plan.has_work() {
            self.plan.options.restore_login().await?;
        }
        // The login that the checks have used may be gone now.
        self.plan.options.borrowed_login = None;
        self.plan.both = self.plan.options.connect_both().await?;
        Ok(())
    }

    /// Makes the roles read-only while the freeze still rejects the clients. A standby that others
    /// may use gets back the permissions that the guard has withheld.
    async fn set_write_access(&mut self) -> Result<(), Fatal> {
        let Rejoin { records, both, .. } = &mut self.plan;
        let access =
            if records.scope.is_whole() { WriteAccess::Withheld } else { WriteAccess::Granted };
        // A login without role root does not replicate users either.
        if !records.needs_ledger()
            || !both.old_keys.is_auth_enabled().await?
            || both.old.root_denial().await.is_some()
        {
            return Ok(());
        }
        self.require_same_records().await?;
        if set_write_access(&mut self.plan.both.old_keys, access).await? {
            self.steps.detail("roles-changed", "gave the roles the permissions of a standby");
        }
        Ok(())
    }

    /// Suspends the guard, and then repeats the checks. The old primary must be unfrozen before it
    /// can get a checkpoint. Until the signals are released, no instance and no other rejoin
    /// changes its alarms. They expire if the command dies, and the guard then freezes it again.
    async fn suspend_guard(&mut self) -> Result<(), Fatal> {
        let both = &self.plan.both;
        let name = self.plan.records.promoted_at.primary.to_string();
        let (lock, others) = (LeaseSignal::Freezing, [LeaseSignal::Rejoining]);
        // Only the step's deadline limits the wait.
        let begun = HeldLeaseSignals::acquire(&both.new, &name, lock, &others, Duration::MAX).await;
        self.suspension = Some(begun.map_err(|why| both.new.fatal("suspend the guard in", &why))?);
        self.require_same_records().await?;
        if self.plan.old.is_frozen() {
            let now = OldCluster::read(&self.plan.both.old).await?;
            if !self.plan.old.has_stayed_frozen(&now) {
                return Err(fatal![
                    Cause::Failed,
                    "another client unfroze the old primary after it was compared"
                ]
                .with_id("primary-unfrozen"));
            }
        }
        Ok(())
    }

    async fn unfreeze(&mut self) -> Result<(), Fatal> {
        let is_frozen = self.plan.old.is_frozen();
        let plan = &mut self.plan;
        freeze_alarms::clear(&plan.both.old, &plan.both.full_members).await?;
        let Rejoin { options, records, comparison, .. } = plan;
        let Some(comparison) = comparison.take().filter(|_| records.needs_ledger()) else {
            return options.clear_leftovers(records, &mut plan.both, self.claimed_at).await;
        };
        let is_aligned = records.can_align(plan.old.revision, plan.new_revision);
        let aligned_at = is_aligned.then_some(Revision(plan.old.revision));
        let checkpoint =
            first_checkpoint(plan.both.new_id, &comparison, &records.scope, aligned_at, is_frozen);
        let replaced = records.replaced_streams.clone();
        let steps = &mut self.steps;
        options.unfreeze_as_standby(comparison, checkpoint, replaced, self.claimed_at, steps).await
    }

    async fn end_guard(&mut self) -> Result<(), Fatal> {
        self.release_signals().await;
        self.steps.detail("guard-ended", "ended the guard of the old primary");
        Ok(())
    }

    async fn install(&mut self, work: Work) -> Result<(), Fatal> {
        let Rejoin { options, records, .. } = &self.plan;
        let target = match &work {
            Work::Database { target, .. } => target.clone(),
            Work::Done(checkpoint) => {
                self.steps.progress("already-a-standby", "the old primary is already a standby");
                self.report.set_position(checkpoint);
                return Ok(());
            }
        };
        let both = &self.plan.both;
        options.reverse_ownership(records.promoted_at.primary, both.new_id).await?;
        options.install(target, self.plan.copying, &mut self.report, &mut self.steps).await
    }

    /// With a partial scope, the revision also counts the writes of other tenants.
    async fn inspect(&mut self) -> Result<(), Fatal> {
        let Rejoin { options, records, .. } = &self.plan;
        let has_tenants = !records.scope.is_whole() && !self.plan.old.is_frozen();
        if records.stage() != Stage::Standby && !has_tenants {
            self.report.has_other_writers = options.has_other_writers().await?;
        }
        Ok(())
    }

    async fn move_learner(&mut self) -> Result<(), Fatal> {
        let options = &self.plan.options;
        if let Some(learner) = &options.learner {
            self.report.may_lack_instances = !options.move_learner(&**learner).await?;
        }
        Ok(())
    }

    async fn release_instances(&self) -> Result<(), Fatal> {
        self.plan.options.release_instances(self.claimed_at).await
    }

    async fn wait_for_instance(&mut self) -> Result<(), Fatal> {
        self.report.is_replicating = self.plan.options.wait_for_instance().await?;
        Ok(())
    }

    /// Freezes an old primary again that was unfrozen and has no checkpoint, and resumes the guard.
    async fn clean_up(&mut self, step: RejoinStep, error: Fatal) -> Fatal {
        let mut state = Message::default();
        if step == RejoinStep::Unfreeze
            && self.plan.old.is_frozen()
            && let Err(why) = self.freeze_unless_standby().await
        {
            let why = why.message.cause();
            state =
                message!["THE OLD PRIMARY MAY ACCEPT WRITES, so keep clients away (", why, "): "];
        }
        self.release_signals().await;
        let error = fatal![error.cause, state, error];
        let has_become_primary = self.plan.records.survey.roles().primary() == Some(End::Target);
        if has_become_primary || step == RejoinStep::CheckWriters {
            return error;
        }
        error.with_hint("to continue, run this command again")
    }

    async fn release_signals(&mut self) {
        for signals in [self.suspension.take(), self.lock.take()].into_iter().flatten() {
            signals.release().await;
        }
    }

    async fn freeze_unless_standby(&mut self) -> Result<(), Fatal> {
        let options = &self.plan.options;
        match options.existing_checkpoint(&mut self.plan.both).await? {
            Some(_) => Ok(()),
            None => self.raise_alarms().await,
        }
    }

    async fn raise_alarms(&mut self) -> Result<(), Fatal> {
        let stream = &self.plan.options.stream;
        let member = freeze::member(self.plan.both.new_id, stream, fastrand::u16(..));
        freeze_alarms::raise_again(&self.plan.both.old, member).await?;
        self.steps
            .progress("old-primary-frozen", "froze the old primary: it no longer accepts writes");
        Ok(())
    }

    /// The clusters may even have exchanged their roles while the command waited at its prompt.
    async fn require_same_records(&mut self) -> Result<(), Fatal> {
        let plan = &mut self.plan;
        let survey = plan.options.survey().await;
        plan.records.survey = survey.clone();
        let now = plan.options.read_records(survey, &mut plan.both).await?;
        plan.records.require_same(&now)
    }
}

fn saved_message(file: &Path) -> Message {
    let file = file.display();
    message![
        "saved the old primary's database, which has unreplicated writes, in {file}",
        hint = "inspect it with ",
        Command::syncer("dump snapshot").arg(&file),
        hint = "copy keys from it to the primary with ",
        Command::syncer("undo").option("snapshot", &file).option("prefix", "PREFIX")
    ]
}
