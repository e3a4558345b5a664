//! Brings two clusters to the point of a move, interrupts it, recovers, and checks their contents.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_client::{LeaseGrantOptions, PutOptions};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{Cluster, HOST, PATIENCE, eventually, read_keys};
use etcd_syncer_model::pipeline::reserved;

use super::setup::Setup;
use super::{KillAfter, Move, Remedy};

const LEASE: i64 = 7;
const LOST_VALUE: &str = "a value that was never replicated";

/// What clients must find in a key.
#[derive(Debug, PartialEq, Eq)]
struct Content {
    value: Vec<u8>,
    lease: i64,
}

pub(super) struct Scenario<S> {
    pub(super) setup: S,
    /// The acknowledged writes under `app/`, except those that a failover loses on purpose.
    expected: BTreeMap<Vec<u8>, Content>,
}

impl<S: Setup> Scenario<S> {
    pub(super) async fn start() -> Result<Self> {
        let setup = Box::pin(S::start()).await?;
        let options = LeaseGrantOptions::new().with_id(LEASE);
        setup.cluster(Paris).client().await?.lease_grant(600, Some(options)).await?;
        let mut scenario = Self { setup, expected: BTreeMap::new() };
        scenario.write(Paris).await?;
        Ok(scenario)
    }

    /// Writes a key with a lease and a key without one.
    async fn write(&mut self, primary: Site) -> Result<()> {
        let mut client = self.setup.cluster(primary).client().await?;
        for lease in [0, LEASE] {
            let key = format!("app/{}", self.expected.len()).into_bytes();
            let value = fastrand::u64(..).to_string().into_bytes();
            let options = PutOptions::new().with_lease(lease);
            client.put(key.clone(), value.clone(), Some(options)).await?;
            self.expected.insert(key, Content { value, lease });
        }
        Ok(())
    }

    /// Does everything that precedes the command.
    pub(super) async fn prepare(&mut self, next: Move) -> Result<()> {
        match next {
            Move::Switchover(Berlin) => Ok(()),
            Move::Switchover(Paris) => self.perform(Move::Rejoin(Paris)).await,
            Move::Failover => self.lose_paris().await,
            Move::Rejoin(site) => self.perform(Move::Switchover(site.other())).await,
            Move::RejoinAfterFailover => {
                self.setup.wait_in_sync(Paris).await?;
                self.setup.stop_service().await?;
                let mut client = self.setup.cluster(Paris).client().await?;
                client.put("app/lost", LOST_VALUE, None).await?;
                client.delete("app/0", None).await?;
                self.setup.cluster_mut(Paris).stop(0).await?;
                self.setup.start_service()?;
                self.finish(Move::Failover).await
            }
        }
    }

    async fn lose_paris(&mut self) -> Result<()> {
        self.setup.wait_in_sync(Paris).await?;
        self.setup.cluster_mut(Paris).kill(0)
    }

    async fn perform(&mut self, next: Move) -> Result<()> {
        Box::pin(self.prepare(next)).await?;
        Box::pin(self.finish(next)).await
    }

    /// Returns the step after which the command was killed, or `None` if it ended before.
    pub(super) async fn interrupt(&self, next: Move, after: KillAfter) -> Result<Option<String>> {
        let mut command = self.setup.commands(next.primary()).run_stepwise(&S::words(next))?;
        let mut count = 0;
        while let Some(step) = command.next_step().await? {
            count += 1;
            let is_due = match after {
                KillAfter::Step(wanted) => step == wanted,
                KillAfter::Count(wanted) => count == wanted,
            };
            if is_due {
                command.kill().await?;
                return Ok(Some(step));
            }
        }
        command.finish().await?.assert_success()?;
        Ok(None)
    }

    /// Runs the command to its end, and checks the result.
    async fn finish(&mut self, next: Move) -> Result<()> {
        self.setup.complete(next).await?;
        match next {
            Move::Switchover(to) => self.check_moved(to).await,
            Move::Failover => {
                self.setup.cluster_mut(Paris).spawn(0)?;
                let is_frozen = async || require_frozen(self.setup.cluster(Paris)).await;
                eventually("the guard freezes the old primary", PATIENCE, is_frozen).await?;
                self.check_moved(Berlin).await
            }
            Move::Rejoin(_) => {
                let saved = self.databases()?;
                ensure!(saved.is_empty(), "left behind: {:?}", saved.keys());
                self.check_replicating(next.primary()).await
            }
            Move::RejoinAfterFailover => {
                let saved = self.databases()?;
                ensure!(saved.len() == 1, "saved: {:?}", saved.keys());
                let has_value = |it: &Vec<u8>| String::from_utf8_lossy(it).contains(LOST_VALUE);
                ensure!(saved.values().all(has_value), "the lost write was not saved");
                self.check_replicating(next.primary()).await
            }
        }
    }

    /// An abort must succeed until the standby is open, and be refused afterwards.
    async fn abort(&mut self, next: Move) -> Result<()> {
        let is_failover = matches!(next, Move::Failover);
        // The reason to abort a failover is that the primary has returned.
        if is_failover && !self.is_open(Berlin).await? {
            self.setup.cluster_mut(Paris).restart(0).await?;
        }
        let words = if is_failover { "promote --abort --yes" } else { "switch --abort --yes" };
        let output = self.setup.commands(next.primary()).try_run(words).await?;
        if self.is_open(next.standby()).await? {
            output.assert_failure()?;
            return match is_failover {
                true => self.setup.cluster_mut(Paris).kill(0),
                false => require_frozen(self.setup.cluster(next.primary())).await,
            };
        }
        output.assert_success()?;
        self.check_replicating(next.primary()).await?;
        match is_failover {
            true => self.lose_paris().await,
            false => Ok(()),
        }
    }

    async fn check_moved(&mut self, to: Site) -> Result<()> {
        let new = self.setup.cluster(to);
        require_frozen(self.setup.cluster(to.other())).await?;
        ensure!(self.is_open(to).await?, "the standby is not open");
        self.check_keys(new).await?;
        new.require_auth().await?;
        let users = new.client().await?.user_list().await?;
        ensure!(users.users() == [HOST, "etcd-syncer-promoted", "root"], "{users:?}");
        self.write(to).await
    }

    async fn check_replicating(&mut self, primary: Site) -> Result<()> {
        self.write(primary).await?;
        self.setup.wait_in_sync(primary).await?;
        self.check_keys(self.setup.cluster(primary)).await?;
        ensure!(!self.is_open(primary.other()).await?, "the standby is open");
        self.setup.cluster(primary.other()).require_auth().await?;
        self.setup.commands(primary).run("check").await.map(drop)
    }

    async fn check_keys(&self, cluster: &Cluster) -> Result<()> {
        let (_, keys) = read_keys(&cluster.client().await?).await?;
        let found: BTreeMap<_, _> = keys
            .into_iter()
            .filter(|(key, _)| key.starts_with(b"app/"))
            .map(|(key, stored)| (key, Content { value: stored.value, lease: stored.lease }))
            .collect();
        ensure!(found == self.expected, "{found:?} instead of {:?}", self.expected);
        Ok(())
    }

    async fn is_open(&self, site: Site) -> Result<bool> {
        let key = reserved::open_key(S::STREAM);
        Ok(self.setup.cluster(site).client().await?.get(key, None).await?.count() == 1)
    }

    /// The contents of the files that the commands have left in their directory, by name.
    fn databases(&self) -> Result<BTreeMap<String, Vec<u8>>> {
        let mut files = BTreeMap::new();
        for entry in std::fs::read_dir(self.setup.working_directory())? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !S::OWN_FILES.contains(&name.as_str()) {
                files.insert(name, std::fs::read(entry.path())?);
            }
        }
        Ok(files)
    }

    pub(super) async fn recover(&mut self, interrupted: Move, remedy: Remedy) -> Result<()> {
        if remedy == Remedy::Abort {
            self.abort(interrupted).await.context("the abort")?;
        }
        self.finish(interrupted).await?;
        if interrupted.is_rejoin() {
            // The purpose of the new standby is that clients can move to it.
            self.finish(Move::Switchover(interrupted.standby())).await?;
        }
        Ok(())
    }
}

/// Only a complete freeze rejects a deletion. The key does not exist, so nothing changes otherwise.
async fn require_frozen(cluster: &Cluster) -> Result<()> {
    let deleted = cluster.client().await?.delete("absent", None).await;
    let error = deleted.err().context("the old primary accepts writes")?;
    ensure!(error.to_string().contains("corrupt cluster"), "{error}");
    Ok(())
}
