//! Removes etcd-syncer's member from the primary if the learner was promoted to a voter. IO.
//!
//! etcd-syncer never votes. A single-member primary would therefore never elect a leader after a
//! restart, and a three-member primary would not survive the loss of its leader. Until the removal,
//! entries are acknowledged immediately (module `peer::voter_acks`), so that writes and the removal
//! can commit.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::{Cause, Fatal, Halt};
use etcd_syncer_base::text::{Command, Message, Side, ToMessage as _, join_failures, message};
use etcd_syncer_config::Config;
use etcd_syncer_net::client::Role;
use etcd_syncer_net::peer::Transport;
use etcd_syncer_net::peer::member_lookup::{self, Enrollment};
use tokio::time::{sleep, timeout};

use super::join;
use super::shared_state::ActiveLearner;
use super::voter_quorum::OtherVoters;
use crate::{Context, Event, Stop};

/// Gives an operator who promoted the learner by mistake a moment to undo that. Kept short: until
/// the member is removed, losing the leader may leave the primary without one.
const GRACE: Duration = Duration::from_secs(1);
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// By default, etcd times out a membership change after 7 s.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Removes this member from the primary whenever it becomes a voter.
pub(super) async fn remove_when_voter(context: Context, transport: Transport) -> Infallible {
    let config = &context.config;
    let mut is_voter = transport.is_voter();
    loop {
        // The borrowed transport keeps the sender alive, so the wait cannot fail.
        drop(is_voter.wait_for(|is_voter| *is_voter).await);
        context.facts().learner.send_modify(|view| view.is_voter = true);
        let Some(us) = transport.identity().map(|identity| identity.us) else {
            continue;
        };
        let connections = join::connections(config, &transport).await;
        let commands = connections.complete(&message![
            Command::etcdctl(Side::Primary, "member remove").arg(us),
            ", then ",
            Command::add_learner()
        ]);
        let message = message![
            "the primary counts this learner as a voter: an operator or a tool such as k3s \
             promoted it or changed its URLs; etcd-syncer never votes, so the member must be \
             removed",
            hint = "run {commands}"
        ];
        tracing::error!(event = "counted-as-voter", member = %us, "{message}");
        sleep(GRACE).await;
        let mut last_logged = Message::default();
        while let Err(why) = remove(config, &transport, us).await {
            if why != last_logged {
                let message = message![
                    "cannot remove this voter from the primary, retrying",
                    hint = "before any member of the primary is restarted, run {commands}",
                    hint = "if that also times out, the primary has no leader and accepts no \
                            writes: start the members that are down, or start its only member once \
                            with --force-new-cluster (runbook promoted-to-voter)"
                ];
                tracing::error!(member = %us, reason = &*why, "{message}");
                last_logged = why;
            }
            sleep(RETRY_EVERY).await;
        }
        make_removal_durable(config, &transport).await;
        tracing::warn!(member = %us, "this voter was removed from the primary");
        drop(is_voter.wait_for(|is_voter| !*is_voter).await);
    }
}

/// Makes the removal survive a crash of the primary. Called before the instance exits.
///
/// A killed member keeps its log, but its commit index reaches the disk only with the next entry.
/// If the removal were the last entry, this member would be a voter again after the restart, and a
/// primary with one real member could never elect a leader. Repeating the removal has no effect
/// other than appending another entry.
///
/// # Source
/// etcd `server/storage/wal/wal.go`, `Save`, which does not immediately write a change of only the
/// commit index.
pub(super) async fn make_removal_durable(config: &Config, transport: &Transport) {
    let us = transport.identity().map(|identity| identity.us);
    if let Some(us) = us.filter(|_| config.primary.is_some() && *transport.is_voter().borrow())
        && let Err(why) = remove(config, transport, us).await
    {
        tracing::warn!(reason = &*why, "cannot confirm that the member removal is durable");
    }
}

/// Tries each endpoint until one removes the member.
async fn remove(config: &Config, transport: &Transport, us: MemberId) -> Result<(), Message> {
    let Some(primary) = &config.primary else {
        return Err("--primary-endpoints is not set".into());
    };
    if !transport.was_contacted() {
        return Err(
            "no member of the primary has connected to this instance under that member id".into()
        );
    }
    if !OtherVoters::count(us, &transport.members(), &transport.reachable_members()).have_quorum() {
        return Err(
            "too many other members are down: the primary would have no quorum without this voter"
                .into(),
        );
    }
    let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
    let mut errors = Vec::new();
    for endpoint in primary.endpoints() {
        // A member may be restarting, or have no leader.
        let member = primary.member(endpoint);
        let request = member.remove_member(us);
        let error = match timeout(REMOVE_TIMEOUT, request).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_message(),
            Err(_) => message!["no response within {REMOVE_TIMEOUT:?}"],
        };
        errors.push(message!["{endpoint}: ", error]);
    }
    Err(join_failures(errors))
}

/// Acknowledges all entries until the primary has removed this member, without writing to the
/// standby: acknowledged entries may be lost here, and the leader never resends them. Returns `Ok`
/// on shutdown.
///
/// # Errors
/// With [`Cause::Removed`] once the member is removed.
pub(super) async fn acknowledge_until_removed(
    context: &Context,
    transport: &Transport,
) -> Result<Cause, Fatal> {
    let Context { config, control, stop } = context;
    transport.set_muted(true);
    let why = transport.identity().map(|identity| member_lookup::JoinError::Voter {
        url: config.url(),
        found: Box::new(Enrollment { identity, members: transport.members(), versions: None }),
    });
    let why = why.map(|why| why.to_message()).unwrap_or_default();
    let reason = config.connections().complete(&why);
    tracing::error!(event = reason.id(), %reason, "replication has halted");
    let halt = Halt::new(Cause::NotALearner, &reason);
    control.report(Event::Halted(halt));
    let mut removed_by = transport.removed_by();
    let removed = stop.run_until_cancelled(removed_by.wait_for(Option::is_some));
    match removed.await.and_then(|by| by.ok().and_then(|by| *by)) {
        Some(by) => Err(join::removed(config, transport, format!("reported by member {by}")).await),
        None => Ok(Cause::NotALearner),
    }
}

impl ActiveLearner<'_> {
    /// If the member is a voter before replication has started, joins the primary only to
    /// acknowledge entries until the member is removed.
    pub(super) async fn stay_if_voter(&self, found: &Enrollment) -> Result<(), Stop> {
        if !*self.transport.is_voter().borrow() {
            return Ok(());
        }
        self.publish_joined(found);
        self.transport.set_muted(true);
        self.transport.join(found.identity, found.members.clone(), found.versions);
        Err(Stop::Reported(acknowledge_until_removed(self.context, &self.transport).await?))
    }
}
