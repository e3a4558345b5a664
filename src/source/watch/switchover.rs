//! The steps of `promote` and `switch` for a stream whose source is a watch.
//!
//! A watch does not see a freeze, because that creates no revision. `switch` therefore reads the
//! leases and users of the frozen primary itself.

use std::path::Path;

use super::full_copy::target;
use super::leases::{self, UNKNOWN_TTL};
use super::mirror::{next_update, split_change};
use super::primary::WatchedPrimary;
use super::replicate::adopt_checkpoint;
use super::users::{UserPoller, users_change};
use crate::client::log_if_slow;
use crate::config::ClusterConfig;
use crate::etcd::ids::MemberId;
use crate::etcd::plural::pluralize;
use crate::exit::{Cause, Fatal};
use crate::pipeline::resolve::{AuthState, Change, Rules};
use crate::pipeline::scope::Scope;
use crate::replica::{RecordedState, Replica};
use crate::standby::{EtcdStandby, Failure};

/// The final poll of a watched primary. The users are read once before the freeze, so that clients
/// do not have to wait for a snapshot.
pub(crate) struct LastPoll {
    primary: WatchedPrimary,
    users: UserPoller,
    auth: AuthState,
}

impl LastPoll {
    pub(crate) async fn prepare(
        client: &ClusterConfig,
        recorded: &RecordedState,
    ) -> Result<Self, Fatal> {
        let primary = WatchedPrimary::discover(client, &Scope::all()).await?;
        primary.landmarks.send_replace(recorded.landmarks.clone());
        let mut users = UserPoller::new(tempfile::env::temp_dir());
        let reading = Box::pin(users.read(&primary, recorded.state.auth()));
        let auth = log_if_slow("reading the primary's users", reading).await;
        let auth = auth.map_err(|failure| primary.cluster.fatal("read the users of", &failure))?;
        Ok(Self {
            primary,
            users,
            auth,
        })
    }

    /// Records the leases, the users and the freeze in a stream that has reached the primary's last
    /// revision. Also returns the description of this step.
    pub(crate) async fn finish(
        mut self,
        mut replica: Replica<EtcdStandby>,
        frozen: MemberId,
    ) -> Result<(Replica<EtcdStandby>, String), Fatal> {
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
            applied.map_err(|error| Fatal::new(error.cause(), error))?;
        }
        let warning = self
            .users
            .warning
            .map(|warning| format!("; WARNING: {warning}"));
        let step = format!(
            "read leases and users of the frozen primary{}",
            warning.unwrap_or_default()
        );
        Ok((replica, step))
    }

    async fn check_count(&self, replica: &Replica<EtcdStandby>) -> Result<(), Fatal> {
        let scope = replica.checkpoint().checked_scope()?;
        let ranges: Vec<_> = scope.parts().map(|(part, _)| part.clone()).collect();
        let ours = ranges
            .iter()
            .flat_map(|range| replica.state().keys_in(range))
            .count();
        let (head, cluster) = (self.primary.head().await?, &self.primary.cluster);
        let mut theirs = 0;
        for range in &ranges {
            let counted = self.primary.count_in(range, head).await;
            let counted =
                counted.map_err(|failure| cluster.fatal("count the keys of", &failure))?;
            // A frozen primary stays at `head`, so that revision cannot be compacted away.
            theirs += counted.unwrap_or_default();
        }
        let revision = replica.checkpoint().revision;
        if (head, theirs) == (revision, ours) {
            return Ok(());
        }
        let message = format!(
            "the primary and the standby differ: the primary has {} at revision {head}, but the \
             standby has {ours} at revision {revision}",
            pluralize(theirs, "key")
        );
        Err(Fatal::new(Cause::Failed, message))
    }

    async fn poll(&mut self, replica: &Replica<EtcdStandby>) -> Result<Change, Failure> {
        let (state, cluster) = (replica.state(), &self.primary.cluster);
        let recorded = leases::known_in(state);
        let to_poll = leases::to_poll(&recorded, &cluster.leases().await?);
        let mut change = leases::change_from_poll(&recorded, cluster.granted_ttls(to_poll).await?);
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
pub(crate) async fn install_saved(
    mut replica: Replica<EtcdStandby>,
    snapshot: &Path,
) -> Result<(), Fatal> {
    let target = target(snapshot, replica.checkpoint().index)
        .map_err(|error| Fatal::new(Cause::Failed, format!("cannot read the snapshot: {error}")))?;
    let installed = Box::pin(replica.install(target, Rules::newest())).await;
    installed.map_err(|error| Fatal::new(error.halt().cause, error))
}

/// The step that reports leases whose TTL the watch may not have read before the primary was lost.
pub(crate) fn unknown_ttls(replica: &Replica<EtcdStandby>) -> Option<String> {
    let count = replica
        .state()
        .leases()
        .filter(|(_, lease)| lease.ttl() == UNKNOWN_TTL)
        .count();
    (count > 0 && replica.checkpoint().is_from_watch()).then(|| {
        format!(
            "a TTL of {UNKNOWN_TTL} s is assumed for up to {} whose TTL is unknown",
            pluralize(count, "lease")
        )
    })
}
