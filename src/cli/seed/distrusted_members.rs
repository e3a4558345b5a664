//! Keeps `seed` from copying a member whose data the configured archive has found to differ. IO.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::text::{Message, ToMessage as _};
use etcd_syncer_config::{ArchiveUrl, ClusterConfig};
use etcd_syncer_source::trusted_endpoints::without_members;
use tokio::time::timeout;

const LISTED_WITHIN: Duration = Duration::from_secs(4);

/// A seed is often needed after the loss of a site, so an unavailable archive is only a warning.
pub(super) async fn avoid_distrusted_members(
    primary: ClusterConfig,
    archive: ArchiveUrl,
    stream: &str,
) -> ClusterConfig {
    if !archive.is_given() {
        return primary;
    }
    match list(archive, stream).await {
        Ok(distrusted) => without_members(primary, &distrusted).await,
        Err(why) => {
            let why = why.cause();
            tracing::warn!("cannot check whether the archive has found a damaged member: {why}");
            primary
        }
    }
}

async fn list(archive: ArchiveUrl, stream: &str) -> Result<BTreeSet<MemberId>, Message> {
    let store = archive.open_even_without_key(stream).map_err(|error| error.to_message())?;
    let listed = timeout(LISTED_WITHIN, store.distrusted_members()).await;
    listed.map_err(|_| "the store does not respond")?.map_err(|error| error.message)
}
