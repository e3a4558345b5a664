//! Collects the data for the table of streams: reads all streams from a standby, and queries each
//! stream's active instance for the lag and the sync state.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use tokio::time::timeout;

use super::instance_fetch::StatusClient;
use super::overview_text::{Overview, Stream, WriterStatus};
use crate::client::{Cluster, ClusterHeader, Failure, Role};
use crate::config::ClusterConfig;
use crate::etcd::url::canonical;
use crate::exit::{Cause, Fatal};
use crate::replica::promoted_user;
use crate::status::{Page, PhaseName, StoredStream, stored_streams};

/// How long the primary or an instance may take to respond. One dead host must not delay the table.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A guess may reach another stream's instance, which would log a failed TLS handshake.
const GUESS_AFTER: Duration = Duration::from_millis(500);
/// Each query needs a few file descriptors.
const CONCURRENT_STREAMS: usize = 100;

/// One standby. The connections are kept between refreshes, so that their logins are reused.
pub(super) struct Standby {
    cluster: Cluster,
    /// The same cluster, as the user that a promotion creates in place of the stream's.
    promoted: Cluster,
    primary: Option<Cluster>,
    /// The names and status addresses of the streams from configuration files.
    pub(super) expected: Vec<(String, String)>,
}

impl Standby {
    pub(super) fn new(standby: &ClusterConfig, primary: Option<&ClusterConfig>) -> Self {
        let cluster = standby.cluster(Role::STANDBY, Duration::ZERO);
        Self {
            promoted: cluster.as_user(&promoted_user(&standby.user)),
            cluster,
            primary: primary.map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO)),
            expected: Vec::new(),
        }
    }

    pub(super) fn endpoints(&self) -> &[String] {
        self.cluster.endpoints()
    }

    /// `address` is `--listen-status`.
    pub(super) async fn overview(
        &self,
        client: &StatusClient,
        address: &str,
    ) -> Result<Overview, Fatal> {
        let failed = |failure: Failure| Fatal {
            cause: Cause::CannotTell,
            ..self.cluster.fatal("read the streams of", &failure)
        };
        // Read the primary before the checkpoints, so that later writes do not count as lag.
        let (connected, primary) = tokio::join!(self.connect(), self.primary_header());
        let (cluster, header) = connected.map_err(failed)?;
        let standby = header.cluster.to_string();
        let stored = stored_streams(cluster).await.map_err(failed)?;
        let expected = self.expected.iter().map(|(name, _)| name.clone());
        let missing = expected.filter(|name| stored.iter().all(|it| it.name != *name));
        let missing_streams = missing.collect();
        let streams = stream::iter(stored).map(async |stored| {
            let lag = revisions_behind(&stored, &primary);
            let configured = self.expected.iter().find(|(name, _)| *name == stored.name);
            let address = configured.map_or(address, |(_, address)| address);
            let writer = find_active(client, &stored, address, &standby).await;
            Stream {
                lag_unknown: lag.as_ref().err().cloned(),
                lag_revisions: lag.ok(),
                writer_unknown: writer.as_ref().err().cloned(),
                writer: writer.ok(),
                stored,
            }
        });
        let mut streams: Vec<_> = streams.buffer_unordered(CONCURRENT_STREAMS).collect().await;
        streams.sort_by(|a, b| a.stored.name.cmp(&b.stored.name));
        Ok(Overview {
            streams,
            missing_streams,
            standby_cluster_id: standby,
        })
    }

    async fn connect(&self) -> Result<(&Cluster, ClusterHeader), Failure> {
        match self.cluster.find_reachable_endpoint().await {
            Ok(header) => Ok((&self.cluster, header)),
            Err(failure @ Failure::Refused(_)) => {
                let header = self.promoted.find_reachable_endpoint().await;
                Ok((&self.promoted, header.map_err(|_| failure)?))
            }
            Err(failure) => Err(failure),
        }
    }

    async fn primary_header(&self) -> Result<ClusterHeader, String> {
        let primary = self.primary.as_ref();
        let primary = primary.ok_or("the primary is queried only with --primary-endpoints")?;
        let found = timeout(RESPONSE_TIMEOUT, primary.find_reachable_endpoint()).await;
        let found = found.map_err(|_| "the primary does not respond")?;
        found.map_err(|failure| primary.fatal("query", &failure).to_string())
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

/// Other addresses at which the active instance may listen: `given`, and the known ports on the
/// host of each known instance. A previous version publishes no address, and an idle aligned stream
/// publishes a takeover only with its next write.
fn guesses(stream: &StoredStream, given: &str) -> BTreeSet<String> {
    let known = stream.status_addresses.iter().map(String::as_str);
    let known: Vec<&str> = known.chain([given]).collect();
    let mut addresses = BTreeSet::from([given.to_owned()]);
    let authorities = stream.replicas.iter();
    let authorities = authorities.filter_map(|it| it.url.split_once("://")?.1.rsplit_once(':'));
    for (host, _) in authorities {
        let ports = known.iter().filter_map(|address| address.rsplit_once(':'));
        addresses.extend(ports.map(|(_, port)| format!("{host}:{port}")));
    }
    addresses.retain(|address| !stream.status_addresses.contains(address));
    addresses
}

/// Finds the instance that holds the lock, at a published address or else at a guessed one.
async fn find_active(
    client: &StatusClient,
    stream: &StoredStream,
    given: &str,
    standby: &str,
) -> Result<WriterStatus, String> {
    if !stream.is_locked {
        return Err("no instance is running".to_owned());
    }
    let published = stream.status_addresses.iter().cloned();
    let published = published.map(|address| (address, Duration::ZERO));
    let delay = GUESS_AFTER * u32::from(!stream.status_addresses.is_empty());
    let guessed = guesses(stream, given)
        .into_iter()
        .map(|address| (address, delay));
    let queries = published.chain(guessed).map(async |(address, delay)| {
        tokio::time::sleep(delay).await;
        let page = client
            .fetch(&address, RESPONSE_TIMEOUT.saturating_sub(delay))
            .await;
        (address, page.map(|(_, page)| page))
    });
    let mut queries: FuturesUnordered<_> = queries.collect();
    let first = stream.status_addresses.first();
    let first = first.map_or(given, String::as_str);
    let mut found = Err(format!("the active instance is not at {first}"));
    while let Some((address, page)) = queries.next().await {
        match page {
            Ok(page) if page.stream != stream.name => {}
            Ok(page) if page.standby_cluster_id.as_deref() == Some(standby) => {
                return Ok(writer_status(page, address));
            }
            // An instance reports the standby's id only after it has reached the primary.
            Ok(page)
                if page.standby_cluster_id.is_none()
                    && page.phase != PhaseName::Waiting
                    && stream.status_addresses.contains(&address) =>
            {
                found = Ok(writer_status(page, address));
            }
            Err(error) if address == first && found.is_err() => found = Err(error.to_string()),
            Ok(_) | Err(_) => {}
        }
    }
    found
}

fn writer_status(page: Page, address: String) -> WriterStatus {
    let lag = page.lag.filter(|lag| lag.unknown.is_none());
    WriterStatus {
        url: canonical(&page.url),
        status_address: address,
        not_in_sync: page.not_in_sync.map(|why| why.to_string()),
        lag_entries: lag.map(|lag| lag.entries),
        check: page.check,
    }
}
