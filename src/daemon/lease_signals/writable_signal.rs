//! Lets a switchover have the standby's roles made writable before it freezes the primary. The
//! replica makes that change, so that it remains the only writer of the roles. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::plan::auth::WriteAccess;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::Standby as _;
use etcd_syncer_source::Context;

const CHECK_EVERY: Duration = Duration::from_millis(500);

pub(crate) async fn follow(standby: &ClusterConfig, context: &Context) -> Infallible {
    let mut standby = standby.open_without_retries();
    let options = &context.config.replica;
    let access = &context.control.replica.write_access;
    access.send_replace(WriteAccess::Withheld);
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let has_auth = context.facts().replica.auth.borrow().iter().any(|auth| auth.enabled);
        if !has_auth || !options.scope.is_whole() {
            access.send_replace(WriteAccess::Withheld);
            continue;
        }
        match LeaseSignal::Writable.is_raised(&mut standby, &options.stream).await {
            Ok(true) => _ = access.send_replace(WriteAccess::Granted),
            Ok(false) => _ = access.send_replace(WriteAccess::Withheld),
            // The replica reports a failing standby.
            Err(failure) => {
                tracing::debug!(%failure, "cannot check for a switchover, retrying");
                standby.try_another_endpoint();
            }
        }
    }
}
