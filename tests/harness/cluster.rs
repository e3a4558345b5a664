//! Controls a cluster of real etcd processes. Tests use it as a primary or a standby, and kill,
//! pause, restart or upgrade its members.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use etcd_client::{Client, ConnectOptions, StatusResponse};

use super::binaries::{Binaries, Version};
use super::client::{connect, remember_access};
use super::command_output::Capture as _;
use super::front::{Front, Way};
use super::member::{Flags, Member, READY_WITHIN};
use super::poll::eventually;
use super::process::Process;
use super::secured_cluster::Security;
use super::test_dir::TestDir;

const LEADER_WITHIN: Duration = Duration::from_secs(20);

/// A running cluster. Members are addressed by an index that stays valid when other members are
/// removed. Ports and data survive restarts. Dropping the cluster kills the members and deletes the
/// data.
#[derive(Debug)]
pub struct Cluster {
    // Field order is drop order: the processes must exit before their directory is deleted.
    pub(super) members: Vec<Member>,
    pub(super) front: Option<Front>,
    pub(super) flags: Flags,
    pub(super) initial_cluster: String,
    pub(super) security: Option<Box<Security>>,
    pub(super) directory: TestDir,
}

impl Cluster {
    pub(super) async fn enable_auth(&self) -> Result<()> {
        let Some(security) = &self.security else {
            return Ok(());
        };
        security.enable_auth(&self.client().await?).await?;
        self.remember_access(true)
    }

    /// Registers the harness's credentials for the endpoints of this cluster.
    pub(super) fn remember_access(&self, is_auth_enabled: bool) -> Result<()> {
        let Some(security) = &self.security else {
            return Ok(());
        };
        let access = security.access(is_auth_enabled)?;
        for endpoint in self.client_endpoints() {
            remember_access(endpoint, access.clone());
        }
        Ok(())
    }

    /// Registers the harness's credentials for another URL of this cluster, such as a proxy's.
    pub fn register_credentials_at(&self, url: &str) -> Result<()> {
        if let Some(security) = &self.security {
            remember_access(url.to_owned(), security.access(true)?);
        }
        Ok(())
    }

    /// Fails unless this secured cluster denies a client whose certificate names no user.
    pub async fn require_auth(&self) -> Result<()> {
        let security = self.security().context("the cluster is not secured")?;
        let options = ConnectOptions::new().with_tls(security.as_user("a-stranger")?);
        let mut client = Box::pin(Client::connect(self.client_endpoints(), Some(options))).await?;
        match client.get("any", None).await {
            Ok(_) => bail!("auth is disabled"),
            Err(error) if error.to_string().contains("permission denied") => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The CA and login method, if the cluster is secured.
    pub fn security(&self) -> Option<&Security> {
        self.security.as_deref()
    }

    /// Promotes this cluster as in production, with thousands of padding transactions. By default
    /// the harness asks a debug build for a few hundred.
    pub fn use_real_margins(&mut self) {
        self.flags.has_real_margins = true;
    }

    /// Adds a flag for every member that starts from now on.
    pub fn add_arg(&mut self, arg: &str) {
        self.flags.extra.push(arg.to_owned());
    }

    pub(super) async fn start_all(&mut self) -> Result<()> {
        self.remember_access(false)?;
        for member in &mut self.members {
            member.spawn(&self.flags, &self.initial_cluster, "new")?;
        }
        self.wait_ready().await
    }

    /// Waits until every started member that is not paused serves a linearizable read.
    ///
    /// # Errors
    /// If a member has exited or is not ready within 30 seconds. The error includes an excerpt of
    /// its log.
    pub async fn wait_ready(&mut self) -> Result<()> {
        self.wait_ready_within(READY_WITHIN).await
    }

    pub(super) async fn wait_ready_within(&mut self, within: Duration) -> Result<()> {
        for member in &mut self.members {
            if member.is_started() && !member.paused {
                member.wait_ready(within).await?;
            }
        }
        self.wait_for_front().await
    }

    /// The client URLs, such as `http://127.0.0.1:12379`, of the members that were not removed.
    pub fn client_endpoints(&self) -> Vec<String> {
        self.present().map(Member::client_url).collect()
    }

    /// [`Cluster::client_endpoints`] as the value of a flag: separated by commas.
    pub fn endpoints(&self) -> String {
        self.client_endpoints().join(",")
    }

    /// The peer URLs of the members that were not removed.
    pub fn peer_urls(&self) -> Vec<String> {
        self.present().map(Member::peer_url).collect()
    }

    /// The indexes of the members that were not removed, oldest first.
    pub fn current_members(&self) -> Vec<usize> {
        let indexes = 0..self.members.len();
        indexes.filter(|&i| !self.members[i].removed).collect()
    }

    pub(super) fn oldest(&self) -> Result<&Member> {
        self.present().next().context("the cluster has no member")
    }

    fn present(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.removed)
    }

    /// The number of members ever started, including removed ones: the last index plus one.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// A client for all members. Usually it connects only with the first request.
    pub async fn client(&self) -> Result<Client> {
        // The clusters behind a proxy use passwords. In etcd 3.5.21, a simple token has the index
        // before its login, so another member may reject it at first.
        if self.flags.way == Way::GrpcProxy {
            return self.client_of(0).await;
        }
        connect(&self.client_endpoints()).await
    }

    /// A client for member `i` only.
    pub async fn client_of(&self, i: usize) -> Result<Client> {
        connect(&[self.member(i)?.client_url()]).await
    }

    /// Returns the leader's index, waiting up to 20 seconds for an election.
    pub async fn leader(&mut self) -> Result<usize> {
        eventually("the cluster has a leader", LEADER_WITHIN, async || {
            for i in 0..self.members.len() {
                let member = &mut self.members[i];
                if member.removed || member.paused || !member.is_running()? {
                    continue;
                }
                // A member may still report a former leader, so skip leaders that are paused or
                // down.
                let leader = match self.status(i).await {
                    Ok(status) => status.leader(),
                    Err(_) => continue,
                };
                let index = self.members.iter().position(|m| m.id == Some(leader));
                if let Some(index) = index
                    && !self.members[index].paused
                    && self.members[index].is_running()?
                {
                    return Ok(index);
                }
            }
            bail!("no member reports a running leader")
        })
        .await
    }

    /// The status of member `i` (leader, term, indexes, database size), with a timeout of one
    /// second.
    pub async fn status(&self, i: usize) -> Result<StatusResponse> {
        let mut client = self.client_of(i).await?;
        tokio::time::timeout(Duration::from_secs(1), client.status())
            .await
            .with_context(|| format!("member {i} returned no status within 1 s"))?
            .with_context(|| format!("member {i} returned no status"))
    }

    /// The sum of a member's metrics whose names have this prefix.
    pub async fn metric(&self, i: usize, name: &str) -> Result<f64> {
        let metrics = super::http_get(&self.client_address(i)?, "/metrics").await?;
        let lines = metrics.body.lines().filter(|line| line.starts_with(name));
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        Ok(values.sum())
    }

    /// The cluster id, as reported in every response header.
    pub async fn cluster_id(&self) -> Result<u64> {
        let list = self.client().await?.member_list().await;
        let list = list.context("cannot list the members")?;
        let header = list.header().context("the list of members has no header")?;
        Ok(header.cluster_id())
    }

    /// Runs etcdctl against all members and returns its stdout. An error includes its stderr.
    pub async fn etcdctl(&self, args: &[&str]) -> Result<String> {
        let first = self.members.first().context("the cluster has no member")?;
        tokio::process::Command::new(&first.binaries.etcdctl)
            .arg(format!("--endpoints={}", self.client_endpoints().join(",")))
            .args(self.security().iter().flat_map(|s| s.etcdctl_args()))
            .args(args)
            .env("ETCDCTL_API", "3")
            .env_remove("ETCDCTL_ENDPOINTS")
            .kill_on_drop(true)
            .capture()
            .await?
            .into_stdout()
    }

    /// Kills member `i` with SIGKILL, if it is running.
    pub fn kill(&mut self, i: usize) -> Result<()> {
        self.member_mut(i)?.kill()
    }

    /// Stops member `i` with SIGTERM and waits up to 15 seconds for it to exit. Fails if it is not
    /// running.
    pub async fn stop(&mut self, i: usize) -> Result<()> {
        self.member_mut(i)?.stop().await
    }

    /// Starts the stopped member `i` with its previous ports and data, without waiting for it. Use
    /// this when several members must be up before there is a quorum.
    pub fn spawn(&mut self, i: usize) -> Result<()> {
        let flags = self.flags.clone();
        let initial = self.initial_cluster.clone();
        self.member_mut(i)?.spawn(&flags, &initial, "existing")
    }

    /// Restarts member `i`, killing it first if it is running, and waits up to 30 seconds until it
    /// serves a linearizable read.
    pub async fn restart(&mut self, i: usize) -> Result<()> {
        self.kill(i)?;
        self.spawn(i)?;
        self.member_mut(i)?.wait_ready(READY_WITHIN).await
    }

    /// Kills every member.
    pub fn kill_all(&mut self) -> Result<()> {
        (0..self.size()).try_for_each(|i| self.kill(i))
    }

    /// Starts every member after [`Cluster::kill_all`], and waits until they respond.
    pub async fn restart_all(&mut self) -> Result<()> {
        (0..self.size()).try_for_each(|i| self.spawn(i))?;
        self.wait_ready().await
    }

    /// Like [`Cluster::restart`], but stops the member with SIGTERM and restarts it as `version`.
    pub async fn restart_as(&mut self, i: usize, version: Version) -> Result<()> {
        self.spawn_as(i, version).await?;
        self.member_mut(i)?.wait_ready(READY_WITHIN).await
    }

    /// Stops member `i` with SIGTERM if it is running, and starts it as `version`. Does not wait,
    /// because the readiness check fails on a member that has an alarm or requires credentials that
    /// the harness does not know.
    pub async fn spawn_as(&mut self, i: usize, version: Version) -> Result<()> {
        self.spawn_version(i, version, version.minor()).await
    }

    /// Like [`Cluster::restart_as`], with a patch version such as `3.5.27` of the same minor
    /// version.
    pub async fn restart_as_patch_version(&mut self, i: usize, full_version: &str) -> Result<()> {
        let version = self.member(i)?.version;
        self.spawn_version(i, version, full_version).await?;
        self.member_mut(i)?.wait_ready(READY_WITHIN).await
    }

    async fn spawn_version(
        &mut self,
        i: usize,
        version: Version,
        full_version: &str,
    ) -> Result<()> {
        let wanted = full_version.to_owned();
        let binaries = tokio::task::spawn_blocking(move || Binaries::of(&wanted))
            .await
            .context("looking for the etcd binaries panicked")??;
        let member = self.member_mut(i)?;
        if member.is_running()? {
            member.stop().await?;
        }
        member.version = version;
        member.binaries = binaries;
        self.spawn(i)
    }

    /// Pauses member `i` with SIGSTOP. Its connections stay open, but it does not respond.
    pub fn pause(&mut self, i: usize) -> Result<()> {
        self.member_mut(i)?.set_paused(true)
    }

    /// Resumes member `i` after [`Cluster::pause`].
    pub fn resume(&mut self, i: usize) -> Result<()> {
        self.member_mut(i)?.set_paused(false)
    }

    /// The process of the running member `i`, for measuring memory and CPU time.
    pub fn process(&mut self, i: usize) -> Result<&mut Process> {
        self.member_mut(i)?.running()
    }

    /// The complete log of member `i`, across restarts.
    pub fn member_logs(&self, i: usize) -> Result<String> {
        self.member(i)?.log()
    }

    /// The `host:port` at which member `i` serves clients.
    pub fn client_address(&self, i: usize) -> Result<String> {
        Ok(self.member(i)?.client_address())
    }

    /// The full etcd version of member `i`, such as `3.6.14`.
    pub fn full_version(&self, i: usize) -> Result<&str> {
        Ok(&self.member(i)?.binaries.version)
    }

    /// A paused member counts as running.
    pub fn is_running(&mut self, i: usize) -> Result<bool> {
        self.member_mut(i)?.is_running()
    }

    pub fn data_dir(&self, i: usize) -> Result<&std::path::Path> {
        Ok(self.member(i)?.data_dir())
    }

    /// The path of member `i`'s bbolt file, which is locked while the member runs.
    pub fn database(&self, i: usize) -> Result<PathBuf> {
        Ok(self.member(i)?.database())
    }

    /// The executables that the oldest member runs.
    pub fn binaries(&self) -> Result<&Binaries> {
        Ok(&self.oldest()?.binaries)
    }

    pub(super) fn member(&self, i: usize) -> Result<&Member> {
        let members = self.members.get(i);
        members.with_context(|| format!("there is no member {i}"))
    }

    pub(super) fn member_mut(&mut self, i: usize) -> Result<&mut Member> {
        let members = self.members.get_mut(i);
        members.with_context(|| format!("there is no member {i}"))
    }
}
