//! The steps of `check`, `promote` and `switch` that differ when the stream's source is a watch.
//!
//! A watch sees neither a liveness probe nor a freeze, because they create no revision. Commands
//! therefore wait for a revision, and `switch` itself reads the leases and users of the frozen
//! primary.

use std::path::Path;
use std::time::{Duration, Instant};

use super::clusters::Clusters;
use super::promote::take_stream;
use super::steps::Steps;
use crate::client::log_if_slow;
use crate::command::stream;
use crate::etcd::ids::MemberId;
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::pipeline::resolve::{AuthState, Change, Rules};
use crate::pipeline::scope::Scope;
use crate::replica::{self, LedgerParts, Replica, ReplicaStatus, Signal};
use crate::source::watch::leases::{self, UNKNOWN_TTL};
use crate::source::watch::{
    UserPoller, WatchedPrimary, adopt_checkpoint, next_update, split_change, target, users_change,
};
use crate::standby::lock_lease_id;
use crate::standby::{EtcdStandby, Failure, Leases as _};

const POLLED_WITHIN: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(100);

pub(crate) async fn is_watched(standby: &mut EtcdStandby, stream: &str) -> Result<bool, Fatal> {
    // The order matters: the instance lowers the signal only after it has changed the checkpoint.
    Ok(Signal::Watching.is_raised(standby, stream).await?
        || stream::checkpoint(standby, stream).await?.0.is_from_watch())
}

/// Asks the running instance to poll the users, which it does only after it has verified the
/// primary's history. Returns the reason if the instance did not poll.
pub(crate) async fn request_poll(
    standby: &mut EtcdStandby,
    stream: &str,
) -> Result<Option<String>, Fatal> {
    let began = Instant::now();
    Signal::Poll.raise(standby, stream).await?;
    while Signal::Poll.renew(standby, stream).await? && is_watched(standby, stream).await? {
        if began.elapsed() > POLLED_WITHIN || !standby.is_granted(lock_lease_id(stream)).await? {
            let why = "the standby does not follow: no syncer watches the primary. See `etcd-syncer status`";
            return Ok(Some(why.to_owned()));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(None)
}

/// The final poll of a watched primary. The users are read once before the freeze, so that clients
/// do not have to wait for a snapshot.
pub(super) struct LastPoll {
    primary: WatchedPrimary,
    users: UserPoller,
    auth: AuthState,
}

impl LastPoll {
    /// Returns `None` for a raft source.
    pub(super) async fn prepare(
        clusters: &Clusters,
        standby: &mut EtcdStandby,
    ) -> Result<Option<Self>, Fatal> {
        let is_watched = is_watched(standby, &clusters.stream).await?;
        let Some(client) = clusters.primary.as_ref().filter(|_| is_watched) else {
            return Ok(None);
        };
        let primary = WatchedPrimary::discover(client, &Scope::all()).await?;
        let known = Box::pin(replica::read_recorded_state(
            standby,
            &clusters.stream,
            LedgerParts::Leases,
        ))
        .await?;
        let mut users = UserPoller::new(std::env::temp_dir());
        let reading = Box::pin(users.read(&primary, known.state.auth()));
        let auth = log_if_slow("reading the primary's users", reading).await;
        let auth = auth.map_err(|failure| primary.cluster.fatal("read the users of", &failure))?;
        Ok(Some(Self {
            primary,
            users,
            auth,
        }))
    }

    /// Takes over a stream that has reached the primary's last revision, and records the leases,
    /// the users and the freeze in it.
    pub(super) async fn finish(
        mut self,
        clusters: &Clusters,
        frozen: MemberId,
        steps: &mut Steps<'_>,
    ) -> Result<Replica<EtcdStandby>, Fatal> {
        let mut taken = Box::pin(take_stream(clusters, clusters.standby().await?.0, steps)).await;
        if taken
            .as_ref()
            .is_err_and(|error| error.exit == Exit::Fenced)
        {
            // The running instance wrote its own last poll in the meantime, so try once more.
            taken = Box::pin(take_stream(clusters, clusters.standby().await?.0, steps)).await;
        }
        let mut replica = taken?;
        self.check_count(&replica).await?;
        let change = Box::pin(self.poll(&replica)).await;
        let mut parts =
            split_change(change.map_err(|failure| self.primary.cluster.fatal("poll", &failure))?);
        let (last, index) = (
            parts.pop().unwrap_or_default(),
            self.primary.cluster.index().await?,
        );
        adopt_checkpoint(&mut replica);
        for (change, frozen) in parts
            .into_iter()
            .map(|part| (part, None))
            .chain([(last, Some(frozen))])
        {
            let mut update = next_update(
                replica.state().position(),
                replica.checkpoint().fingerprint,
                change,
            );
            // Record the primary's real index: the standby's raft index is raised beyond it later.
            (update.position.index, update.frozen) = (update.position.index.max(index), frozen);
            let applied = Box::pin(replica.apply(update)).await;
            applied.map_err(|error| Fatal::new(error.exit(), error))?;
        }
        let warning = self
            .users
            .warning
            .map(|warning| format!("; WARNING: {warning}"));
        steps.done(format!(
            "read leases and users of the frozen primary{}",
            warning.unwrap_or_default()
        ));
        Ok(replica)
    }

    async fn check_count(&self, replica: &Replica<EtcdStandby>) -> Result<(), Fatal> {
        let scope = replica.checkpoint().checked_scope()?;
        let ranges: Vec<_> = scope.parts().map(|(part, _)| part.clone()).collect();
        let ours = ranges
            .iter()
            .flat_map(|range| replica.state().keys_in(range))
            .count();
        let (head, cluster) = (self.primary.head().await?, &self.primary.cluster);
        let theirs = self
            .primary
            .count_in(&ranges)
            .await
            .map_err(|failure| cluster.fatal("count the keys of", &failure))?;
        let held = replica.checkpoint().revision;
        if (head, theirs) == (held, ours as u64) {
            return Ok(());
        }
        let message = format!(
            "the primary has {} at revision {head}, and the standby {ours} at {held}: they differ",
            pluralize(theirs, "key")
        );
        Err(Fatal::new(Exit::Failed, message))
    }

    async fn poll(&mut self, replica: &Replica<EtcdStandby>) -> Result<Change, Failure> {
        let (state, cluster) = (replica.state(), &self.primary.cluster);
        let known = leases::known_in(state);
        let asked = leases::to_poll(&known, &cluster.leases().await?);
        let mut change = leases::change_from_poll(&known, cluster.granted_ttls(asked).await?);
        self.users.skip_snapshot_pause();
        change.merge(&users_change(
            state,
            &self.users.read(&self.primary, &self.auth).await?,
        ));
        Ok(change)
    }
}

/// Installs the snapshot of a surviving member. A watch source needs no term, so this also works
/// for etcd 3.4.
pub(super) async fn install(clusters: &Clusters, snapshot: &Path) -> Result<(), Fatal> {
    let (standby, _) = clusters.standby().await?;
    let mut replica =
        Box::pin(clusters.take_over_stream(standby, ReplicaStatus::default())).await?;
    let target = target(snapshot, replica.checkpoint().index)
        .map_err(|error| Fatal::new(Exit::Failed, format!("cannot read the snapshot: {error}")))?;
    let installed = Box::pin(replica.install(target, Rules::newest())).await;
    installed.map_err(|error| Fatal::new(error.halt().exit, error))
}

/// The step that reports leases whose TTL the watch may not have read before the primary was lost.
pub(super) fn unknown_ttls(replica: &Replica<EtcdStandby>) -> Option<String> {
    let count = replica
        .state()
        .leases()
        .filter(|(_, lease)| lease.ttl() == UNKNOWN_TTL)
        .count();
    (count > 0 && replica.checkpoint().is_from_watch()).then(|| {
        format!(
            "a TTL of {UNKNOWN_TTL} s stands in for that of up to {}",
            pluralize(count, "lease")
        )
    })
}
