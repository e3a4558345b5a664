//! Freezes a site whose replacement only the archive shows, because the new primary cannot be read
//! from here. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::old_primary::freeze_alarms;
use etcd_syncer_command::stream::standby_login::StandbyLogins;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{LeaseSignal, read_guard_policy};
use etcd_syncer_status::ReplacedSite;

use super::protect_auth::AuthProtection;
use crate::Current;
use crate::instance::Instance;

const CHECK_EVERY: Duration = Duration::from_secs(1);

impl Instance {
    /// `reverse` is set if the roles may change.
    pub(crate) async fn freeze_replaced_site(
        &self,
        reverse: Option<&Config>,
        current: &Current,
    ) -> Infallible {
        let config = &self.context.config;
        if config.archive.is_none() || !config.topology().is_pair() || !config.fences_primary() {
            return std::future::pending().await;
        }
        let mut protection = AuthProtection::new(config.unchecked_auth);
        let mut reported = None;
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let replaced = ReplacedSite::of(current.borrow().facts(), tokio::time::Instant::now());
            let Some(replaced) = replaced.filter(|site| !site.is_frozen) else {
                protection = AuthProtection::new(config.unchecked_auth);
                continue;
            };
            let Some(site) = self.cluster_at(replaced.end, reverse) else {
                continue;
            };
            let freezing = freeze_site(&site, &config.replica.stream, replaced, &mut protection);
            let error = Box::pin(freezing).await.err().map(|error| error.message);
            if let Some(error) = error.as_ref().filter(|_| error != reported) {
                tracing::error!(%error, "cannot freeze the replaced site, retrying");
            }
            reported = error;
        }
    }
}

async fn freeze_site(
    site: &ClusterConfig,
    stream: &str,
    replaced: ReplacedSite,
    protection: &mut AuthProtection,
) -> Result<(), Fatal> {
    let mut old = StandbyLogins::default().connect(site).await?.standby;
    if !is_unchosen(&mut old, stream).await? {
        return Ok(());
    }
    protection.permit_freeze(old.cluster()).await?;
    let member = freeze::member(replaced.by, stream, fastrand::u16(..));
    freeze_alarms::raise_again(old.cluster(), member).await?;
    if !is_unchosen(&mut old, stream).await? {
        return freeze_alarms::clear(old.cluster(), &[member]).await;
    }
    tracing::warn!("froze the old primary, because the archive shows that it was replaced");
    Ok(())
}

/// False once `promote --as-is` has begun to make the site the primary again. That command ends its
/// signal after it has written the records, so they are read last.
async fn is_unchosen(old: &mut EtcdStandby, stream: &str) -> Result<bool, Failure> {
    Ok(!LeaseSignal::Promoting.is_raised(old, stream).await?
        && read_guard_policy(old, stream).await?.is_none())
}
