//! `promote`: the primary is lost, and the standby takes its clients.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::known::{BETWEEN_STATES, Known, check_room, half_installed};
use super::report::Report;
use super::steps::{Done, Steps};
use super::survey::{Survey, sort_endpoints};
use super::{opening, still, stream};
use crate::client::{Role, aloud};
use crate::config::Client;
use crate::etcd::ids::{ClusterId, RaftIndex};
use crate::etcd::plural::counted;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::{self, Checkpoint, Promotion};
use crate::pipeline::reserved;
use crate::pipeline::resolve::Rules;
use crate::replica::standby::{Etcd, Failure, Leases, Standby};
use crate::replica::{self, Found, Promoting, Shown, if_unreadable, promoted_user};

/// What to promote.
#[derive(Clone, Debug)]
pub struct Options {
    pub standby: Client,
    pub stream: String,
    /// The primary, as far as it may still answer.
    pub primary: Option<Client>,
    /// What else is left of it.
    pub remains: Remains,
    /// Go on though the primary takes writes.
    pub force: bool,
}

/// What is left of a primary, beside members that answer.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    /// Data directories of stopped members.
    pub data_dirs: Vec<PathBuf>,
    /// Do without entries that only members have that answer.
    pub accepts_loss: bool,
}

/// Entries that the primary may have had beyond the last known one, or gets until it is frozen.
const INDEX_MARGIN: u64 = 5_000;
/// Entries that are made while clients wait: in some five seconds.
const INDEX_RAISED_MAX: u64 = 50_000;
/// Revisions that clients may have seen beyond the last known one.
const UNSEEN_REVISIONS: i64 = 5_000;
/// How long the standby may take for the first writes.
const TAKEN_WITHIN: Duration = Duration::from_secs(120);

impl Options {
    /// Finds out which members answer: one that hangs would cost its patience at each step, also
    /// while the primary is frozen.
    pub async fn find_members(&mut self) {
        let standby = sort_endpoints(&mut self.standby);
        match &mut self.primary {
            Some(primary) => drop(future::join(standby, sort_endpoints(primary)).await),
            None => standby.await,
        }
    }

    /// A way to the standby.
    pub(super) async fn standby(&self) -> Result<(Etcd, ClusterId), Failure> {
        let (_, standby, cluster) = self.let_in().await?;
        Ok((standby, cluster))
    }

    /// The same, as whichever user it lets in: a promotion that was begun may have removed the
    /// stream's.
    pub(super) async fn let_in(&self) -> Result<(Client, Etcd, ClusterId), Failure> {
        let user = &self.standby.user;
        let mut first = None;
        for name in [user.clone(), promoted_user(user)] {
            let client = Client {
                session: self.standby.session.as_user(&name),
                ..self.standby.clone()
            };
            let standby = client.open();
            match standby.cluster().reach().await {
                Ok(about) => return Ok((client, standby, about.cluster)),
                Err(failure) => first = first.or(Some(failure)),
            }
        }
        Err(first.unwrap_or(Failure::Unknown("no user".to_owned())))
    }

    /// Finds out what there is to promote. Changes nothing.
    ///
    /// # Errors
    /// If there is nothing, or it must not be promoted as it is.
    pub async fn look(&self) -> Result<Known, Fatal> {
        let (mut standby, cluster) = self.standby().await?;
        let unreadable = |why: checkpoint::Error| {
            let message = format!("{why}; {}", if_unreadable(&self.stream));
            Fatal::new(Exit::ForeignCheckpoint, message)
        };
        let promotion = self.promotion(&mut standby).await?;
        let mut checkpoint = match &promotion {
            Some((record, _)) => record.checkpoint.clone(),
            None => {
                let key = reserved::checkpoint_key(&self.stream);
                let stored = standby.read(&key).await?;
                let stored = stored.ok_or_else(|| self.nothing(cluster))?;
                Checkpoint::decode(&stored.value).map_err(unreadable)?
            }
        };
        let primary = Survey::ask(self.primary.as_ref()).await;
        let is_open = promotion
            .as_ref()
            .is_some_and(|(record, _)| record.is_open());
        // It may take writes again since, and nobody told the standby.
        let frozen = checkpoint.frozen;
        checkpoint.frozen = frozen.filter(|by| is_open || primary.is_frozen_by(*by));
        let known = Known {
            cluster,
            checkpoint,
            promotion,
            primary,
        };
        let will_be_whole = known.promotion.is_some()
            || known.checkpoint.is_whole()
            || self.can_complete(&known)
            || still::is_being_completed(&mut standby, &self.stream).await?;
        self.check(&known, will_be_whole)?;
        if known.promotion.is_none() {
            check_room(&mut standby).await?;
        }
        Ok(known)
    }

    /// Fails if the standby was emptied, held more before, and nothing is there that completes it.
    fn check_emptied(&self, known: &Known) -> Result<(), Fatal> {
        let (index, before) = (known.checkpoint.index, known.checkpoint.held_before);
        let is_missing = index < before && known.primary.index().is_none_or(|there| there < before);
        if is_missing && self.remains.data_dirs.is_empty() && !self.remains.accepts_loss {
            let message = format!(
                "the standby was emptied and is filled anew from the primary's first entry: it holds \
                 entries up to {index}, and before that up to {before}. Name members of the primary that \
                 answer with --primary-endpoints, or disks of members that do not with --data-dir; or \
                 use --accept-loss, and the rest is lost"
            );
            return Err(Fatal::new(Exit::CannotResume, message));
        }
        Ok(())
    }

    /// Fails if the standby must not be promoted as it is.
    fn check(&self, known: &Known, will_be_whole: bool) -> Result<(), Fatal> {
        let ours = known.checkpoint.primary;
        if let Some(other) = known
            .primary
            .statuses()
            .find(|status| status.cluster != ours)
        {
            let message = format!(
                "--primary-endpoints belong to cluster {}, but the stream's primary is {ours}",
                other.cluster
            );
            return Err(Fatal::new(Exit::ClusterMismatch, message));
        }
        let promotion = known.promotion.as_ref();
        if promotion.is_some_and(|(record, _)| record.is_open()) {
            return Ok(());
        }
        if !will_be_whole && !self.remains.accepts_loss {
            return Err(half_installed(&known.checkpoint, &self.stream));
        }
        if known.primary.takes_writes() && !self.force {
            let message = "the primary takes writes: clients would write to both clusters. Stop its \
                           members, or use --force, and what is written there from now on is lost";
            return Err(Fatal::new(Exit::Failed, message));
        }
        let is_for_another = known
            .primary
            .is_frozen_for_another(known.cluster, &self.stream);
        if is_for_another && !self.force {
            let error = self.frozen_for_another();
            let message = format!("{error}. If that standby is lost, too, use --force");
            return Err(Fatal::new(error.exit, message));
        }
        if promotion.is_none() {
            self.check_emptied(known)?;
            self.check_survivor(known)?;
        }
        Ok(())
    }

    /// The record of a promotion that was begun, and its revision.
    pub(super) async fn promotion(
        &self,
        standby: &mut Etcd,
    ) -> Result<Option<(Promotion, i64)>, Fatal> {
        let key = reserved::promotion_key(&self.stream);
        let stored = standby.read(&key).await?;
        let record = stored.map(|stored| {
            let record = Promotion::decode(&stored.value)?;
            Ok((record, stored.mod_revision))
        });
        record.transpose().map_err(|why: checkpoint::Error| {
            let message = format!("{why}; {}", if_unreadable(&self.stream));
            Fatal::new(Exit::ForeignCheckpoint, message)
        })
    }

    /// The stream's user, if it has a password that another one can have, too. The name of one that
    /// logs in by certificate is not ours to choose.
    pub(super) fn user(&self) -> Option<&str> {
        let has_password = self.standby.session.credentials().is_some();
        has_password.then_some(self.standby.user.as_str())
    }

    /// Makes sure that the stream has a checkpoint there.
    pub(super) async fn exists(&self, standby: &mut Etcd, cluster: ClusterId) -> Result<(), Fatal> {
        let stored = standby
            .read(&reserved::checkpoint_key(&self.stream))
            .await?;
        stored.map(drop).ok_or_else(|| self.nothing(cluster))
    }

    fn nothing(&self, cluster: ClusterId) -> Fatal {
        let message = format!(
            "cluster {cluster} has no stream {:?}: name the stream with --stream, and the standby's \
             client URLs with --standby-endpoints",
            self.stream
        );
        Fatal::new(Exit::Failed, message)
    }

    /// Promotes what [`Options::look`] found; `show` hears each step that is done.
    ///
    /// # Errors
    /// [`Fatal`]; the same command goes on where this one ended.
    pub async fn promote(
        &self,
        known: &Known,
        mut show: impl FnMut(&Done),
    ) -> Result<Report, Fatal> {
        match Box::pin(self.promote_alone(known, Steps::new(&mut show))).await {
            // Whoever takes the stream from us has no record before the next step.
            Err(error) if error.exit == Exit::Fenced => {
                Err(self.told().await.unwrap_or_else(|| {
                    let message = format!("somebody else was faster: run this again ({error})");
                    Fatal::new(error.exit, message)
                }))
            }
            done => done,
        }
    }

    /// What to say if somebody else was faster.
    pub(super) async fn told(&self) -> Option<Fatal> {
        let (_, mut standby, _) = self.let_in().await.ok()?;
        let (record, _) = self.promotion(&mut standby).await.ok()??;
        let what = if record.is_open() {
            "has promoted this standby just now, and it is open for clients"
        } else {
            "promotes this standby right now"
        };
        let message = format!("somebody else {what}: run this again to see what came of it");
        Some(Fatal::new(Exit::Fenced, message))
    }

    /// The same. Only [`Self::told`] knows whether an error means that somebody else was faster.
    pub(super) async fn promote_alone(
        &self,
        known: &Known,
        mut steps: Steps<'_>,
    ) -> Result<Report, Fatal> {
        let (standby, _) = self.standby().await?;
        let mut brought_over = 0;
        let mut promoting = match &known.promotion {
            Some(begun) => {
                let resuming = Promoting::resume(standby, &self.stream, begun.clone());
                let promoting = Box::pin(resuming).await?;
                steps.done("went on with the promotion that was begun".to_owned());
                promoting
            }
            None => {
                let taken = Box::pin(self.take_over(standby, known, &mut steps)).await;
                // A promotion that is there already is not ours, and may have ended our user.
                let replica = match taken {
                    Err(error) => return Err(self.told().await.unwrap_or(error)),
                    Ok((replica, more)) => {
                        brought_over = more;
                        replica
                    }
                };
                let promoting = Box::pin(replica.fence()).await?;
                steps.done("fenced: no syncer or replay can write any more".to_owned());
                promoting
            }
        };
        promoting.confirm_frozen(known.checkpoint.frozen);
        self.wait_for_thaw().await?;
        let is_asked = !self.force && !promoting.record().is_open();
        let resting = self.must_rest(is_asked);
        let report = Box::pin(self.finish(&mut promoting, known, resting, steps)).await?;
        Ok(Report {
            brought_over,
            ..report
        })
    }

    /// Takes the stream when it has all that is left of the primary; how many entries that were.
    async fn take_over(
        &self,
        mut standby: Etcd,
        known: &Known,
        steps: &mut Steps<'_>,
    ) -> Result<(replica::Replica<Etcd>, u64), Fatal> {
        check_room(&mut standby).await?;
        let standing = still::wait(&mut standby, &self.stream, &known.primary, self.force);
        let still = aloud("waiting until the stream stands still", standing).await?;
        steps.done(format!("the stream stands still at index {still}"));
        let draining = Box::pin(self.drain(known, steps));
        let index = aloud("bringing over what is left of the primary", draining).await?;
        let replica = Box::pin(self.take(standby, steps)).await?;
        Ok((replica, index.0.saturating_sub(still.0)))
    }

    /// Raises the standby's raft index beyond the primary's, if `most` entries are enough: writes
    /// of a client that logged in at a higher index with a password would wait for it.
    pub(super) async fn raise_index(&self, index: RaftIndex, most: u64) -> String {
        let to = RaftIndex(index.0 + INDEX_MARGIN);
        let raising = async {
            let (client, ..) = self.let_in().await?;
            let standby = client.connect(Role::STANDBY).await?;
            standby.raise_index(to, most).await
        };
        match Box::pin(raising).await {
            Ok(now) if now >= to => {
                format!("the standby's raft index is {now}, beyond the primary's")
            }
            Ok(now) => format!("left the standby's raft index at {now}, far below the primary's"),
            Err(error) => format!("left the standby's raft index as it is: {error}"),
        }
    }

    /// Takes the stream from whoever writes it.
    pub(super) async fn replica(
        &self,
        mut standby: Etcd,
        shown: Shown,
    ) -> Result<replica::Replica<Etcd>, Fatal> {
        let (checkpoint, _) = self.checkpoint(&mut standby).await?;
        let options = stream::options(&self.standby, &self.stream, &checkpoint)?;
        let scope = Arc::clone(&options.scope);
        let stop = CancellationToken::new();
        let primary = (checkpoint.primary, Rules::newest());
        let searching = Found::search(standby.for_scope(scope), options, primary, &stop, |_| {});
        let stopped = || Fatal::new(Exit::Failed, "stopped");
        let found = Box::pin(searching).await?.ok_or_else(stopped)?;
        let taking = timeout(TAKEN_WITHIN, Box::pin(found.take(shown.clone(), &stop)));
        let why = || shown.trouble.borrow().clone().unwrap_or_default();
        let replica = taking.await.map_err(|_| {
            let message = format!("nothing was written within {TAKEN_WITHIN:?}: {}", why());
            Fatal::new(Exit::StandbyRefuses, message)
        })?;
        replica?.ok_or_else(stopped)
    }

    /// The same, of a standby that can be promoted.
    pub(super) async fn take(
        &self,
        standby: Etcd,
        steps: &mut Steps<'_>,
    ) -> Result<replica::Replica<Etcd>, Fatal> {
        let loading = Box::pin(self.replica(standby, Shown::default()));
        let replica = aloud("loading the ledger", loading).await?;
        if !replica.checkpoint().is_whole() {
            if !self.remains.accepts_loss {
                return Err(half_installed(replica.checkpoint(), &self.stream));
            }
            steps.done(BETWEEN_STATES.to_owned());
        }
        let state = replica.state();
        steps.done(format!(
            "loaded the ledger: {}, {}",
            counted(state.keys().len(), "key"),
            counted(state.leases().len(), "lease")
        ));
        Ok(replica)
    }

    /// The checkpoint, and its revision.
    pub(super) async fn checkpoint(&self, standby: &mut Etcd) -> Result<(Checkpoint, i64), Fatal> {
        stream::checkpoint(standby, &self.stream).await
    }

    /// What clients leave behind on the primary.
    fn left_behind(&self, known: &Known, held: &Checkpoint) -> opening::Primary {
        let (revision, is_frozen) = (held.revision.0, held.frozen.is_some());
        let seen = known.primary.revision().unwrap_or_default().max(revision);
        opening::Primary {
            seen: match is_frozen {
                true => revision,
                false => seen + UNSEEN_REVISIONS,
            },
            can_go_on: is_frozen && known.primary.has_quorum() && !self.remains.accepts_loss,
        }
    }

    /// Opens a standby that is fenced, once it is known that the primary rests.
    pub(super) async fn finish(
        &self,
        promoting: &mut Promoting<Etcd>,
        known: &Known,
        resting: impl Future<Output = Result<(), Fatal>>,
        mut steps: Steps<'_>,
    ) -> Result<Report, Fatal> {
        let checkpoint = &promoting.record().checkpoint;
        let (index, frozen) = (checkpoint.index, checkpoint.frozen);
        let primary = self.left_behind(known, checkpoint);
        // Who is still logged in with a password waits until the raft index is that of the login.
        // So it can be raised when clients are there, and granted leases have raised it by then.
        let raising = async {
            // Before a planned switch-over that was done while clients wrote.
            match frozen {
                Some(_) => None,
                None => Some(self.raise_index(index, INDEX_RAISED_MAX).await),
            }
        };
        let clients = (primary, resting, raising);
        let renewing = self.keep_leases(promoting.kept());
        let opened = opening::open(promoting, self.user(), clients, &mut steps);
        let opened = Box::pin(opened).await?;
        drop(renewing);
        let record = promoting.record().clone();
        let standby = promoting.standby();
        let alarms = standby.alarms().await?;
        let about = standby.about().await?;
        // Without a password of its own the stream could not do that, and nothing follows for which
        // one is needed.
        let is_open_to_anybody = promoting.close_to_strangers().await?;
        let checkpoint = &record.checkpoint;
        Ok(Report {
            stream: self.stream.clone(),
            standby: about.cluster,
            primary: checkpoint.primary,
            index: checkpoint.index.0,
            revision: checkpoint.revision.0,
            written_at: checkpoint.time,
            brought_over: 0,
            missing_at_least: known.missing_after(checkpoint.index),
            leases: opened.leases,
            users_without_password: promoting.not_carried().iter().cloned().collect(),
            alarms: alarms
                .into_iter()
                .map(|(member, alarm)| format!("{alarm} on member {member}"))
                .collect(),
            user: opened.user,
            is_open_to_anybody,
            standby_revision: about.revision,
            clients: opened.clients,
            seconds_without_writes: None,
            steps: steps.into_done(),
        })
    }
}
