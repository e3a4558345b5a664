//! Makes a command the only writer of a stream: takes over from the instance or from an earlier
//! command, and replaces the user that their delayed requests would carry.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::stream::wait_for_stream::stored_checkpoint;
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{Promoting, Replica, ReplicaStatus, StoredRecord, resync};
use tokio_util::task::AbortOnDropHandle;

use crate::context::assessment::{HALF_INSTALLED_WARNING, not_promotable};
use crate::context::clusters::Clusters;
use crate::report::step_timings::StepLog;

/// Loads the ledger in the background, while a failover waits for the primary and the instance.
pub(crate) fn preload_ledger(clusters: &Clusters) -> AbortOnDropHandle<()> {
    let clusters = clusters.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let loading = async {
            let mut standby = clusters.standby().await?;
            clusters.recorded(&mut standby).await.map(drop)
        };
        // The takeover loads the ledger itself then, and reports a lasting failure.
        if let Err(error) = loading.await {
            tracing::debug!(%error, "cannot load the ledger in advance");
        }
    }))
}

/// Takes over the stream and loads the ledger. Fails for a half-installed snapshot or an
/// unfinished rejoin, unless the operator accepts the loss.
pub(crate) async fn take_stream(
    clusters: &Clusters,
    steps: &mut StepLog<'_>,
) -> Result<Replica<EtcdStandby>, Fatal> {
    let mut standby = clusters.standby().await?;
    let read_at = stored_checkpoint(&mut standby, &clusters.stream).await?.written_at;
    let replica = match clusters.take_over_stream(standby, ReplicaStatus::default()).await {
        Ok(replica) => replica,
        Err(error) => take_from_active_writer(clusters, read_at, error).await?,
    };
    if !replica.checkpoint().is_promotable() && !clusters.recovery.accepts_loss {
        return Err(not_promotable(replica.checkpoint(), clusters));
    }
    if !replica.checkpoint().is_consistent() {
        steps.warning("half-installed-snapshot-accepted", HALF_INSTALLED_WARNING);
    }
    let state = replica.state();
    steps.detail(
        "metadata-loaded",
        format!(
            "loaded the replication metadata: {}, {}",
            pluralize(state.keys().len(), "key"),
            pluralize(state.leases().len(), "lease")
        ),
    );
    Ok(replica)
}

/// Tries once more if an instance has written since revision `read_at`, while the ledger was
/// loading. Otherwise fails with `error`.
async fn take_from_active_writer(
    clusters: &Clusters,
    read_at: i64,
    error: Fatal,
) -> Result<Replica<EtcdStandby>, Fatal> {
    let mut standby = clusters.standby().await?;
    let stored = stored_checkpoint(&mut standby, &clusters.stream).await?;
    if stored.written_at == read_at || stored.checkpoint.holder.is_none() {
        return Err(error);
    }
    let fencing = resync::fence_writer(&mut standby, &clusters.stream, None);
    // If that fails too, the first error is the more informative one.
    fencing.await.map_err(|_| error)?;
    clusters.take_over_stream(standby, ReplicaStatus::default()).await
}

/// Takes over a promotion, which fences the command that began it.
pub(crate) async fn resume(
    clusters: &Clusters,
    record: StoredRecord<Promotion>,
) -> Result<Promoting<EtcdStandby>, Fatal> {
    let standby = clusters.standby().await?;
    let writer = fastrand::u64(1..);
    clusters.group.note_writer(writer);
    Promoting::resume(standby, &clusters.stream, record, writer).await
}

/// Replaces the command's user, once for all streams, unless other streams may still need it.
pub(crate) async fn replace_user(
    clusters: &Clusters,
    promoting: &mut Promoting<EtcdStandby>,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    if clusters.group.is_all_streams() {
        promoting.expect_siblings();
    }
    let Some(user) = clusters.exclusive_user(&promoting.record().checkpoint) else {
        return Ok(());
    };
    let was_replaced = !promoting.record().user.is_empty();
    let once = &clusters.group.user;
    let new = once.get_or_try_init(|| promoting.change_user(user)).await?;
    if let Some(new) = new.as_ref().filter(|_| !was_replaced) {
        let what = format!("replaced etcd-syncer's user with {}", new.in_quotes());
        steps.detail("user-replaced", what);
    }
    // With a flat file, the new primary is reached with the old primary's password.
    if new.is_none() && clusters.standby.topology().is_pair() {
        promoting.set_own_password(user).await?;
    }
    Ok(())
}

/// Logs in as the user that any stream of the command has created.
pub(crate) fn adopt_user(clusters: &Clusters, promoting: &mut Promoting<EtcdStandby>) {
    if let Some(Some(user)) = clusters.group.user.get()
        && *user != promoting.record().user
    {
        promoting.adopt_user(user);
    }
}
