//! Kills each command of the runbooks after a step, and then repeats or aborts it. The clusters'
//! contents decide whether that worked. The file has `sites`, as in the production guide, except in
//! one test of each move with a flat file.
//!
//! Each interruption gets new clusters. The ignored tests, which `make soak` runs, try every step
//! that the command prints.

mod scenario;
mod setup;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{Installation, NamedSites, PATIENCE, STREAM, eventually};
use etcd_syncer_model::pipeline::reserved;

use scenario::Scenario;
use setup::Setup;

/// Paris is the first primary.
#[derive(Clone, Copy, Debug)]
enum Move {
    /// To this site.
    Switchover(Site),
    /// To Berlin.
    Failover,
    /// Of this site, after a switchover to the other one.
    Rejoin(Site),
    /// Of Paris, which has unreplicated writes.
    RejoinAfterFailover,
}

impl Move {
    /// The site that the command promotes, or makes the standby.
    fn standby(self) -> Site {
        match self {
            Self::Switchover(site) | Self::Rejoin(site) => site,
            Self::Failover => Berlin,
            Self::RejoinAfterFailover => Paris,
        }
    }

    fn primary(self) -> Site {
        self.standby().other()
    }

    fn is_rejoin(self) -> bool {
        matches!(self, Self::Rejoin(_) | Self::RejoinAfterFailover)
    }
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

/// Returns false if the command has no such step.
async fn kill_and_recover<S: Setup>(next: Move, after: KillAfter, remedy: Remedy) -> Result<bool> {
    let mut scenario = Scenario::<S>::start().await?;
    Box::pin(scenario.prepare(next)).await?;
    let Some(step) = scenario.interrupt(next, after).await? else {
        return Ok(false);
    };
    let case = format!("{next:?}, killed after {step}, {remedy:?}");
    println!("{case}");
    Box::pin(scenario.recover(next, remedy)).await.context(case)?;
    Ok(true)
}

async fn at_one_step<S: Setup>(next: Move, step: &'static str, remedy: Remedy) -> Result<()> {
    let was_killed = kill_and_recover::<S>(next, KillAfter::Step(step), remedy).await?;
    ensure!(was_killed, "{next:?} has no step {step}");
    Ok(())
}

async fn at_every_step(next: Move, remedy: Remedy) -> Result<()> {
    let mut steps = 0;
    while kill_and_recover::<NamedSites>(next, KillAfter::Count(steps + 1), remedy).await? {
        steps += 1;
    }
    ensure!(steps >= 5, "{next:?} printed only {steps} steps");
    Ok(())
}

#[tokio::test]
async fn a_switchover_is_repeated_after_it_replaced_the_user() -> Result<()> {
    at_one_step::<NamedSites>(Move::Switchover(Berlin), "user-replaced", Remedy::Repeat).await
}

#[tokio::test]
async fn a_switchover_is_aborted_after_it_replaced_the_user() -> Result<()> {
    at_one_step::<NamedSites>(Move::Switchover(Berlin), "user-replaced", Remedy::Abort).await
}

#[tokio::test]
async fn a_failover_is_repeated_after_it_replaced_the_user() -> Result<()> {
    at_one_step::<NamedSites>(Move::Failover, "user-replaced", Remedy::Repeat).await
}

#[tokio::test]
async fn a_rejoin_is_repeated_after_it_unfroze_the_old_primary() -> Result<()> {
    at_one_step::<NamedSites>(Move::RejoinAfterFailover, "old-primary-unfrozen", Remedy::Repeat)
        .await
}

/// An abort restores the user in several requests, and prints no step between them.
#[tokio::test]
async fn a_user_that_an_abort_left_without_its_role_blocks_nothing() -> Result<()> {
    for remedy in [Remedy::Repeat, Remedy::Abort] {
        let mut scenario = Scenario::<NamedSites>::start().await?;
        let after = KillAfter::Step("user-replaced");
        ensure!(scenario.interrupt(Move::Switchover(Berlin), after).await?.is_some());
        let berlin = &scenario.setup[Berlin];
        let file = berlin.security().context("not secured")?.password_file()?;
        let password = std::fs::read_to_string(file.context("no password")?)?;
        let mut client = berlin.client().await?;
        client.user_add("etcd-syncer", password.trim(), None).await?;
        Box::pin(scenario.recover(Move::Switchover(Berlin), remedy)).await?;
    }
    Ok(())
}

/// A rejoin prints no step once it has copied the data. Without an instance, it stays in its last.
#[tokio::test]
#[ignore = "part of make soak"]
async fn a_rejoin_is_repeated_after_it_waited_for_an_instance() -> Result<()> {
    let rejoin = Move::RejoinAfterFailover;
    let mut scenario = Scenario::<NamedSites>::start().await?;
    Box::pin(scenario.prepare(rejoin)).await?;
    let sites = &mut scenario.setup;
    sites.kill_instance(0);
    let mut command = sites.subcommand(&NamedSites::words(rejoin)).spawn()?;
    eventually("Berlin's guard key is deleted", PATIENCE, async || {
        let found = sites[Berlin].client().await?.get(reserved::guard_key(STREAM), None).await?;
        ensure!(found.count() == 0, "{found:?}");
        Ok(())
    })
    .await?;
    ensure!(command.try_wait()?.is_none(), "the rejoin has ended");
    command.kill().await?;
    sites.restart_instance(0)?;
    Box::pin(scenario.recover(rejoin, Remedy::Repeat)).await
}

#[tokio::test]
async fn a_flat_switchover_is_aborted_after_it_replaced_the_user() -> Result<()> {
    at_one_step::<Installation>(Move::Switchover(Berlin), "user-replaced", Remedy::Abort).await
}

#[tokio::test]
async fn a_flat_failover_is_repeated_after_it_replaced_the_user() -> Result<()> {
    at_one_step::<Installation>(Move::Failover, "user-replaced", Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_switchover_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::Switchover(Berlin), Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_switchover_is_aborted_after_every_step() -> Result<()> {
    at_every_step(Move::Switchover(Berlin), Remedy::Abort).await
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
async fn a_switchover_back_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::Switchover(Paris), Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_switchover_back_is_aborted_after_every_step() -> Result<()> {
    at_every_step(Move::Switchover(Paris), Remedy::Abort).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_lossless_rejoin_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::Rejoin(Paris), Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn a_rejoin_with_lost_writes_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::RejoinAfterFailover, Remedy::Repeat).await
}

#[tokio::test]
#[ignore = "part of make soak"]
async fn the_second_rejoin_is_repeated_after_every_step() -> Result<()> {
    at_every_step(Move::Rejoin(Berlin), Remedy::Repeat).await
}
