//! Configures and starts a test `Cluster`, by default on the loopback address.

use std::sync::Arc;

use anyhow::{Context, Result, bail};

use super::binaries::{Binaries, Version};
use super::certificates::Authority;
use super::cluster::Cluster;
use super::front::Way;
use super::member::{Flags, Member};
use super::secured_cluster::{Login, Security};
use super::test_dir::TestDir;

const START_ATTEMPTS: usize = 3;

/// The settings for starting a [`Cluster`].
#[derive(Clone, Debug)]
pub struct ClusterBuilder {
    version: Version,
    patch: Option<u32>,
    members: usize,
    name_suffix: &'static str,
    login: Option<Login>,
    has_jwt: bool,
    ca: Option<Arc<Authority>>,
    flags: Flags,
}

impl From<Version> for ClusterBuilder {
    fn from(version: Version) -> Self {
        Cluster::builder(version)
    }
}

impl ClusterBuilder {
    /// Runs exactly this patch version, instead of whichever the machine has.
    #[must_use]
    pub fn patch(mut self, patch: u32) -> Self {
        self.patch = Some(patch);
        self
    }

    /// The default is 1.
    #[must_use]
    pub fn members(mut self, members: usize) -> Self {
        self.members = members;
        self
    }

    #[must_use]
    pub fn name_suffix(mut self, suffix: &'static str) -> Self {
        self.name_suffix = suffix;
        self
    }

    /// Enables auth, and TLS on every URL. The harness's clients and a [`super::Syncer`] get
    /// credentials automatically.
    #[must_use]
    pub fn secured(mut self, login: Login) -> Self {
        self.login = Some(login);
        self
    }

    /// Replaces etcd's simple tokens, with a key that only this cluster has.
    #[must_use]
    pub fn with_jwt(mut self) -> Self {
        self.has_jwt = true;
        self
    }

    /// Determines [`Cluster::public_endpoints`].
    #[must_use]
    pub fn reached(mut self, way: Way) -> Self {
        self.flags.way = way;
        self
    }

    /// Uses this CA instead of a new one, so that two secured clusters can share it.
    #[must_use]
    pub fn signed_by(mut self, ca: &Arc<Authority>) -> Self {
        self.ca = Some(Arc::clone(ca));
        self
    }

    /// Uses self-signed certificates, which cannot be verified, on the peer ports. The client ports
    /// do not use TLS.
    #[must_use]
    pub fn peer_auto_tls(mut self) -> Self {
        self.flags.peer_auto_tls = true;
        self
    }

    /// Listens on this address instead of the loopback address.
    #[must_use]
    pub fn on(mut self, address: &str) -> Self {
        self.flags.host = Some(address.to_owned());
        self
    }

    /// Adds flags for every member. They come last, so they override those of the harness.
    #[must_use]
    pub fn extra_args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.flags.extra.extend(args.into_iter().map(Into::into));
        self
    }

    /// Enables fsync, as in production. The harness skips it by default, which only a measurement
    /// or a crash of the machine can reveal.
    #[must_use]
    pub fn with_fsync(mut self) -> Self {
        self.flags.fsync = true;
        self
    }

    /// Enables `--strict-reconfig-check`, as in production: the cluster rejects membership changes
    /// until its members have been connected for 5 seconds, and those that endanger its quorum.
    #[must_use]
    pub fn with_reconfig_check(mut self) -> Self {
        self.flags.reconfig_check = true;
        self
    }

    /// Hashes passwords at etcd's default cost. The harness's default is the lowest cost.
    #[must_use]
    pub fn with_real_bcrypt_cost(self) -> Self {
        self.extra_args(["--bcrypt-cost=10"])
    }

    /// One of `debug`, `info` (the default), `warn` or `error`.
    #[must_use]
    pub fn log_level(mut self, level: &str) -> Self {
        level.clone_into(&mut self.flags.log_level);
        self
    }

    /// The number of entries after which a member takes a snapshot and compacts its raft log.
    #[must_use]
    pub fn snapshot_count(mut self, entries: u64) -> Self {
        self.flags.snapshot_count = Some(entries);
        self
    }

    /// The number of entries that a member retains when it compacts its raft log. With etcd 3.4,
    /// which always retains 5000, the start fails.
    #[must_use]
    pub fn catch_up_entries(mut self, entries: u64) -> Self {
        self.flags.catch_up_entries = Some(entries);
        self
    }

    /// Starts the members on free ports and waits until each serves a linearizable read.
    ///
    /// # Errors
    /// If the binaries are unavailable, or a member is not ready within 30 seconds. The error then
    /// includes an excerpt of the member's log.
    pub async fn start(self) -> Result<Cluster> {
        if self.members == 0 {
            bail!("a cluster needs a member");
        }
        let version = match self.patch {
            Some(patch) => format!("{}.{patch}", self.version),
            None => self.version.to_string(),
        };
        let binaries = tokio::task::spawn_blocking(move || Binaries::of(&version))
            .await
            .context("looking for the etcd binaries panicked")??;
        self.start_from(binaries).await
    }

    /// Like `start`, but with custom binaries.
    pub async fn start_from(self, binaries: Binaries) -> Result<Cluster> {
        let version = self.version;
        for attempt in 1.. {
            let mut cluster = self.prepare(&binaries)?;
            let Err(error) = Box::pin(cluster.start_all()).await else {
                Box::pin(cluster.enable_auth()).await?;
                cluster.start_front().await?;
                return Ok(cluster);
            };
            // If another process took one of the ports, retry with new ports.
            let has_lost_port = cluster.members.iter_mut().any(Member::lost_its_port);
            if !has_lost_port || attempt == START_ATTEMPTS {
                return Err(error.context(format!("cannot start a cluster of etcd {version}")));
            }
        }
        unreachable!("the last attempt returns")
    }

    fn prepare(&self, binaries: &Binaries) -> Result<Cluster> {
        let directory = TestDir::new("cluster")?;
        let security =
            self.login.map(|login| Security::new(directory.path(), login, self.ca.clone()));
        let security = security.transpose()?.map(Box::new);
        let members = (0..self.members)
            .map(|i| {
                let name = format!("m{i}{}", self.name_suffix);
                let member = Member::new(&name, self.version, binaries, directory.path())?;
                member.set_up(&self.flags, security.as_deref())
            })
            .collect::<Result<Vec<_>>>()?;
        let mut extra = self.flags.extra.clone();
        if self.has_jwt {
            let key = directory.path().join("jwt.key");
            std::fs::write(&key, format!("{:032x}", fastrand::u128(..)))?;
            extra.push(format!("--auth-token=jwt,priv-key={},sign-method=HS256", key.display()));
        }
        let initial: Vec<String> = members.iter().map(Member::initial).collect();
        Ok(Cluster {
            members,
            front: None,
            flags: Flags {
                extra,
                token: format!("test-{:016x}", fastrand::u64(..)),
                ..self.flags.clone()
            },
            initial_cluster: initial.join(","),
            security,
            directory,
        })
    }
}

impl Cluster {
    /// Returns a builder for a single-member cluster without fsync and without etcd's
    /// reconfiguration check.
    pub fn builder(version: Version) -> ClusterBuilder {
        ClusterBuilder {
            version,
            patch: None,
            members: 1,
            name_suffix: "",
            login: None,
            has_jwt: false,
            ca: None,
            flags: Flags {
                token: String::new(),
                log_level: "info".to_owned(),
                fsync: false,
                reconfig_check: false,
                has_real_margins: false,
                snapshot_count: None,
                catch_up_entries: None,
                host: None,
                way: Way::Direct,
                peer_auto_tls: false,
                extra: Vec::new(),
            },
        }
    }
}
