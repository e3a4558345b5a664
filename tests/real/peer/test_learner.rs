//! Harness that joins a real primary as a learner, without a standby. Delivered entries count as
//! durable immediately.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_fakes::peer::learner_task::{Delivered, LearnerTask};
use etcd_syncer_harness::{Capture as _, Cluster, PATIENCE, Version, eventually, free_port};
use etcd_syncer_net::peer::member_lookup::{Enrollment, Lookup, find_self};
use etcd_syncer_net::peer::{Inbound, Transport, TransportConfig};
use etcd_syncer_source::raft::learner::{Delivery, LearnerEnd};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Puts `count` keys under the prefix `name` from concurrent clients, one entry per key. Failed
/// puts are retried, so there may be more entries.
pub(crate) async fn put(primary: &Cluster, name: &str, count: usize) -> Result<()> {
    const CLIENTS: usize = 32;
    let client = primary.client().await?;
    let tasks = (0..CLIENTS).map(|first| {
        let mut client = client.clone();
        async move {
            for number in (first..count).step_by(CLIENTS) {
                let key = format!("{name}/{number}");
                eventually(&key, PATIENCE, async || {
                    Ok(client.put(key.as_str(), "value", None).await?)
                })
                .await?;
            }
            anyhow::Ok(())
        }
    });
    futures_util::future::try_join_all(tasks).await?;
    Ok(())
}

/// The number of snapshots that a member has started to send.
pub(crate) async fn snapshots_begun(primary: &Cluster, member: usize) -> Result<f64> {
    let mut sum = 0.0;
    for name in [
        "etcd_network_snapshot_send_success{",
        "etcd_network_snapshot_send_failures{",
        "etcd_network_snapshot_send_inflights_total{",
    ] {
        sum += primary.metric(member, name).await?;
    }
    Ok(sum)
}

pub(crate) type Inbox = mpsc::Receiver<Inbound>;

/// A transport that has joined a real primary.
pub(crate) struct JoinedTransport {
    pub(crate) transport: Transport,
    pub(crate) found: Enrollment,
    pub(crate) url: String,
    directory: tempfile::TempDir,
    ended: CancellationToken,
    run: JoinHandle<()>,
}

impl JoinedTransport {
    /// Adds a new learner to the primary, and joins as that learner.
    pub(crate) async fn join(primary: &Cluster, config: TransportConfig) -> Result<(Self, Inbox)> {
        let url = format!("http://127.0.0.1:{}", free_port()?);
        primary.add_learner(&url).await?;
        Self::rejoin(primary, config, &url).await
    }

    /// Joins as the existing learner with this URL.
    pub(crate) async fn rejoin(
        primary: &Cluster,
        mut config: TransportConfig,
        url: &str,
    ) -> Result<(Self, Inbox)> {
        let directory = tempfile::tempdir()?;
        let own = || directory.path().join("spool");
        config.spool.get_or_insert_with(own);
        let listener = TcpListener::bind(url.trim_start_matches("http://")).await?;
        let (transport, inbox) = Transport::new(config);
        let ended = CancellationToken::new();
        let run = {
            let transport = transport.clone();
            let ended = ended.clone();
            tokio::spawn(async move {
                transport.run(etcd_syncer_fakes::peer::harness::port(listener), ended).await
            })
        };
        let urls = primary.peer_urls();
        let found =
            eventually("the primary lists the learner", PATIENCE, async || {
                match find_self(None, &urls, url, PATIENCE).await? {
                    Lookup::Found(found) if found.versions.is_some() => Ok(found),
                    other => bail!("{other:?}"),
                }
            })
            .await?;
        transport.join(found.identity, found.members.clone(), found.versions);
        let us = Self { transport, found, url: url.to_owned(), directory, ended, run };
        Ok((us, inbox))
    }

    pub(crate) fn spool(&self) -> PathBuf {
        self.directory.path().join("spool")
    }

    /// Starts a learner task that resumes at `from`.
    pub(crate) fn learn(&self, from: LogPosition, inbox: Inbox) -> Learning {
        let peer = (inbox, self.transport.clone());
        Learning {
            last: from.clone(),
            running: LearnerTask::start(self.found.identity.us, Some(from), peer),
            snapshot: None,
            put: Vec::new(),
        }
    }

    /// Shuts the transport down gracefully.
    pub(crate) async fn leave(self) -> Result<()> {
        self.ended.cancel();
        timeout(PATIENCE, self.run).await.context("the task exits")??;
        Ok(())
    }
}

/// A learner task whose deliveries the test checks.
pub(crate) struct Learning {
    pub(crate) running: LearnerTask,
    /// A snapshot that was delivered instead of entries.
    snapshot: Option<Delivered>,
    /// The position of the last delivery, from which a new learner can resume.
    pub(crate) last: LogPosition,
    /// The keys that the delivered entries wrote through [`put`].
    pub(crate) put: Vec<String>,
}

impl Learning {
    /// Receives entries up to this index, checks their order, and reports them as durable.
    pub(crate) async fn follow_to(&mut self, index: u64) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while self.last.index.0 < index {
            let next = self.last.index.next();
            let delivery = tokio::time::timeout_at(deadline, self.running.deliveries.recv()).await;
            let delivery = delivery.with_context(|| {
                let view = self.running.view.borrow().clone();
                format!("entry {next} of {index} does not arrive: {view:?}")
            })?;
            let entries = match delivery {
                Some(Delivery::Entries(entries)) => entries,
                Some(Delivery::Snapshot { database, at, installed }) => {
                    self.snapshot = Some(Delivered { database, at, installed });
                    bail!("a snapshot arrived instead of entry {next}");
                }
                Some(Delivery::LogFromStart(_)) => bail!("the log restarts from its first entry"),
                None => bail!("the learner exited: {}", (&mut self.running.end).await?),
            };
            for committed in entries {
                let entry = committed.entry;
                let next = self.last.index.next();
                ensure!(entry.index == next, "{} instead of {next}", entry.index);
                (self.last.index, self.last.term) = (entry.index, entry.term);
                if let Some(members) = committed.members {
                    self.last.members = MemberIds::from(&members);
                }
                self.put.extend(key_in(&entry.data));
            }
            self.running.durable.send_replace(self.last.index);
        }
        Ok(())
    }

    /// Waits for a snapshot to be delivered.
    pub(crate) async fn snapshot(&mut self) -> Result<Delivered> {
        if self.snapshot.is_none() {
            let entries = self.follow_to(u64::MAX).await;
            let why = entries.err().context("entries without an end")?;
            ensure!(self.snapshot.is_some(), "no snapshot: {why:#}");
        }
        self.snapshot.take().context("no snapshot")
    }

    /// Resumes after a snapshot as if it had been installed.
    pub(crate) fn resume_from(&mut self, snapshot: Delivered) {
        self.last = snapshot.at;
        self.running.durable.send_replace(self.last.index);
        snapshot.installed.notify();
    }

    /// Stops the learner, and returns its position.
    pub(crate) async fn stop(mut self) -> Result<LogPosition> {
        self.running.stop.cancel();
        let end = timeout(PATIENCE, &mut self.running.end).await;
        match end.context("the task exits")?? {
            LearnerEnd::Stopped => Ok(self.last),
            other => bail!("the learner failed: {other}"),
        }
    }
}

/// Extracts the key written by [`put`] from an entry, if any.
fn key_in(data: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(data);
    let name = ["early/", "held/", "late/", "more/"]
        .iter()
        .find_map(|name| text.find(name).map(|at| &text[at..]))?;
    let end = name.find(|c: char| !c.is_ascii_alphanumeric() && c != '/');
    Some(name[..end.unwrap_or(name.len())].to_owned())
}

/// The position before the cluster's first entry.
pub(crate) fn empty_log() -> LogPosition {
    LogPosition::default()
}

/// The revision and key count of a database, according to etcd's `snapshot status`.
pub(crate) async fn snapshot_status(version: Version, database: &Path) -> Result<(i64, u64)> {
    let binaries = version.binaries()?;
    let tool = binaries.etcdutl.unwrap_or(binaries.etcdctl);
    let output = tokio::process::Command::new(&tool)
        .args(["snapshot", "status", "-w", "json"])
        .arg(database)
        .env("ETCDCTL_API", "3")
        .capture()
        .await?;
    output.assert_success()?;
    let status = output.json()?;
    let revision = status["revision"].as_i64().context("a revision")?;
    let keys = status["totalKey"].as_u64().context("a number of keys")?;
    Ok((revision, keys))
}

/// Asserts that the file starts with two bbolt meta pages and is a whole number of pages long.
pub(crate) fn assert_bbolt(database: &Path) {
    let bytes = std::fs::read(database).unwrap();
    let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
    let page = u32_at(16 + 8) as usize;
    assert!(page.is_power_of_two() && page >= 512, "{page}");
    for meta in [16, page + 16] {
        assert_eq!((u32_at(meta), u32_at(meta + 4)), (0xed0c_daed, 2));
    }
    assert_eq!(bytes.len() % page, 0);
}
