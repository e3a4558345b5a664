//! Checks a finished history: resolves each member's log with that member's view, and compares the
//! result with its database.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Cluster;
use etcd_syncer_model::pipeline::entry::Committed;

use crate::histories::inject::LEASE_TTL_MIN;
use crate::histories::log_resolver::{LogResolver, Tally, View};
use crate::histories::member_contents::MemberContents;
use crate::histories::wal::Log;
use crate::histories::{compare, reader_check};

/// The result of checking a history.
pub(crate) struct Report {
    pub(crate) full_version: String,
    pub(crate) found: Vec<String>,
    pub(crate) tally: Tally,
    pub(crate) responses: BTreeMap<String, u64>,
    /// The longest log, for writing a fixture. `databases` has each member's contents.
    pub(crate) log: Vec<Committed>,
    pub(crate) databases: Vec<MemberContents>,
}

/// The facts about a history that are not in its log.
pub(crate) struct HistoryCheck {
    /// The versions that the members ran, each with the index after which it applies.
    pub(crate) switches: Vec<(u64, String)>,
    /// For each member, whether it was killed and restarted.
    pub(crate) restarted: Vec<bool>,
    /// The index that all members have applied.
    pub(crate) applied: u64,
}

impl HistoryCheck {
    /// Stops all members and checks each of them.
    pub(crate) async fn check_members(
        &self,
        cluster: &mut Cluster,
        responses: BTreeMap<String, u64>,
    ) -> Result<Report> {
        for member in 0..self.restarted.len() {
            cluster.stop(member).await?;
        }
        let mut report = Report {
            full_version: self.last_version().to_owned(),
            found: Vec::new(),
            tally: Tally::default(),
            responses,
            log: Vec::new(),
            databases: Vec::new(),
        };
        for (member, restarted) in self.restarted.iter().enumerate() {
            let dir = cluster.data_dir(member)?;
            let log = Log::read(dir)?;
            let contents = MemberContents::of_database(dir)?;
            let view = View::Member(cluster.member_id(member)?);
            let (found, tally) = self.best(view, dir, &log, &contents)?;
            // A 3.4 member re-applies entries after a restart, which the log does not show.
            let again = self.is_3_4() && *restarted && self.restarted.len() > 1;
            let depends_on_timing = tally.disagreements.contains_key("FormerRecord");
            if (again || depends_on_timing) && !found.is_empty() {
                let what = if again { "3.4 after a start" } else { "depends on timing" };
                let count = report.tally.disagreements.entry(what.to_owned());
                *count.or_default() += 1;
            } else {
                let found = found.into_iter();
                report.found.extend(found.map(|line| format!("member {member}: {line}")));
            }
            if member == 0 {
                report.tally.add(&tally);
            }
            if log.entries.len() > report.log.len() {
                report.log = log.entries;
            }
            report.databases.push(contents);
        }
        Ok(report)
    }

    fn last_version(&self) -> &str {
        self.switches.last().map_or("", |(_, full_version)| full_version)
    }

    fn is_3_4(&self) -> bool {
        self.last_version().starts_with("3.4.")
    }

    /// Resolves the log up to the member's last applied entry, and compares. 3.4 does not store
    /// that index exactly, so every entry from its reported index on is tried.
    fn best(
        &self,
        view: View,
        dir: &Path,
        log: &Log,
        contents: &MemberContents,
    ) -> Result<(Vec<String>, Tally)> {
        let upto =
            if self.is_3_4() { self.applied..=log.last() } else { contents.index..=contents.index };
        let (_, first) = self.switches.first().context("no version")?;
        let mut resolver = LogResolver::new(first, view, LEASE_TTL_MIN)?;
        let mut nearest = None;
        for index in upto {
            if self.feed(&mut resolver, log, index)? {
                return Ok((compare::prefix(&resolver, contents)?, resolver.tally));
            }
            let found = compare::differences(&resolver, contents)?;
            if found.is_empty() {
                let found = reader_check::differences(dir, self.last_version(), log, &resolver)?;
                return Ok((found, resolver.tally));
            }
            nearest.get_or_insert(found);
        }
        Ok((nearest.context("no entry to compare at")?, resolver.tally))
    }

    /// Resolves up to `upto`, each entry under the version that applied it. Returns true at a halt.
    fn feed(&self, resolver: &mut LogResolver, log: &Log, upto: u64) -> Result<bool> {
        let mut fed = resolver.state().position().index.0;
        for (from, full_version) in &self.switches {
            if *from >= fed && *from <= upto && *from > 0 {
                if feed(resolver, log, &mut fed, *from)? {
                    return Ok(true);
                }
                resolver.set_version(full_version)?;
            }
        }
        feed(resolver, log, &mut fed, upto)
    }
}

fn feed(resolver: &mut LogResolver, log: &Log, fed: &mut u64, upto: u64) -> Result<bool> {
    let from = usize::try_from(*fed)?;
    let to = usize::try_from(upto)?;
    ensure!(log.entries.len() >= to, "the log ends before entry {to}");
    *fed = upto;
    Ok(resolver.feed_all(&log.entries[from..to])?.is_some())
}
