//! Kills each command of the runbooks after a step, in the set-up of the production guide, and then
//! repeats or aborts it. The clusters' contents decide whether that worked.
//!
//! Each interruption gets new clusters. The ignored tests, which `make soak` runs, try every step
//! that the command prints.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_client::{LeaseGrantOptions, PutOptions};
use etcd_syncer_harness::Direction::{Forward, Reverse};
use etcd_syncer_harness::{
    Cluster, Direction, HOST, Installation, PATIENCE, Version, eventually, read_keys,
};
use etcd_syncer_model::pipeline::reserved;

const LEASE: i64 = 7;
const LOST_VALUE: &str = "a value that was never replicated";

#[derive(Clone, Copy, Debug)]
enum Move {
    Switchover,
    Failover,
    /// Step 1 of the failback runbook.
    BackAfterSwitchover,
    /// The same, with an old primary that has unreplicated writes.
    BackAfterFailover,
    /// Step 3 of that runbook.
    ReverseSwitchover,
    /// Its end, which makes B the standby again.
    BackToOriginalRoles,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    Repeat,
    Abort,
}

#[derive(Clone, Copy, Debug)]
enum KillAfter {
    Step(&'static str),
    /// This many steps.
    Count(usize),
}

impl Move {
    fn command(self) -> &'static str {
        match self {
            Self::Switchover | Self::ReverseSwitchover => "switch --yes",
            Self::Failover => "promote --yes",
            Self::BackAfterSwitchover | Self::BackAfterFailover | Self::BackToOriginalRoles => {
                "switch --back --yes"
            }
        }
    }

    fn direction(self) -> Direction {
        match self {
            Self::Switchover | Self::Failover | Self::BackToOriginalRoles => Forward,
            Self::BackAfterSwitchover | Self::BackAfterFailover | Self::ReverseSwitchover => {
                Reverse
            }
        }
    }
}

/// What clients must find in a key.
#[derive(Debug, PartialEq, Eq)]
struct Content {
    value: Vec<u8>,
    lease: i64,
}

struct Scenario {
    site: Installation,
    /// The acknowledged writes under `app/`, except those that a failover loses on purpose.
    expected: BTreeMap<Vec<u8>, Content>,
}

impl Scenario {
    async fn start() -> Result<Self> {
        let site = Box::pin(Installation::production(Version::V3_6)).await?;
        let options = LeaseGrantOptions::new().with_id(LEASE);
        site.a.client().await?.lease_grant(600, Some(options)).await?;
        let mut scenario = Self { site, expected: BTreeMap::new() };
        scenario.write(Forward).await?;
        Ok(scenario)
    }

    /// Writes a key with a lease and a key without one to the primary.
    async fn write(&mut self, direction: Direction) -> Result<()> {
        let mut client = self.site.primary(direction).client().await?;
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
    async fn prepare(&mut self, next: Move) -> Result<()> {
        match next {
            Move::Switchover => Ok(()),
            Move::Failover => self.lose_primary().await,
            Move::BackAfterSwitchover => self.perform(Move::Switchover).await,
            Move::BackAfterFailover => {
                self.site.wait_replicating(Forward).await?;
                self.site.stop_instance(Forward).await?;
                let mut client = self.site.a.client().await?;
                client.put("app/lost", LOST_VALUE, None).await?;
                client.delete("app/0", None).await?;
                self.site.a.stop(0).await?;
                self.site.start_instance(Forward)?;
                self.finish(Move::Failover).await
            }
            Move::ReverseSwitchover => self.perform(Move::BackAfterSwitchover).await,
            Move::BackToOriginalRoles => {
                self.perform(Move::ReverseSwitchover).await?;
                self.site.stop_instance(Reverse).await
            }
        }
    }

    async fn lose_primary(&mut self) -> Result<()> {
        self.site.wait_replicating(Forward).await?;
        self.site.a.kill(0)
    }

    async fn perform(&mut self, next: Move) -> Result<()> {
        Box::pin(self.prepare(next)).await?;
        Box::pin(self.finish(next)).await
    }

    /// Returns the step after which the command was killed, or `None` if it ended before.
    async fn interrupt(&self, next: Move, after: KillAfter) -> Result<Option<String>> {
        let mut command = self.site.invocation(next.direction()).run_stepwise(next.command())?;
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
        let (is_success, stderr) = command.finish().await?;
        ensure!(is_success, "{stderr}");
        Ok(None)
    }

    /// Runs the command to its end, and checks the result.
    async fn finish(&mut self, next: Move) -> Result<()> {
        let direction = next.direction();
        self.site.run(direction, next.command()).await?;
        match next {
            Move::Switchover | Move::ReverseSwitchover => self.check_moved(direction).await,
            Move::Failover => {
                self.site.a.spawn(0)?;
                let is_frozen = async || require_frozen(&self.site.a).await;
                eventually("the guard freezes the old primary", PATIENCE, is_frozen).await?;
                self.check_moved(direction).await
            }
            Move::BackAfterSwitchover | Move::BackToOriginalRoles => {
                let saved = self.databases()?;
                ensure!(saved.is_empty(), "left behind: {:?}", saved.keys());
                self.site.start_instance(direction)?;
                self.check_replicating(direction).await
            }
            Move::BackAfterFailover => {
                let saved = self.databases()?;
                ensure!(saved.len() == 1, "saved: {:?}", saved.keys());
                let has_value = |it: &Vec<u8>| String::from_utf8_lossy(it).contains(LOST_VALUE);
                ensure!(saved.values().all(has_value), "the lost write was not saved");
                self.site.start_instance(direction)?;
                self.check_replicating(direction).await
            }
        }
    }

    /// An abort must succeed until the standby is open, and be refused afterwards.
    async fn abort(&mut self, next: Move) -> Result<()> {
        let direction = next.direction();
        let is_failover = matches!(next, Move::Failover);
        // The reason to abort a failover is that the primary has returned.
        if is_failover && !is_open(&self.site.b).await? {
            self.site.a.restart(0).await?;
        }
        let command = format!("{} --abort", next.command());
        let output = self.site.try_run(direction, &command).await?;
        if is_open(self.site.standby(direction)).await? {
            ensure!(!output.status.success(), "{output:?}");
            return match is_failover {
                true => self.site.a.kill(0),
                false => require_frozen(self.site.primary(direction)).await,
            };
        }
        ensure!(output.status.success(), "{output:?}");
        self.check_replicating(direction).await?;
        match is_failover {
            true => self.lose_primary().await,
            false => Ok(()),
        }
    }

    async fn check_moved(&mut self, direction: Direction) -> Result<()> {
        let new = self.site.standby(direction);
        require_frozen(self.site.primary(direction)).await?;
        ensure!(is_open(new).await?, "the standby is not open");
        self.check_keys(new).await?;
        new.require_auth().await?;
        let users = new.client().await?.user_list().await?;
        ensure!(users.users() == [HOST, "etcd-syncer-promoted", "root"], "{users:?}");
        match direction {
            Forward => self.write(Reverse).await,
            Reverse => self.write(Forward).await,
        }
    }

    async fn check_replicating(&mut self, direction: Direction) -> Result<()> {
        self.write(direction).await?;
        self.site.wait_replicating(direction).await?;
        self.check_keys(self.site.primary(direction)).await?;
        let standby = self.site.standby(direction);
        ensure!(!is_open(standby).await?, "the standby is open");
        standby.require_auth().await?;
        self.site.run(direction, "check").await.map(drop)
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

    /// The contents of the files that the commands have left in their directory, by name.
    fn databases(&self) -> Result<BTreeMap<String, Vec<u8>>> {
        let own = ["etcd-syncer.yaml", "standby-password", "data", "Forward.log", "Reverse.log"];
        let mut files = BTreeMap::new();
        for entry in std::fs::read_dir(self.site.directory())? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !own.contains(&name.as_str()) {
                files.insert(name, std::fs::read(entry.path())?);
            }
        }
        Ok(files)
    }

    async fn recover(&mut self, interrupted: Move, remedy: Remedy) -> Result<()> {
        if remedy == Remedy::Abort {
            self.abort(interrupted).await.context("the abort")?;
        }
        self.finish(interrupted).await?;
        // The purpose of the new standby is that clients can move to it.
        match interrupted {
            Move::BackAfterSwitchover | Move::BackAfterFailover => {
                self.finish(Move::ReverseSwitchover).await
            }
            Move::BackToOriginalRoles => self.finish(Move::Switchover).await,
            Move::Switchover | Move::Failover | Move::ReverseSwitchover => Ok(()),
        }
    }
}

async fn is_open(cluster: &Cluster) -> Result<bool> {
    let key = reserved::open_key("default");
    Ok(cluster.client().await?.get(key, None).await?.count() == 1)
}

/// Only a complete freeze rejects a deletion. The key does not exist, so nothing changes otherwise.
async fn require_frozen(cluster: &Cluster) -> Result<()> {
    let deleted = cluster.client().await?.delete("absent", None).await;
    let error = deleted.err().context("the old primary accepts writes")?;
    ensure!(error.to_string().contains("corrupt cluster"), "{error}");
    Ok(())
}

/// Returns false if the command has no such step.
async fn kill_and_recover(next: Move, after: KillAfter, remedy: Remedy) -> Result<bool> {
    let mut scenario = Scenario::start().await?;
    Box::pin(scenario.prepare(next)).await?;
    let Some(step) = scenario.interrupt(next, after).await? else {
        return Ok(false);
    };
    let case = format!("{next:?}, killed after {step}, {remedy:?}");
    println!("{case}");
    Box::pin(scenario.recover(next, remedy)).await.context(case)?;
    Ok(true)
}

async fn at_one_step(next: Move, step: &'static str, remedy: Remedy) -> Result<()> {
    let was_killed = kill_and_recover(next, KillAfter::Step(step), remedy).await?;
    ensure!(was_killed, "{next:?} has no step {step}");
    Ok(())
}

async fn at_every_step(next: Move, remedy: Remedy) -> Result<()> {
    let mut steps = 0;
    while kill_and_recover(next, KillAfter::Count(steps + 1), remedy).await? {
        steps += 1;
    }
    ensure!(steps >= 5, "{next:?} printed only {steps} steps");
    Ok(())
}

#[tokio::test]
async fn a_switchover_is_repeated_after_it_replaced_the_user() -> Result<()> {
    at_one_step(Move::Switchover, "user-replaced", Remedy::Repeat).await
}

#[tokio::test]
async fn a_switchover_is_aborted_after_it_replaced_the_user() -> Result<()> {
    at_one_step(Move::Switchover, "user-replaced", Remedy::Abort).await
}

#[tokio::test]
async fn a_failover_is_repeated_after_it_replaced_the_user() -> Result<()> {
    at_one_step(Move::Failover, "user-replaced", Remedy::Repeat).await
}

#[tokio::test]
async fn a_failback_is_repeated_after_it_unfroze_the_old_primary() -> Result<()> {
    at_one_step(Move::BackAfterFailover, "old-primary-unfrozen", Remedy::Repeat).await
}

/// An abort restores the user in several requests, and prints no step between them.
#[tokio::test]
async fn a_user_that_an_abort_left_without_its_role_blocks_nothing() -> Result<()> {
    for remedy in [Remedy::Repeat, Remedy::Abort] {
        let mut scenario = Scenario::start().await?;
        let after = KillAfter::Step("user-replaced");
        ensure!(scenario.interrupt(Move::Switchover, after).await?.is_some());
        let file = scenario.site.directory().join("standby-password");
        let password = std::fs::read_to_string(file)?;
        let mut client = scenario.site.b.client().await?;
        client.user_add("etcd-syncer", password.trim(), None).await?;
        Box::pin(scenario.recover(Move::Switchover, remedy)).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_switchover_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::Switchover, Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_switchover_is_aborted_after_every_step() -> Result<()> {
    at_every_step(Move::Switchover, Remedy::Abort).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_failover_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::Failover, Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_failover_is_aborted_after_every_step() -> Result<()> {
    at_every_step(Move::Failover, Remedy::Abort).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_reverse_switchover_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::ReverseSwitchover, Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_reverse_switchover_is_aborted_after_every_step() -> Result<()> {
    at_every_step(Move::ReverseSwitchover, Remedy::Abort).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_lossless_failback_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::BackAfterSwitchover, Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_failback_with_lost_writes_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::BackAfterFailover, Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn the_end_of_a_failback_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::BackToOriginalRoles, Remedy::Repeat).await
}
