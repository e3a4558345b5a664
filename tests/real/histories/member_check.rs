//! Checks a finished history: resolves each member's log with that member's view, and compares the
//! result with its database.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer::pipeline::entry::Committed;

use crate::harness::Cluster;
use crate::real::histories::compare;
use crate::real::histories::inject::LEASE_TTL_MIN;
use crate::real::histories::judge::{LogResolver, Tally, View};
use crate::real::histories::member_contents::MemberContents;
use crate::real::histories::reader_check;
use crate::real::histories::wal::Log;

/// The result of checking a history.
pub(crate) struct Report {
    pub(crate) release: String,
    pub(crate) found: Vec<String>,
    pub(crate) tally: Tally,
    pub(crate) answers: BTreeMap<String, u64>,
    /// The longest log, for writing a fixture. `pictures` has each member's contents.
    pub(crate) log: Vec<Committed>,
    pub(crate) pictures: Vec<MemberContents>,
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
        answers: BTreeMap<String, u64>,
    ) -> Result<Report> {
        for member in 0..self.restarted.len() {
            cluster.stop(member).await?;
        }
        let mut report = Report {
            release: self.last_release().to_owned(),
            found: Vec::new(),
            tally: Tally::default(),
            answers,
            log: Vec::new(),
            pictures: Vec::new(),
        };
        for (member, restarted) in self.restarted.iter().enumerate() {
            let dir = cluster.data_dir(member)?;
            let log = Log::read(dir)?;
            let picture = MemberContents::of_database(dir)?;
            let view = View::Member(cluster.member_id(member)?);
            let (found, tally) = self.best(view, dir, &log, &picture)?;
            // A 3.4 member re-applies entries after a restart, which the log does not show.
            let again = self.is_3_4() && *restarted && self.restarted.len() > 1;
            let by_the_clock = tally.disagreements.contains_key("FormerRecord");
            if (again || by_the_clock) && !found.is_empty() {
                let what = if again {
                    "3.4 after a start"
                } else {
                    "another way"
                };
                let count = report.tally.disagreements.entry(what.to_owned());
                *count.or_default() += 1;
            } else {
                let found = found.into_iter();
                report
                    .found
                    .extend(found.map(|line| format!("member {member}: {line}")));
            }
            if member == 0 {
                report.tally.add(&tally);
            }
            if log.entries.len() > report.log.len() {
                report.log = log.entries;
            }
            report.pictures.push(picture);
        }
        Ok(report)
    }

    fn last_release(&self) -> &str {
        self.switches.last().map_or("", |(_, release)| release)
    }

    fn is_3_4(&self) -> bool {
        self.last_release().starts_with("3.4.")
    }

    /// Resolves the log up to the member's last applied entry, and compares. 3.4 does not store
    /// that index exactly, so every entry from its reported index on is tried.
    fn best(
        &self,
        view: View,
        dir: &Path,
        log: &Log,
        picture: &MemberContents,
    ) -> Result<(Vec<String>, Tally)> {
        let upto = if self.is_3_4() {
            self.applied..=log.last()
        } else {
            picture.index..=picture.index
        };
        let (_, first) = self.switches.first().context("a release")?;
        let mut judge = LogResolver::new(first, view, LEASE_TTL_MIN)?;
        let mut nearest = None;
        for index in upto {
            if self.feed(&mut judge, log, index)? {
                return Ok((compare::prefix(&judge, picture)?, judge.tally));
            }
            let found = compare::differences(&judge, picture)?;
            if found.is_empty() {
                let found = reader_check::differences(dir, self.last_release(), log, &judge)?;
                return Ok((found, judge.tally));
            }
            nearest.get_or_insert(found);
        }
        Ok((nearest.context("no entry to compare at")?, judge.tally))
    }

    /// Resolves up to `upto`, each entry under the version that applied it. Returns true at a halt.
    fn feed(&self, judge: &mut LogResolver, log: &Log, upto: u64) -> Result<bool> {
        let mut fed = judge.state().position().index.0;
        for (from, release) in &self.switches {
            if *from >= fed && *from <= upto && *from > 0 {
                if feed(judge, log, &mut fed, *from)? {
                    return Ok(true);
                }
                judge.set_release(release)?;
            }
        }
        feed(judge, log, &mut fed, upto)
    }
}

fn feed(judge: &mut LogResolver, log: &Log, fed: &mut u64, upto: u64) -> Result<bool> {
    let (from, to) = (usize::try_from(*fed)?, usize::try_from(upto)?);
    ensure!(log.entries.len() >= to, "the log ends before entry {to}");
    *fed = upto;
    Ok(judge.feed_all(&log.entries[from..to])?.is_some())
}
