//! Collects the data for the table of streams: reads all streams from a standby, and queries each
//! stream's active instance for the lag and the sync state.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Cluster, ClusterHeader, Failure, Role};
use etcd_syncer_status::{Page, PhaseName, StoredStream, stored_streams};
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use tokio::time::timeout;

use super::instance_fetch::StatusClient;
use super::overview_text::{Overview, Stream, WriterStatus};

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
    pub(super) expected: Vec<ExpectedStream>,
}

/// A stream that a configuration file describes.
pub(super) struct ExpectedStream {
    pub(super) name: String,
    pub(super) status_address: String,
}

/// The client whose login the standby has accepted.
struct Connected<'a> {
    cluster: &'a Cluster,
    header: ClusterHeader,
}

impl Standby {
    pub(super) fn new(standby: &ClusterConfig, primary: Option<&ClusterConfig>) -> Self {
        Self {
            cluster: standby.cluster(Role::STANDBY, Duration::ZERO),
            promoted: standby.as_promoted_user().cluster(Role::STANDBY, Duration::ZERO),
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
        let Connected { cluster, header } = connected.map_err(failed)?;
        let standby = header.cluster.to_string();
        let stored = stored_streams(cluster).await.map_err(failed)?;
        let expected = self.expected.iter().map(|stream| stream.name.clone());
        let missing = expected.filter(|name| stored.iter().all(|stream| stream.name != *name));
        let missing_streams = missing.collect();
        let mut streams: Vec<_> = stream::iter(stored)
            .map(async |stored| {
                let lag = revisions_behind(&stored, &primary);
                let configured = self.expected.iter().find(|stream| stream.name == stored.name);
                let address = configured.map_or(address, |stream| &stream.status_address);
                let writer = find_active(client, &stored, address, &standby).await;
                Stream {
                    lag_unknown: lag.as_ref().err().cloned(),
                    lag_revisions: lag.ok(),
                    writer_unknown: writer.as_ref().err().cloned(),
                    writer: writer.ok(),
                    stored,
                }
            })
            .buffer_unordered(CONCURRENT_STREAMS)
            .collect()
            .await;
        streams.sort_by(|a, b| a.stored.name.cmp(&b.stored.name));
        Ok(Overview { streams, missing_streams, standby_cluster_id: standby })
    }

    async fn connect(&self) -> Result<Connected<'_>, Failure> {
        match self.cluster.find_reachable_endpoint().await {
            Ok(header) => Ok(Connected { cluster: &self.cluster, header }),
            Err(failure @ Failure::Refused(_)) => {
                let header = self.promoted.find_reachable_endpoint().await;
                Ok(Connected { cluster: &self.promoted, header: header.map_err(|_| failure)? })
            }
            Err(failure) => Err(failure),
        }
    }

    async fn primary_header(&self) -> Result<ClusterHeader, Message> {
        let primary = self.primary.as_ref();
        let primary = primary.ok_or("the primary is queried only with --primary-endpoints")?;
        let found = timeout(RESPONSE_TIMEOUT, primary.find_reachable_endpoint()).await;
        let found = found.map_err(|_| "the primary does not respond")?;
        found.map_err(|failure| primary.fatal("query", &failure).message)
    }
}

fn revisions_behind(
    stream: &StoredStream,
    primary: &Result<ClusterHeader, Message>,
) -> Result<i64, Message> {
    let checkpoint = stream.checkpoint.as_ref().ok_or("the checkpoint is unreadable")?;
    if let Some(foreign) = checkpoint.foreign_primary {
        return Err(format!("{} has no revisions", foreign.name).into());
    }
    let primary = primary.as_ref().map_err(Message::clone)?;
    if primary.cluster.to_string() != checkpoint.primary_cluster_id {
        return Err("--primary-endpoints belong to another cluster".into());
    }
    Ok(primary.revision.saturating_sub(checkpoint.revision).max(0))
}

/// Other addresses at which the active instance may listen: `given`, and the known ports on the
/// host of each known instance. A previous version publishes no address, and an idle aligned stream
/// publishes a takeover only with its next write.
fn guesses(stream: &StoredStream, given: &str) -> BTreeSet<String> {
    let known: Vec<&str> =
        stream.status_addresses.iter().map(String::as_str).chain([given]).collect();
    let mut addresses = BTreeSet::from([given.to_owned()]);
    let authorities = stream.replicas.iter().filter_map(|instance| {
        let (_, authority) = instance.url.split_once("://")?;
        authority.rsplit_once(':')
    });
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
) -> Result<WriterStatus, Message> {
    if !stream.is_locked {
        return Err("no instance is running".into());
    }
    let published =
        stream.status_addresses.iter().cloned().map(|address| (address, Duration::ZERO));
    let delay = GUESS_AFTER * u32::from(!stream.status_addresses.is_empty());
    let guessed = guesses(stream, given).into_iter().map(|address| (address, delay));
    let mut queries: FuturesUnordered<_> = published
        .chain(guessed)
        .map(async |(address, delay)| {
            tokio::time::sleep(delay).await;
            let page = client.fetch(&address, RESPONSE_TIMEOUT.saturating_sub(delay)).await;
            (address, page.map(|response| response.page))
        })
        .collect();
    let first = stream.status_addresses.first().map_or(given, String::as_str);
    let mut found = Err(message!["the active instance is not at {first}"]);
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
            Err(error) if address == first && found.is_err() => found = Err(error.message),
            Ok(_) | Err(_) => {}
        }
    }
    found
}

fn writer_status(page: Page, address: String) -> WriterStatus {
    let problem = super::problem::of(&page);
    let lag_entries = page.known_lag().map(|lag| lag.entries);
    WriterStatus {
        url: canonical(&page.url),
        status_address: address,
        not_in_sync: page.not_in_sync,
        problem,
        lag_entries,
        check: page.check,
    }
}
