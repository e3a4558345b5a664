//! Collects the data for `status --standby-endpoints`: reads all streams from the standby, and
//! queries the primary and each stream's active instance for the lag and the sync state.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};

use super::overview_text::{Overview, Stream, WriterStatus};
use super::{Args, instance_fetch};
use crate::client::{Cluster, ClusterHeader, Failure, Role};
use crate::config;
use crate::etcd::url::canonical;
use crate::exit::{Exit, Fatal};
use crate::status::{StoredStream, stored_streams};

/// The connections, which are kept between refreshes so that their logins are reused.
pub(super) struct Clusters {
    standby: Cluster,
    primary: Option<Cluster>,
}

impl Clusters {
    pub(super) fn of(args: &Args) -> Result<Self, config::ConfigError> {
        let primary = args.primary.clone().check(args.standby.min_version())?;
        let standby = args.standby.clone().check()?;
        Ok(Self {
            standby: standby.cluster(Role::STANDBY, Duration::ZERO),
            primary: primary.map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO)),
        })
    }

    pub(super) async fn overview(&self, args: &Args) -> Result<Overview, Fatal> {
        let failed = |failure: Failure| Fatal {
            exit: Exit::CannotTell,
            ..self.standby.fatal("read the streams of", &failure)
        };
        let standby = self
            .standby
            .find_reachable_endpoint()
            .await
            .map_err(failed)?
            .cluster
            .to_string();
        // Read the primary before the checkpoints, so that later writes do not count as lag.
        let primary = match &self.primary {
            Some(primary) => primary
                .find_reachable_endpoint()
                .await
                .map_err(|failure| primary.fatal("ask", &failure).to_string()),
            None => Err("give --primary-endpoints".to_owned()),
        };
        let stored = stored_streams(&self.standby).await.map_err(failed)?;
        let streams = stored.into_iter().map(async |stored| {
            let lag = revisions_behind(&stored, &primary);
            let writer = ask_writer(args, &stored, &standby).await;
            Stream {
                lag_unknown: lag.as_ref().err().cloned(),
                lag_revisions: lag.ok(),
                writer_unknown: writer.as_ref().err().cloned(),
                writer: writer.ok(),
                stored,
            }
        });
        Ok(Overview {
            streams: join_all(streams).await,
            standby_cluster_id: standby,
        })
    }
}

fn revisions_behind(
    stream: &StoredStream,
    primary: &Result<ClusterHeader, String>,
) -> Result<i64, String> {
    let checkpoint = stream
        .checkpoint
        .as_ref()
        .ok_or("the checkpoint is unreadable")?;
    if let Some(foreign) = checkpoint.foreign_primary {
        return Err(format!("{} has no revisions", foreign.name));
    }
    let primary = primary.as_ref()?;
    if primary.cluster.to_string() != checkpoint.primary_cluster_id {
        return Err("--primary-endpoints belong to another cluster".to_owned());
    }
    Ok(primary.revision.saturating_sub(checkpoint.revision).max(0))
}

/// Finds the instance that holds the lock. Tries `--listen-status`, and the same port on the host
/// of each known instance.
async fn ask_writer(
    args: &Args,
    stream: &StoredStream,
    standby: &str,
) -> Result<WriterStatus, String> {
    if !stream.is_locked {
        return Err("no process holds the lock".to_owned());
    }
    let on_host = |url: &str| {
        let (host, _) = url.split_once("://")?.1.rsplit_once(':')?;
        let (_, port) = args.listen_status.rsplit_once(':')?;
        Some(format!("{host}:{port}"))
    };
    let hosts = stream
        .replicas
        .iter()
        .filter_map(|replica| on_host(&replica.url));
    let addresses: BTreeSet<String> = hosts.chain([args.listen_status.clone()]).collect();
    let ask = async |address: &String| {
        let (_, page) = instance_fetch::fetch(args, address)
            .await
            .map_err(|fatal| fatal.to_string())?;
        // Only the instance that holds the lock reports the standby's cluster id.
        if page.stream != stream.name || page.standby_cluster_id.as_deref() != Some(standby) {
            return Err(format!(
                "the process at {address} is not its writer: name that one with --listen-status"
            ));
        }
        let lag = page.lag.filter(|lag| lag.unknown.is_none());
        Ok(WriterStatus {
            url: canonical(&page.url),
            not_in_sync: page.not_in_sync.map(|why| why.to_string()),
            lag_entries: lag.map(|lag| lag.entries),
            check: page.check,
        })
    };
    let (writer, _) = select_ok(addresses.iter().map(|address| Box::pin(ask(address)))).await?;
    Ok(writer)
}
