//! Halts an instance that the standby has stopped serving, for example after a change of its
//! password. Active and passive instances wait here without the lock, so they report alike. IO.

use std::time::Duration;

use etcd_syncer_base::exit::{Fatal, Halt};
use etcd_syncer_base::text::message;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::ContactError;
use etcd_syncer_replica::standby::Standby as _;
use etcd_syncer_source::Event;
use tokio::time::sleep;

use super::detect_promotion::check_access;
use crate::instance::Instance;

/// Each attempt costs the standby up to two bcrypt hashes, and as many lines in its log.
const RETRY_EVERY: Duration = Duration::from_secs(10);

impl Instance {
    /// Returns once the instance should compete for the lock again.
    pub(crate) async fn wait_for_access(&self, config: &ClusterConfig, refusal: &Fatal) {
        let control = &self.context.control;
        let reason = self.context.facts().connections.complete(&refusal.message);
        let event = reason.id();
        tracing::error!(event, %reason, "replication has halted until the standby grants access");
        control.clear();
        let reason =
            message![reason, hint = "replication resumes by itself once the standby grants access"];
        control.report(Event::Halted(Halt::new(refusal.cause, &reason)));
        let mut standby = config.open_without_retries();
        loop {
            sleep(RETRY_EVERY).await;
            match check_access(config, &self.context.config.replica.stream, &mut standby).await {
                Err(error @ (ContactError::Refused(_) | ContactError::Unreachable(_))) => {
                    tracing::debug!(%error, "no access to the standby, retrying");
                    standby.try_another_endpoint();
                }
                Ok(()) if standby.cluster().check_password().await.is_err() => {}
                // The attempt to acquire the lock handles a promotion and every other error.
                Ok(()) | Err(_) => {
                    return tracing::info!(
                        event = "access-regained",
                        "the standby grants access again"
                    );
                }
            }
        }
    }
}
