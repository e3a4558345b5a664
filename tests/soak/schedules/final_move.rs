//! Ends a fault schedule with a switchover or failover under load, and checks the promoted standby
//! against the command's report and the primary's history.

use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Stored, as_strs, command_via, eventually};
use serde_json::Value;

use super::history::History;
use super::plan::{Ending, Side};
use super::stage::{PATIENCE, Stage};
use super::sync_monitor::keys_at;

impl Stage {
    pub(super) async fn finish(&mut self, ending: Ending) -> Result<()> {
        let (subcommand, lost) = match ending {
            Ending::Switch => ("switch", Vec::new()),
            Ending::Promote => ("promote", self.primary.current_members()),
        };
        lost.iter().try_for_each(|member| self.primary.kill(*member))?;
        let report = self.open(subcommand).await?;
        self.recorders.move_to(&self.standby, &report, !lost.is_empty()).await?;
        // Restart the primary, because its history is the reference.
        lost.iter().try_for_each(|member| self.primary.spawn(*member))?;
        self.stop_tasks().await?;
        self.primary_history.update(&self.primary).await?;
        let judged = self.judge(ending, &report).await;
        judged.with_context(|| report.to_string())?;
        let verdict = self.recorders.verdict().await?;
        ensure!(verdict.violations.is_empty(), "{verdict:?} after {report}");
        for (kind, count) in verdict.counts {
            self.tally.add(format!("recorded: {kind}"), count);
        }
        self.tally.add(format!("ending: {ending:?}, clients {}", report["clients"]), 1);
        Ok(())
    }

    /// Retries the command, which may fail while the standby is still recovering.
    async fn open(&self, subcommand: &str) -> Result<Value> {
        // Commands do not follow the member list, so pass the current URLs.
        let mut args = self.primary_args(&self.endpoints(Side::Primary))?;
        let urls = self.endpoints(Side::Standby);
        if self.setup.is_ordered {
            args.extend(self.standby.ordered_args()?);
        }
        args.extend(["--yes", "--json"].map(str::to_owned));
        let args = as_strs(&args);
        eventually("the standby is promoted", PATIENCE, async || {
            let opened =
                command_via(&urls, subcommand, &self.standby, &args).await?.opened_report();
            opened.inspect_err(|error| {
                println!("  {subcommand} refused: {error:#}");
                self.tally.add(format!("refusals of {subcommand}"), 1);
            })
        })
        .await
    }

    async fn judge(&self, ending: Ending, report: &Value) -> Result<()> {
        let revision = report["revision"].as_i64().context("no revision")?;
        let due = match ending {
            Ending::Switch => self.primary_history.last,
            Ending::Promote => self.equal_at.load(Ordering::Relaxed),
        };
        ensure!(revision >= due, "revisions up to {due} are lost");
        let opened = report["standby_revision"].as_i64().context("no revision")?;
        let client = self.standby.client().await?;
        let reading =
            eventually("the standby responds", PATIENCE, async || keys_at(&client, opened).await);
        let (expected, (found, _)) = (self.primary_history.keys_at(revision), reading.await?);
        let is_same = report["clients"] == "same";
        let seen = |kv: &Stored| {
            let mod_revision = (is_same && kv.lease == 0).then_some(kv.mod_revision);
            (kv.value.clone(), kv.lease, mod_revision)
        };
        for key in expected.keys().chain(found.keys()) {
            let expected = expected.get(key);
            let found = found.get(key);
            let key = key.escape_ascii();
            ensure!(
                expected.map(seen) == found.map(seen),
                "{key}: primary {expected:?}, standby {found:?}"
            );
        }
        self.compare_users_once_open(revision, ending == Ending::Promote).await?;
        if self.setup.is_aligned {
            // Even after a merge, each revision that a client can still watch must match the
            // primary's.
            let mut served = History::default();
            served.update(&self.standby).await?;
            let count = self.primary_history.compare(&served, 1..=revision, true)?;
            self.tally.add("revisions with equal events, once open", count);
        }
        Ok(())
    }
}
