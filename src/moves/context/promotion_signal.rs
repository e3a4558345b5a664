//! Signals to running instances that `promote` or `switch` is in progress. In a container the
//! command is killed when `run` exits, so `run` must wait for the command to finish.

use std::time::Duration;

use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::EtcdStandby;
use futures_util::future::join_all;
use tokio_util::task::AbortOnDropHandle;

use super::clusters::Clusters;

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// A short timeout is enough for lowering the signal, because it also expires by itself.
const LOWER_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct PromotionSignal(Vec<StreamSignal>);

#[derive(Debug)]
struct StreamSignal {
    clusters: Clusters,
    renewal: AbortOnDropHandle<()>,
}

impl PromotionSignal {
    /// Raises the signal for each stream, and renews it in the background.
    pub(crate) async fn begin(streams: &[Clusters]) -> Self {
        let beginning = streams.iter().map(async |clusters| {
            let mut standby = None;
            let options = clusters.clone();
            renew(&options, &mut standby).await;
            let renewing = tokio::spawn(async move {
                loop {
                    tokio::time::sleep(RENEW_EVERY).await;
                    renew(&options, &mut standby).await;
                }
            });
            StreamSignal { clusters: clusters.clone(), renewal: AbortOnDropHandle::new(renewing) }
        });
        Self(join_all(beginning).await)
    }

    pub async fn end(self) {
        let ending = self.0.into_iter().map(async |signal| {
            let StreamSignal { clusters, renewal } = signal;
            drop(renewal);
            let lowering = async {
                let mut standby = clusters.standby().await?;
                LeaseSignal::Writable.lower(&mut standby, &clusters.stream).await?;
                LeaseSignal::Promoting.lower(&mut standby, &clusters.stream).await
            };
            if tokio::time::timeout(LOWER_WITHIN, lowering).await != Ok(Ok(())) {
                tracing::debug!("left the command's signal to expire");
            }
        });
        join_all(ending).await;
    }
}

/// Renews the signal. Logs in again after a failure, because a promotion replaces the user.
/// Failures are only logged: the command itself reports an unhealthy standby.
async fn renew(clusters: &Clusters, connected: &mut Option<EtcdStandby>) {
    let renewing = async {
        let mut standby = match connected.take() {
            Some(standby) => standby,
            None => clusters.standby().await?,
        };
        let stream = &clusters.stream;
        LeaseSignal::Promoting.keep(&mut standby, stream).await?;
        Ok::<_, Failure>(standby)
    };
    match renewing.await {
        Ok(standby) => *connected = Some(standby),
        Err(failure) => tracing::debug!(%failure, "cannot signal the promotion, retrying"),
    }
}
