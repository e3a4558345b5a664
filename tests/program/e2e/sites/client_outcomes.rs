//! Compares what each kind of move prints about clients with what happens to a watch, a lock's
//! holder, its waiters and an election. They use etcd's Go client, in `tests/soak/clients`. The
//! first primary is old.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::go_client::GoClient;
use etcd_syncer_harness::{NamedSites, PATIENCE, Source, Version, eventually};
use serde_json::{Value, json};

use super::configured;

const COMPACTED: &str = "required revision has been compacted";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Move {
    Switchover,
    Failover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Continue,
    CancelWatches,
}

impl Outcome {
    fn text(self) -> &'static str {
        match self {
            Self::Continue => "everything continues",
            Self::CancelWatches => "watches are cancelled: restart every client that does not list",
        }
    }
}

struct Case {
    /// The move to Berlin before the clients start. Paris rejoins while they run.
    earlier: Option<Move>,
    /// Berlin is compacted before that rejoin.
    compacts: bool,
    observed: Move,
    expected: Outcome,
}

macro_rules! cases {
    ($($name:ident: $earlier:expr, $compacts:expr, $observed:expr => $expected:expr;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() -> Result<()> {
            use {Move::*, Outcome::*};
            let case = Case {
                earlier: $earlier,
                compacts: $compacts,
                observed: $observed,
                expected: $expected,
            };
            Box::pin(case.run()).await
        }
    )*};
}

cases! {
    switchover:                   None,             false, Switchover => Continue;
    failover:                     None,             false, Failover   => CancelWatches;
    failback_after_a_switchover:  Some(Switchover), false, Switchover => Continue;
    failback_after_a_failover:    Some(Failover),   false, Switchover => Continue;
    failback_after_a_compaction:  Some(Switchover), true,  Switchover => Continue;
}

impl Case {
    async fn run(&self) -> Result<()> {
        let mut sites = configured(Version::V3_6, Source::Raft).await?;
        sites[Paris].make_old().await?;
        sites.protect_paris().await?;
        let mut from = Paris;
        if let Some(earlier) = self.earlier {
            let words = prepare(&mut sites, earlier, Berlin)?;
            sites.report(&words).await?;
            from = Berlin;
        }
        // The sessions must outlast the time without a primary.
        let ttl = match self.observed {
            Move::Switchover => 20,
            Move::Failover => 45,
        };
        let args = [format!("-ttl={ttl}"), sites[from].client_address(0)?];
        let mut clients = GoClient::start("clients", &args).await?;
        clients.send_command("burst 100").await?;
        if self.compacts {
            let mut berlin = sites[Berlin].client().await?;
            let last = berlin.put("last", "", None).await?;
            let revision = last.header().context("no header")?.revision();
            berlin.compact(revision, None).await?;
        }
        if self.earlier == Some(Move::Failover) {
            sites[Paris].spawn(0)?;
            sites.wait_role(Paris, "replaced", "frozen").await?;
        }
        if self.earlier.is_some() {
            sites.report("rejoin paris").await?;
        }
        sites.wait_replicating(from).await?;

        let to = from.other();
        let words = prepare(&mut sites, self.observed, to)?;
        let dry_run = eventually("the dry run passes", PATIENCE, async || {
            let output = sites.try_run(&format!("{words} --dry-run")).await?;
            output.assert_success()?;
            Ok(output.stderr)
        });
        let dry_run = dry_run.await?;
        let report = sites.move_ahead_of_clients(&words).await?;
        let address = sites[to].client_address(0)?;
        clients.send_command(&format!("move {address}")).await?;
        let seen = clients.send_command("end").await?;

        for printed in [&dry_run, &report] {
            self.compare(printed, &seen).with_context(|| format!("{printed}\n{seen:#}"))?;
        }
        ensure!(report.contains("one more put for 8 leased keys"), "{report}");
        Ok(())
    }

    fn compare(&self, printed: &str, seen: &Value) -> Result<()> {
        let line = printed.lines().find(|line| line.starts_with("Clients:"));
        ensure!(line.is_some_and(|line| line.contains(self.expected.text())));
        // The primary's own compaction cancels the older watches, as after any reconnection.
        let expected = if self.compacts { Outcome::CancelWatches } else { self.expected };
        let may_continue = self.compacts || printed.contains("a later revision continues");
        for name in ["changes", "quiet"] {
            let watch = &seen[name];
            let error = watch["error"].as_str();
            match (expected, error) {
                (Outcome::Continue, _) => ensure!(error.is_none(), "{name} has failed"),
                (Outcome::CancelWatches, Some(error)) => ensure!(error.contains(COMPACTED)),
                (Outcome::CancelWatches, None) => ensure!(may_continue, "{name} has continued"),
            }
            for fault in ["stale", "skipped", "back", "unknown"] {
                ensure!(error.is_some() || watch[fault] == 0, "{name}: {fault}");
            }
        }
        let mut errors = Vec::new();
        for name in ["held", "orphaned", "election"] {
            errors.extend(seen[name]["errors"].as_object().context(name)?.keys());
        }
        match expected {
            Outcome::Continue => ensure!(errors.is_empty(), "a waiter has failed"),
            Outcome::CancelWatches => {
                ensure!(seen["quiet"]["error"].is_string(), "no watch was cancelled");
                ensure!(errors.iter().any(|error| error.contains(COMPACTED)));
            }
        }
        if self.observed == Move::Switchover {
            ensure!(seen["writer"]["lost"] == 0, "a write was lost");
        }
        let may_lose_locks = printed.contains("locks and elections");
        if may_lose_locks {
            return Ok(());
        }
        let is_cancellation =
            |error: &&String| error.contains(COMPACTED) || error.contains("closed");
        ensure!(errors.iter().all(is_cancellation), "{errors:?}");
        check_locks(seen)
    }
}

/// Returns the command's words. For a failover, first kills the primary.
fn prepare(sites: &mut NamedSites, kind: Move, to: Site) -> Result<String> {
    if kind == Move::Switchover {
        return Ok(format!("switch --to {to}"));
    }
    sites[to.other()].kill_all()?;
    Ok(format!("promote --to {to}"))
}

/// Each holder has kept its lock, and then the waiters have acquired it one at a time.
fn check_locks(seen: &Value) -> Result<()> {
    let held = &seen["held"];
    ensure!(held["is_owner"] == true && held["session_ended"] == false);
    ensure!(held["early"] == 0 && held["got"] == 3 && seen["orphaned"]["got"] == 1);
    ensure!(held["most_owners"] == 1 && seen["orphaned"]["most_owners"] == 1);
    let observed = seen["election"]["observed"].as_array();
    let last = [json!("first again"), json!("second")];
    ensure!(observed.is_some_and(|observed| observed.ends_with(&last)));
    Ok(())
}
