//! The raft source as the daemon runs it: ties the peer port and a voter's duties to the lock. IO.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_config::RaftSettings;
use etcd_syncer_net::client::Role;
use etcd_syncer_net::peer::{self, Inbound, Transport};
use etcd_syncer_replica::RevisionVerifier;
use etcd_syncer_status::Phase;
use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::peer_listener::PeerListener;
use super::session::RaftSession;
use super::shared_state::ActiveLearner;
use super::{join, voter_removal};
use crate::{Context, Identity, Outcome, Session, Source, Stop};

/// How often a passive instance checks that the primary lists its URL.
const CHECK_URL_EVERY: Duration = Duration::from_secs(30);
/// After `attach`, this instance may be the only one that can replicate.
const CHECK_MISSING_URL_EVERY: Duration = Duration::from_secs(3);

pub(crate) struct RaftSource {
    /// The context of the process, not that of a session.
    context: Context,
    peers: RaftSettings,
    is_first: bool,
    transport: Transport,
    listener: PeerListener,
    /// The messages from the peer port. `None` once a session has taken them.
    inbox: Mutex<Option<mpsc::Receiver<Inbound>>>,
    voter_removal: AbortOnDropHandle<Infallible>,
    _log_retention_poll: Option<AbortOnDropHandle<()>>,
}

impl RaftSource {
    /// Binds the peer port and leaves it closed, so members move on to the active instance's URL.
    pub(crate) async fn bind(
        context: &Context,
        peers: &RaftSettings,
        is_first: bool,
    ) -> Result<Self, Fatal> {
        // With sites, each change of direction starts again, while `rejoin` may test the port.
        let is_first = is_first && !context.config.topology().is_pair();
        let listener = PeerListener::bind(peers.listen, !is_first)
            .await
            .map_err(|error| cannot_listen(peers, &error))?;
        let (transport, inbox) = Transport::new(peer::TransportConfig {
            tls: peers.tls.clone(),
            spool: Some(context.config.data_dir.join("spool")),
            snapshot_bytes_max: context.config.process.snapshot_bytes_max,
            ..peer::TransportConfig::default()
        });
        let log_retention_poll = context.config.primary.as_ref().map(|primary| {
            context.facts().proof.send_replace(Some(RevisionVerifier::default()));
            let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
            tokio::spawn(etcd_syncer_status::poll_log_retention(
                Arc::clone(context.board()),
                primary,
            ))
        });
        let removal_task =
            tokio::spawn(voter_removal::remove_when_voter(context.clone(), transport.clone()));
        Ok(Self {
            context: context.clone(),
            peers: peers.clone(),
            is_first,
            transport,
            listener,
            inbox: Mutex::new(Some(inbox)),
            voter_removal: AbortOnDropHandle::new(removal_task),
            _log_retention_poll: log_retention_poll.map(AbortOnDropHandle::new),
        })
    }

    fn is_voter(&self) -> bool {
        *self.transport.is_voter().borrow()
    }

    /// Opens the port while the standby cannot report who holds the lock, or while the primary
    /// counts this member as a voter. Returns if another instance then turns out to hold the lock.
    async fn open_without_lock(&self) {
        let mut phase = self.context.control.phase();
        let mut is_voter = self.transport.is_voter();
        let is_held = |phase: &Phase| matches!(phase, Phase::Waiting(_));
        let is_unknown = |phase: &Phase| matches!(phase, Phase::Contacting(_));
        // `self` keeps both senders alive, so every wait here ends with a value.
        tokio::select! {
            unknown = phase.wait_for(is_unknown) => drop(unknown),
            voter = is_voter.wait_for(|is_voter| *is_voter) => drop(voter),
        }
        if is_held(&self.context.facts().phase.borrow()) {
            return std::future::pending().await;
        }
        if let Err(error) = self.listener.open(&self.peers, &self.transport) {
            tracing::warn!(%error, "cannot open the peer port before acquiring the lock");
            return std::future::pending().await;
        }
        drop(phase.wait_for(is_held).await);
    }

    /// While another instance is active, reports if this one could not take over, for example
    /// because the learner does not have its URL.
    async fn check_could_take_over(&self) -> Infallible {
        let facts = self.context.facts();
        let mut phase = self.context.control.phase();
        loop {
            // `self` keeps the sender alive, so the wait ends with a phase.
            let is_waiting = |phase: &Phase| matches!(phase, Phase::Waiting(_));
            drop(phase.wait_for(is_waiting).await);
            let blocker = join::why_cannot_take_over(&self.context.config, &self.peers).await;
            if let Some(why) = &blocker
                && facts.takeover_blocker.borrow().is_none()
            {
                tracing::warn!("this passive instance would be unable to take over: {why}");
            }
            let period = blocker.as_ref().map_or(CHECK_URL_EVERY, |_| CHECK_MISSING_URL_EVERY);
            facts.takeover_blocker.send_replace(blocker);
            sleep(period).await;
        }
    }
}

#[async_trait]
impl Source for RaftSource {
    async fn connect<'a>(&'a self, context: &'a Context) -> Result<Box<dyn Session + 'a>, Stop> {
        match self.listener.open(&self.peers, &self.transport) {
            Ok(()) => {}
            Err(error) if !self.is_first && error.kind() == ErrorKind::AddrInUse => {
                return Err(Stop::Yield);
            }
            Err(error) => return Err(cannot_listen(&self.peers, &error).into()),
        }
        // A transport serves one session. For another one, the source is opened again.
        let inbox = self.inbox.lock().await.take().ok_or(Stop::Yield)?;
        let learner =
            ActiveLearner { context, peers: &self.peers, transport: self.transport.clone() };
        Ok(Box::new(RaftSession::join(learner, inbox).await?))
    }

    fn identity(&self) -> Identity {
        let joined = self.context.facts().joined.borrow();
        let is_only_instance = joined.as_ref().is_some_and(|joined| {
            let members = self.transport.members();
            let own = members.iter().find(|member| member.id == joined.member);
            own.is_some_and(|own| own.peer_urls.len() == 1)
        });
        Identity::Member { is_only_instance }
    }

    async fn stand_by(&self) {
        let identity_updates =
            join::keep_identity_current(&self.peers, &self.transport, self.context.facts());
        tokio::select! {
            never = self.check_could_take_over() => match never {},
            never = identity_updates => match never {},
            () = self.open_without_lock() => {}
        }
    }

    fn on_lock_lost(&self) {
        if self.is_voter() {
            // A voter needs no lock to acknowledge entries.
            self.transport.set_muted(true);
        } else {
            self.listener.close_now();
        }
    }

    async fn close(&self, outcome: Result<Outcome, Fatal>) -> Result<Outcome, Fatal> {
        let config = &self.context.config;
        let was_active = self.inbox.lock().await.is_none();
        let outcome = match outcome {
            Ok(Outcome::LockLost | Outcome::Yielded) if was_active && self.is_voter() => {
                voter_removal::acknowledge_until_removed(&self.context, &self.transport)
                    .await
                    .map(Outcome::Ended)
            }
            Err(fatal) if !was_active => {
                Err(join::explain_refusal(config, &self.peers, fatal).await)
            }
            outcome => outcome,
        };
        self.voter_removal.abort();
        let is_removed = match &outcome {
            Ok(outcome) => *outcome == Outcome::Ended(Cause::Removed),
            Err(fatal) => fatal.cause == Cause::Removed,
        };
        if is_removed {
            voter_removal::make_removal_durable(config, &self.transport).await;
        }
        self.listener.close().await;
        outcome
    }
}

fn cannot_listen(peers: &RaftSettings, error: &std::io::Error) -> Fatal {
    Fatal::cannot_listen("--listen-peer-url", peers.listen, error)
}
