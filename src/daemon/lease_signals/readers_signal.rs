//! Vouches for the clients that watch the standby while it is in sync. A failover refuses while
//! there are other watches, whose clients may have seen a lost write. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_command::old_primary::client_activity::ClientActivity;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::{EtcdStandby, Failure, Standby as _};
use etcd_syncer_source::Context;
use tokio::time::{Instant, sleep, timeout};

const READ_EVERY: Duration = Duration::from_secs(5);
/// Over a slow link, the pause is this multiple of the time that the metrics take.
const PAUSE_FACTOR: u32 = 50;

pub(crate) async fn publish(standby: &ClusterConfig, context: &Context) -> Infallible {
    let options = &context.config.replica;
    if !options.scope.prefixes().moves_all_clients() || options.scope.is_shared() {
        return std::future::pending().await;
    }
    let members = standby.members();
    let mut standby = standby.open_without_retries();
    let mut in_sync = context.facts().last_in_sync.subscribe();
    let mut raised = Vec::new();
    let mut pause = READ_EVERY;
    loop {
        sleep(pause).await;
        let mut wanted = raised.clone();
        if in_sync.borrow().is_some_and(|time| time.elapsed() < READ_EVERY) {
            let began = Instant::now();
            let signals = ClientActivity::read(&members).await.reader_signals();
            let read_at = Instant::now();
            pause = READ_EVERY.max((read_at - began) * PAUSE_FACTOR);
            let verifying = in_sync.wait_for(|time| *time >= Some(read_at));
            if signals != raised && timeout(READ_EVERY, verifying).await.is_ok() {
                wanted = signals;
            }
        }
        match replace(&mut standby, &options.stream, &raised, &wanted).await {
            Ok(()) => raised = wanted,
            // The replica reports a failing standby.
            Err(failure) => {
                tracing::debug!(%failure, "cannot signal the standby's readers, retrying");
                standby.try_another_endpoint();
            }
        }
    }
}

async fn replace(
    standby: &mut EtcdStandby,
    stream: &str,
    raised: &[LeaseSignal],
    wanted: &[LeaseSignal],
) -> Result<(), Failure> {
    for signal in wanted {
        signal.keep(standby, stream).await?;
    }
    for signal in raised.iter().filter(|signal| !wanted.contains(signal)) {
        signal.lower(standby, stream).await?;
    }
    Ok(())
}
