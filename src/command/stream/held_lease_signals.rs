//! Keeps signals raised for as long as a command needs them. They expire if it dies. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::{EtcdStandby, Standby as _};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

const POLL_EVERY: Duration = Duration::from_millis(200);
const RENEW_EVERY: Duration = Duration::from_secs(1);

pub struct HeldLeaseSignals {
    cluster: Box<Cluster>,
    leases: Vec<LeaseId>,
    renewing: AbortOnDropHandle<()>,
}

impl HeldLeaseSignals {
    /// Waits until no other process has `lock` raised, and then raises it and the `others`. Fails
    /// with [`Failure::AlreadyDone`] if that takes longer than `patience`.
    pub async fn acquire(
        cluster: &Cluster,
        name: &str,
        lock: LeaseSignal,
        others: &[LeaseSignal],
        patience: Duration,
    ) -> Result<Self, Failure> {
        let mut leases = Box::new(EtcdStandby::new(cluster.another_connection()));
        let started = Instant::now();
        while !lock.claim(&mut *leases, name).await? {
            if started.elapsed() > patience {
                return Err(Failure::AlreadyDone("another process has the lock".into()));
            }
            sleep(POLL_EVERY).await;
        }
        for signal in others {
            signal.raise(&mut *leases, name).await?;
        }
        Ok(Self::hold(leases, name, [&[lock], others].concat()))
    }

    /// Raises a signal that other processes may raise too.
    pub async fn raise(
        cluster: &Cluster,
        name: &str,
        signal: LeaseSignal,
    ) -> Result<Self, Failure> {
        let mut leases = Box::new(EtcdStandby::new(cluster.another_connection()));
        signal.raise(&mut *leases, name).await?;
        Ok(Self::hold(leases, name, vec![signal]))
    }

    fn hold(leases: Box<EtcdStandby>, name: &str, signals: Vec<LeaseSignal>) -> Self {
        Self {
            cluster: Box::new(leases.cluster().another_connection()),
            leases: signals.iter().map(|signal| signal.lease(name)).collect(),
            renewing: AbortOnDropHandle::new(tokio::spawn(renew(leases, name.to_owned(), signals))),
        }
    }

    pub async fn release(self) {
        drop(self.renewing);
        if let Err(failure) = self.cluster.revoke(&self.leases).await {
            tracing::debug!(%failure, "left the command's signals to expire");
        }
    }
}

async fn renew(mut leases: Box<EtcdStandby>, name: String, signals: Vec<LeaseSignal>) {
    loop {
        sleep(RENEW_EVERY).await;
        for signal in &signals {
            if let Err(failure) = signal.keep(&mut *leases, &name).await {
                tracing::debug!(%failure, ?signal, "cannot renew a signal, retrying");
                leases.try_another_endpoint();
            }
        }
    }
}
