//! The raft source: this process as a learner of the primary.

mod capture_tap;
mod discover_urls;
mod install;
mod join;
mod join_advice;
mod member_versions;
mod peer_listener;
mod replicate;
mod restore_check;
mod revision_check;
mod saved_snapshot;
mod turn;
mod voter_quorum;
mod voter_removal;
mod voter_shutdown;

use std::sync::Arc;

use tokio::sync::{mpsc, watch};

pub(super) use self::discover_urls::is_as_secure;
use super::claim::Claimed;
use super::turn::Turn;
use crate::config::Peers;
use crate::etcd::url::canonical;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::Holder;
use crate::peer::{Inbound, Transport, member_lookup};
use crate::pipeline::Judge;
use crate::pipeline::resolve::Rules;
use crate::status::Joined;
use member_versions::{Asking, Release};
use replicate::StreamContext;
pub(super) use turn::Learning;
pub use voter_shutdown::until_spared;

/// A learner that holds the lock.
struct App {
    turn: Turn,
    peers: Peers,
    transport: Transport,
}

impl App {
    async fn live(self, inbox: mpsc::Receiver<Inbound>) -> Result<Exit, Fatal> {
        let Some(found) = self.join().await? else {
            return Ok(Exit::Ok);
        };
        self.transport
            .introduce(found.identity, found.members.clone(), found.versions);
        if *self.transport.is_voter().borrow() {
            return Box::pin(self.join_as_voter(found)).await;
        }
        let (primary, member) = (found.identity.cluster, found.identity.us);
        tracing::info!(cluster = %primary, %member, "joined the primary");
        let joined = Joined {
            primary,
            member,

            transport: self.transport.clone(),
        };
        self.turn.board.joined.send_replace(Some(joined));
        let release = Release::of(&found)?;
        let attempt = || self.try_claim(&found, release.rules);
        let claimed = Box::pin(self.turn.claim(attempt)).await?;
        let Some(replica) = claimed else {
            return Ok(Exit::Ok);
        };
        if *self.transport.is_voter().borrow() {
            return Box::pin(self.join_as_voter(found)).await;
        }
        let watching = self.turn.config.primary.clone().map(|client| {
            let (transport, board) = (self.transport.clone(), Arc::clone(&self.turn.board));
            tokio::spawn(revision_check::watch(client, primary, transport, board))
        });
        let (judge_in, judge) = watch::channel(Ok(Judge::Seen(release.seen())));
        let mut session = StreamContext {
            us: member,
            judge,
            capture: None,
            found_new_history: false,
            dump_failure: None,
        };
        self.transport
            .join(found.identity, found.members, found.versions);
        let unknown = self.turn.board.replica.unknown.subscribe();
        let asking = Asking {
            transport: self.transport.clone(),
            learner: self.turn.board.learner.subscribe(),
        };
        tokio::spawn(release.follow(asking, unknown, judge_in));
        let exit = Box::pin(self.stream(&mut session, replica, inbox)).await;
        if let Some(capture) = session.capture {
            capture.finish().await;
        }
        if let Some(watching) = watching {
            watching.abort();
        }
        exit
    }

    async fn try_claim(&self, joined: &member_lookup::Enrollment, rules: Rules) -> Claimed {
        self.check_other_urls(joined)?;
        let found = loop {
            let Some(found) = self.turn.search(joined.identity.cluster, rules).await? else {
                return Ok(None);
            };
            match Box::pin(self.has_new_history(joined, found.checkpoint())).await? {
                Some(false) => break found,
                Some(true) => {}
                None => return Ok(None),
            }
        };
        let found = found.of_member(joined.identity.us);
        match Box::pin(self.turn.take(found.held_by(self.holder_among(joined)))).await? {
            Some(mut replica) if replica.checkpoint().is_watched() => {
                let left = self
                    .turn
                    .unless_stopped(Box::pin(self.leave_watch(&mut replica, rules)))
                    .await;
                Ok(left.transpose()?.map(|()| replica))
            }
            claimed => Ok(claimed),
        }
    }

    /// We, as checkpoints are to name us, and where the other replicas are.
    fn holder_among(&self, joined: &member_lookup::Enrollment) -> Holder {
        let mut members = joined.members.iter();
        let us = members.find(|member| member.id == joined.identity.us);
        let ours = self.peers.advertise.as_str();
        let others = us.into_iter().flat_map(|us| &us.peer_urls);
        let others = others.map(|url| canonical(url)).filter(|url| url != ours);
        Holder {
            others: others.collect(),
            ..self.turn.holder.clone()
        }
    }
}
