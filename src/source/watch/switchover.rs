//! The steps of `promote` and `switch` for a stream whose source is a watch.
//!
//! A watch does not see a freeze, because that creates no revision. `switch` therefore reads the
//! leases and users of the frozen primary itself.

use std::path::Path;

use etcd_syncer_base::etcd::ids::{MemberId, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::resolve::{AuthState, Change, PrimaryState, Rules};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::{EtcdStandby, Failure};
use etcd_syncer_replica::{RecordedState, Replica};

use super::full_copy::target;
use super::leases::{self, UNKNOWN_TTL};
use super::mirror::{next_update, split_change};
use super::primary::WatchedPrimary;
use super::replicate::adopt_checkpoint;
use super::users::{UserPoller, users_change};

/// The final poll of a watched primary. The keys are counted and the users are read before the
/// freeze, so that clients do not have to wait for that.
pub struct LastPoll {
    primary: WatchedPrimary,
    users: UserPoller,
    auth: AuthState,
    /// The revision at which the primary had as many keys as the ledger.
    counted_at: Option<Revision>,
}

impl LastPoll {
    pub async fn prepare(client: &ClusterConfig, recorded: &RecordedState) -> Result<Self, Fatal> {
        let primary = WatchedPrimary::discover(client, &Scope::all()).await?;
        primary.landmarks.send_replace(recorded.landmarks.clone());
        let count_check = check_count(&primary, &recorded.checkpoint, &recorded.state);
        let is_counted = log_if_slow("counting the primary's keys", count_check).await?;
        let mut users = UserPoller::new(tempfile::env::temp_dir());
        let user_poll = users.read(&primary, recorded.state.auth());
        let auth = log_if_slow("reading the primary's users", user_poll)
            .await
            .map_err(|failure| primary.cluster.fatal("read the users of", &failure))?;
        Ok(Self {
            primary,
            users,
            auth,
            counted_at: is_counted.then_some(recorded.checkpoint.revision),
        })
    }

    /// Records the leases, the users and the freeze in a stream that has reached the primary's last
    /// revision. Returns the description of this step.
    pub async fn finish(
        mut self,
        replica: &mut Replica<EtcdStandby>,
        frozen: MemberId,
    ) -> Result<Message, Fatal> {
        self.check_last_writes(replica).await?;
        let change = self.poll(replica).await;
        let mut parts =
            split_change(change.map_err(|failure| self.primary.cluster.fatal("poll", &failure))?);
        let last = parts.pop().unwrap_or_default();
        let index = self.primary.cluster.index().await?;
        adopt_checkpoint(replica);
        for (change, frozen) in
            parts.into_iter().map(|part| (part, None)).chain([(last, Some(frozen))])
        {
            let mut update =
                next_update(replica.state().position(), replica.checkpoint().fingerprint, change);
            // Record the primary's real index: the standby's raft index is raised beyond it later.
            update.position.index = update.position.index.max(index);
            update.frozen = frozen;
            replica.apply(update).await.map_err(|error| Fatal::new(error.cause(), error))?;
        }
        let step = message!["read leases and users of the frozen primary"];
        Ok(match self.users.warning {
            Some(warning) => message![step, "; WARNING: ", warning],
            None => step,
        })
    }

    /// Counts the keys again, unless no event can have been lost since the first count. An aligned
    /// stream verifies that every revision has an event.
    async fn check_last_writes(&self, replica: &Replica<EtcdStandby>) -> Result<(), Fatal> {
        let checkpoint = replica.checkpoint();
        let is_verified = |at| at == checkpoint.revision || checkpoint.is_aligned();
        let head = self.primary.head().await?;
        if head != checkpoint.revision {
            let revision = checkpoint.revision;
            return Err(fatal![
                Cause::Failed,
                "the primary is at revision {head}, but the standby is at revision {revision}"
            ]);
        }
        // A frozen primary stays at this revision, so it cannot be compacted.
        if !self.counted_at.is_some_and(is_verified) {
            check_count(&self.primary, checkpoint, replica.state()).await?;
        }
        Ok(())
    }

    async fn poll(&mut self, replica: &Replica<EtcdStandby>) -> Result<Change, Failure> {
        let state = replica.state();
        let cluster = &self.primary.cluster;
        let recorded = leases::known_in(state);
        let to_poll = leases::to_poll(&recorded, &cluster.leases().await?);
        let mut change = leases::change_from_poll(&recorded, cluster.granted_ttls(to_poll).await?);
        self.users.skip_snapshot_pause();
        change.merge(&users_change(state, &self.users.read(&self.primary, &self.auth).await?));
        Ok(change)
    }
}

/// Fails unless the primary has as many keys in scope as `state`, at the checkpoint's revision.
/// Returns false if they cannot be compared, as after a compaction.
async fn check_count(
    primary: &WatchedPrimary,
    checkpoint: &Checkpoint,
    state: &PrimaryState,
) -> Result<bool, Fatal> {
    if !checkpoint.is_consistent() || checkpoint.deletion.is_some() {
        return Ok(false);
    }
    let scope = checkpoint.checked_scope()?;
    let revision = checkpoint.revision;
    let mut on_standby = 0;
    let mut on_primary = 0;
    for (range, _) in scope.parts() {
        let counted = primary
            .count_in(range, revision)
            .await
            .map_err(|failure| primary.cluster.fatal("count the keys of", &failure))?;
        let Some(counted) = counted else {
            return Ok(false);
        };
        on_primary += counted;
        on_standby += state.keys_in(range).count();
    }
    if on_primary == on_standby {
        return Ok(true);
    }
    let message = format!(
        "the primary and the standby differ: at revision {revision}, the primary has {}, but the \
         standby has {on_standby}",
        pluralize(on_primary, "key")
    );
    Err(Fatal::new(Cause::Failed, message))
}

/// Installs the snapshot of a surviving member. A watch source needs no term, so this also works
/// for etcd 3.4.
pub async fn install_saved(
    mut replica: Replica<EtcdStandby>,
    snapshot: &Path,
) -> Result<(), Fatal> {
    let target = target(snapshot, replica.checkpoint().index)
        .map_err(|error| fatal![Cause::Failed, "cannot read the snapshot: ", error])?;
    replica
        .install(target, Rules::newest())
        .await
        .map_err(|error| Fatal::new(error.halt().cause, error))
}

/// The step that reports leases whose TTL the watch may not have read before the primary was lost.
pub fn unknown_ttls(replica: &Replica<EtcdStandby>) -> Option<String> {
    let count = replica.state().leases().filter(|(_, lease)| lease.ttl() == UNKNOWN_TTL).count();
    (count > 0 && replica.checkpoint().source.is_watch()).then(|| {
        format!(
            "a TTL of {UNKNOWN_TTL} s is assumed for up to {} whose TTL is unknown",
            pluralize(count, "lease")
        )
    })
}
