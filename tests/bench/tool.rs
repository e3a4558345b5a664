//! Starts the tool under measurement, a mode of etcd-syncer or `etcdctl make-mirror`, and reads its
//! resource usage.

use std::process::Command;

use anyhow::{Context, Result, bail};
use etcd_syncer_harness::{Cluster, Process, Source, Syncer, SyncerBuilder, binary, primary_args};
use serde::Serialize;

use crate::setup::Setup;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// The learner with --standby-peer-urls.
    Ordered,
    /// The same between clusters with TLS and auth.
    Secured,
    /// Ordered writes, and an archive in a directory.
    Archive,
    /// The learner with --revisions any.
    Any,
    /// The learner with default options.
    ClientApi,
    /// The watch source with --standby-peer-urls.
    Watch,
    Mirror,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ordered => "ordered writes",
            Self::Secured => "ordered writes, TLS and auth",
            Self::Archive => "ordered writes and archive",
            Self::Any => "`--revisions any`",
            Self::ClientApi => "client API only",
            Self::Watch => "watch source, ordered writes",
            Self::Mirror => "`etcdctl make-mirror`",
        }
    }
}

/// A binary of etcd-syncer, and its name in the results.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Program<'a> {
    pub(crate) name: &'static str,
    pub(crate) path: &'a str,
}

pub(crate) fn programs(baseline: Option<&str>) -> impl Iterator<Item = Program<'_>> {
    let own = Program { name: "this version", path: binary() };
    let name = "baseline";
    [own].into_iter().chain(baseline.map(|path| Program { name, path }))
}

pub(crate) fn builder(
    kind: Kind,
    setup: &Setup,
    primary: &Cluster,
    standby: &Cluster,
) -> Result<SyncerBuilder> {
    let builder = Syncer::builder(primary, standby)?.default_replay_limit();
    let builder = match kind {
        Kind::Ordered | Kind::Secured => builder.args(standby.ordered_args()?),
        Kind::Watch => builder
            .source(Source::Watch)
            .env("ETCD_SYNCER_WATCH_POLL_EVERY", "30s")
            .args(standby.ordered_args()?),
        Kind::Archive => {
            builder.args(standby.ordered_args()?).args(primary_args(primary)?).args([format!(
                "--archive={}",
                primary.data_dir(0)?.with_extension("archive").display()
            )])
        }
        Kind::Any => builder.args(["--revisions=any"]),
        Kind::ClientApi | Kind::Mirror => builder,
    };
    Ok(builder.args(&setup.conditions.syncer_args))
}

/// A running tool, which is killed on drop.
#[derive(Debug)]
pub(crate) enum Tool {
    Syncer(Box<Syncer>),
    Mirror {
        process: Process,
        // Dropped after the process that writes its log here.
        _directory: tempfile::TempDir,
    },
}

/// A tool's resource usage so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    pub(crate) peak_rss_bytes: u64,
}

impl Tool {
    /// Starts a tool between two clusters, without waiting until it is ready.
    pub(crate) async fn start(
        kind: Kind,
        program: &str,
        setup: &Setup,
        primary: &Cluster,
        standby: &Cluster,
    ) -> Result<Self> {
        match kind {
            Kind::Ordered
            | Kind::Archive
            | Kind::Secured
            | Kind::Any
            | Kind::ClientApi
            | Kind::Watch => {
                let builder = builder(kind, setup, primary, standby)?.program(program.to_owned());
                if kind != Kind::Watch {
                    primary.add_learner(&builder.peer_url()).await?;
                }
                Ok(Self::Syncer(Box::new(builder.spawn()?)))
            }
            Kind::Mirror => Self::mirror(setup, primary, &standby.client_address(0)?),
        }
    }

    /// make-mirror accepts a single destination, as HOST:PORT.
    pub(crate) fn mirror(setup: &Setup, primary: &Cluster, to: &str) -> Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("etcd-syncer-mirror-")
            .tempdir()
            .context("cannot create a directory for make-mirror's log")?;
        let mut command = Command::new(&setup.binaries.etcdctl);
        command
            .arg(format!("--endpoints={}", primary.endpoints()))
            .args(["make-mirror", "--no-dest-prefix=true", to])
            .env("ETCDCTL_API", "3")
            .env_remove("ETCDCTL_ENDPOINTS");
        let process = Process::spawn("make-mirror", command, &directory.path().join("log"))?;
        Ok(Self::Mirror { process, _directory: directory })
    }

    /// Fails, with the tool's log, if the tool has exited.
    pub(crate) fn usage(&mut self) -> Result<Usage> {
        let (cpu, memory) = match self {
            Self::Syncer(syncer) => {
                if let Some(status) = syncer.exit_status()? {
                    bail!("etcd-syncer ended with {status}:\n{}", syncer.log()?);
                }
                (syncer.cpu_seconds()?, syncer.peak_rss_bytes()?)
            }
            Self::Mirror { process, .. } => {
                if let Some(status) = process.exit_status()? {
                    bail!("make-mirror ended with {status}:\n{}", process.log_excerpt());
                }
                (process.cpu_seconds()?, process.peak_rss_bytes()?)
            }
        };
        Ok(Usage { cpu_seconds: cpu, peak_rss_bytes: memory })
    }

    /// The tool's log (only an excerpt for make-mirror), for diagnosing failures.
    pub(crate) fn log(&self) -> Result<String> {
        match self {
            Self::Syncer(syncer) => syncer.log(),
            Self::Mirror { process, .. } => Ok(process.log_excerpt()),
        }
    }

    /// Whether any revisions were merged, or `None` if the standby is not aligned.
    pub(crate) async fn is_merged(&self) -> Result<Option<bool>> {
        let Self::Syncer(syncer) = self else {
            return Ok(None);
        };
        let revision = syncer.status().await?["revision"].take();
        Ok((revision["is_aligned"] == true).then(|| !revision["merged"].is_null()))
    }
}
