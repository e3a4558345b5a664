//! Renews leases in the standby for clients that have not moved yet: during a promotion, until an
//! instance guards them, and for `--hold`.

use etcd_syncer_command::old_primary::freeze_alarms::frozen_by;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::standby::shared::KeySample;
use etcd_syncer_replica::{LeaseKeeper, LeaseSignal, LedgerParts, Promoting, state_at};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::open_standby::NAMED_KEYS;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::step_timings::Outcome;

/// The delay between two attempts to reach the standby.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// An instance notices a promotion within half a second, and may then have to log in.
const GUARDED_WITHIN: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(25);
const FREEZE_POLL_EVERY: Duration = Duration::from_secs(1);

/// Renews leases in the background until the handle is dropped.
pub(crate) fn renew_in_background(
    clusters: &Clusters,
    keeper: &LeaseKeeper,
) -> AbortOnDropHandle<()> {
    let options = clusters.clone();
    let keeper = keeper.clone();
    AbortOnDropHandle::new(tokio::spawn(async move { renew(&options, &keeper).await }))
}

async fn renew(clusters: &Clusters, keeper: &LeaseKeeper) {
    loop {
        // Log in again on each attempt, because a promotion replaces etcd-syncer's user.
        let failure = match clusters.standby().await {
            Ok(mut standby) => keeper.keep_alive(&mut standby).await,
            Err(failure) => failure,
        };
        tracing::debug!(%failure, "cannot renew the leases, retrying");
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

/// Waits until an instance renews the leases of clients that stay on the old primary. The caller
/// renews all leases meanwhile. Returns a warning that names the locks if no instance does.
pub(crate) async fn hand_over_leases(
    clusters: &Clusters,
    assessment: &Assessment,
    promoting: &mut Promoting<EtcdStandby>,
) -> Option<Outcome> {
    // No client can renew a lease on a primary without a quorum.
    let is_running =
        assessment.primary.has_quorum() || promoting.record().checkpoint.frozen.is_some();
    let keys = promoting.renewed_keys();
    if !is_running || keys.is_empty() {
        return None;
    }
    let standby = promoting.standby();
    let stream = &clusters.stream;
    let waiting = async {
        LeaseSignal::Guard.raise(standby, stream).await?;
        while LeaseSignal::Guard.is_raised(standby, stream).await? {
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok::<_, Failure>(())
    };
    if tokio::time::timeout(GUARDED_WITHIN, waiting).await == Ok(Ok(())) {
        return None;
    }
    let what = message![
        format!(
            "no etcd-syncer instance has confirmed that it guards the old primary, so a client \
             that stays there can keep a lock that has expired in the new primary: {}",
            KeySample::naming(NAMED_KEYS, keys.iter())
        ),
        hint = "move the clients at once, and see `etcd-syncer status`: the guard needs a running \
                instance with --primary-endpoints"
    ];
    Some(Outcome::warning("leases-not-guarded", what))
}

/// Renews the primary's leases in the promoted cluster for `time`, which also delays the expiry of
/// leases whose clients are gone. Returns the number of leases that still exist.
///
/// Ends early when a later move freezes the cluster, where the renewals would pass for a client's.
pub async fn hold_leases(clusters: &Clusters, time: Duration) -> Result<usize, Fatal> {
    let until = Instant::now() + time;
    let mut standby = clusters.standby().await?;
    let Some(record) = clusters.promotion(&mut standby).await? else {
        return Err(fatal![Cause::Failed, "the promotion record no longer exists"]);
    };
    let stream = &clusters.stream;
    let checkpoint = &record.checkpoint;
    let state = state_at(&mut standby, stream, checkpoint, LedgerParts::Leases).await?;
    let keeper = LeaseKeeper::default();
    keeper.adopt(state.leases().map(|(id, lease)| (id, lease.ttl())));
    let _renewing = renew_in_background(clusters, &keeper);
    let holding = async {
        while keeper.count() > 0 && Instant::now() < until {
            tokio::time::sleep(RETRY_EVERY).await;
        }
    };
    tokio::select! {
        () = holding => {}
        () = until_frozen(standby.cluster()) => {}
    }
    Ok(keeper.count())
}

async fn until_frozen(cluster: &Cluster) {
    loop {
        tokio::time::sleep(FREEZE_POLL_EVERY).await;
        match cluster.try_status().await {
            Ok(status) if frozen_by(&status.alarms).is_empty() => {}
            Ok(_) => return,
            Err(failure) => {
                tracing::debug!(%failure, "cannot read the cluster's alarms, retrying");
                cluster.switch_endpoint();
            }
        }
    }
}
