//! Verifies exactly-once replication for the kill tests, by comparing the MVCC histories of both
//! clusters.
//!
//! Each standby transaction writes a checkpoint with the primary's revision, so the standby's
//! history shows which of the primary's revisions each transaction replicated:
//!
//! * While streaming, a transaction must contain exactly the events of the revisions between the
//!   previous checkpoint and its own. The checkpoints leave no gaps, so every revision was applied
//!   once, atomically and in order.
//! * During a snapshot installation a key may skip values, but must not repeat one or go back to an
//!   older one. At the end of the installation, each key must equal the primary's at that revision.
//!   While the snapshot's history is replayed, that must hold after every transaction.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, EventType, WatchOptions};
use etcd_syncer_model::ledger::checkpoint::{Basis, Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;

use super::load::{LAST, PREFIX};

/// A key's value, or `None` if it was deleted.
type State = Option<Vec<u8>>;
/// The events of each revision.
pub(super) type Revisions = BTreeMap<i64, BTreeMap<Vec<u8>, State>>;

/// The standby's history.
pub(super) struct Standby {
    changes: Revisions,
    checkpoints: BTreeMap<i64, Checkpoint>,
}

/// Statistics of a successful comparison.
#[derive(Debug, Default)]
#[allow(dead_code, reason = "the fields are printed")]
pub(super) struct Statistics {
    /// Revisions of the primary that were replicated from log entries.
    pub(super) revisions_by_log: usize,
    /// The events in those revisions.
    pub(super) events_by_log: usize,
    /// The standby transactions that contained those revisions.
    pub(super) transactions: usize,
    /// Revisions of the primary that were covered by a snapshot.
    pub(super) revisions_by_snapshot: usize,
    /// Completed installations.
    pub(super) installations: usize,
    /// Events written by installations, including interrupted ones.
    pub(super) events_by_snapshot: usize,
    /// Instances that wrote to the standby.
    pub(super) processes: usize,
    /// New bases of the ledger.
    pub(super) bases: usize,
}

/// Passes every event in a key range, from revision 1 on, to `visit` until it returns false.
async fn read_events(
    client: &Client,
    (key, end): (&[u8], &[u8]),
    mut visit: impl FnMut(i64, Vec<u8>, State) -> Result<bool>,
) -> Result<()> {
    let mut client = client.watch_client().max_decoding_message_size(1 << 30);
    let options = WatchOptions::new().with_range(end).with_start_revision(1);
    let mut stream = client.watch(key, Some(options)).await?;
    loop {
        let response = tokio::time::timeout(Duration::from_secs(60), stream.message()).await??;
        let response = response.context("the watch ended")?;
        ensure!(!response.canceled(), "canceled: {}", response.cancel_reason());
        for event in response.events() {
            let kv = event.kv().context("an event without a key")?;
            let is_put = event.event_type() == EventType::Put;
            let state = is_put.then(|| kv.value().to_vec());
            if !visit(kv.mod_revision(), kv.key().to_vec(), state)? {
                return Ok(());
            }
        }
    }
}

async fn changes(client: &Client) -> Result<Revisions> {
    let mut revisions = Revisions::new();
    let mut end = PREFIX.as_bytes().to_vec();
    end.pop();
    end.push(b'0');
    read_events(client, (PREFIX.as_bytes(), &end), |revision, key, state| {
        let is_last = key == LAST.as_bytes();
        let events: &mut BTreeMap<_, _> = revisions.entry(revision).or_default();
        ensure!(
            events.insert(key.clone(), state).is_none(),
            "{} twice in revision {revision}",
            key.escape_ascii()
        );
        Ok(!is_last)
    })
    .await?;
    Ok(revisions)
}

pub(super) async fn of_primary(client: &Client) -> Result<Revisions> {
    changes(client).await
}

pub(super) async fn of_standby(client: &Client) -> Result<Standby> {
    let changes = changes(client).await?;
    let last = changes.last_key_value().map_or(0, |(revision, _)| *revision);
    let mut checkpoints = BTreeMap::new();
    let key = reserved::checkpoint_key("test");
    let end = [key.as_ref(), &[0]].concat();
    read_events(client, (key.as_ref(), &end), |revision, _, state| {
        let value = state.context("the checkpoint was deleted")?;
        checkpoints.insert(revision, Checkpoint::decode(&value)?);
        Ok(revision < last)
    })
    .await?;
    Ok(Standby { changes, checkpoints })
}

/// Walks through both histories in step.
struct Comparison<'a> {
    primary: &'a Revisions,
    /// The primary's revision and key for each value. Values are unique.
    written: HashMap<&'a [u8], (i64, &'a [u8])>,
    primary_keys: BTreeMap<&'a [u8], &'a State>,
    standby_keys: BTreeMap<&'a [u8], &'a State>,
    /// For each key, the primary's revision of the latest value in the standby.
    newest: HashMap<&'a [u8], i64>,
    /// The standby's changes since the last checkpoint in the streaming phase.
    since: Vec<(&'a [u8], &'a State)>,
    last: &'a Checkpoint,
    is_installing: bool,
    statistics: Statistics,
}

impl<'a> Comparison<'a> {
    fn of(primary: &'a Revisions, last: &'a Checkpoint) -> Result<Self> {
        let mut written = HashMap::new();
        for (revision, events) in primary {
            for (key, state) in events {
                if let Some(value) = state {
                    let first = written.insert(value.as_slice(), (*revision, key.as_slice()));
                    ensure!(first.is_none(), "the load wrote a value twice");
                }
            }
        }
        Ok(Self {
            primary,
            written,
            primary_keys: BTreeMap::new(),
            standby_keys: BTreeMap::new(),
            newest: HashMap::new(),
            since: Vec::new(),
            last,
            is_installing: false,
            statistics: Statistics::default(),
        })
    }

    /// Records one transaction's events, and checks that no key goes back to an older value.
    fn record(&mut self, events: &'a BTreeMap<Vec<u8>, State>) -> Result<()> {
        for (key, state) in events {
            if let Some(value) = state {
                let found = self.written.get(value.as_slice());
                let (revision, of) = found.context("a value that the primary never had")?;
                ensure!(of == key, "a value of another key");
                let newest = self.newest.insert(key, *revision).unwrap_or(0);
                ensure!(
                    newest < *revision,
                    "{}: revision {revision} of the primary came after {newest}",
                    key.escape_ascii()
                );
            }
            self.standby_keys.insert(key, state);
            self.since.push((key, state));
        }
        Ok(())
    }

    /// Checks a checkpoint's claim that the standby contains everything up to its revision.
    fn check_checkpoint(&mut self, now: &'a Checkpoint) -> Result<()> {
        let covered = self.last.revision.0 + 1..now.revision.0 + 1;
        let mut covered_events = Vec::new();
        for (_, events) in self.primary.range(covered.clone()) {
            for (key, state) in events {
                self.primary_keys.insert(key, state);
                covered_events.push((key.as_slice(), state));
            }
        }
        let revisions = self.primary.range(covered).count();
        if self.is_installing {
            let touched = self.since.iter().chain(&covered_events);
            let touched: BTreeSet<&[u8]> = touched.map(|(key, _)| *key).collect();
            for key in touched {
                let deleted = &None;
                let expected = self.primary_keys.get(key).unwrap_or(&deleted);
                let found = self.standby_keys.get(key).unwrap_or(&deleted);
                ensure!(
                    found == expected,
                    "{}: primary {expected:?}, standby {found:?}",
                    key.escape_ascii()
                );
            }
            self.statistics.revisions_by_snapshot += revisions;
            self.statistics.events_by_snapshot += self.since.len();
            self.statistics.installations += usize::from(now.phase == Phase::Streaming);
        } else {
            self.since.sort_unstable();
            covered_events.sort_unstable();
            ensure!(
                self.since == covered_events,
                "events differ: primary {covered_events:?}, standby {:?}",
                self.since
            );
            self.statistics.revisions_by_log += revisions;
            self.statistics.events_by_log += covered_events.len();
            self.statistics.transactions += usize::from(revisions > 0);
        }
        self.is_installing = false;
        self.since.clear();
        Ok(())
    }

    fn step(
        &mut self,
        events: Option<&'a BTreeMap<Vec<u8>, State>>,
        now: Option<&'a Checkpoint>,
    ) -> Result<()> {
        let now = now.context("changes without a checkpoint")?;
        let position = |checkpoint: &Checkpoint| (checkpoint.index, checkpoint.revision);
        ensure!(position(now) >= position(self.last) && now.revision >= self.last.revision);
        if let Some(events) = events {
            self.record(events)?;
        }
        match now.phase {
            Phase::Installing { basis: Basis::Revisions, .. } => {
                ensure!(now.index == self.last.index, "the index changed during an installation");
                self.is_installing = true;
                self.check_checkpoint(now)?;
                self.is_installing = true;
            }
            Phase::Installing { .. } => {
                ensure!(
                    position(now) == position(self.last),
                    "the position changed during an installation"
                );
                self.is_installing = true;
            }
            Phase::Streaming => self.check_checkpoint(now)?,
        }
        self.statistics.processes += usize::from(now.writer != self.last.writer);
        self.statistics.bases += usize::from(now.ledger.generation != self.last.ledger.generation);
        self.last = now;
        Ok(())
    }
}

/// Checks the properties in the module description.
pub(super) fn compare(primary: &Revisions, standby: &Standby) -> Result<Statistics> {
    let first = standby.checkpoints.first_key_value();
    let (_, first) = first.context("no checkpoint")?;
    ensure!(first.index.0 == 0, "the first checkpoint is not at index 0");
    let mut comparison = Comparison::of(primary, first)?;
    let revisions = standby.changes.keys().chain(standby.checkpoints.keys());
    let revisions: BTreeSet<i64> = revisions.copied().collect();
    for revision in revisions {
        let events = standby.changes.get(&revision);
        let now = standby.checkpoints.get(&revision);
        let Err(error) = comparison.step(events, now) else {
            continue;
        };
        let last = comparison.last;
        bail!("the standby's revision {revision}, after {last:?}, at {now:?}: {error:#}");
    }
    let last = primary.last_key_value().map(|(revision, _)| *revision);
    let statistics = comparison.statistics;
    ensure!(Some(comparison.last.revision.0) == last, "{statistics:?}");
    let all = statistics.revisions_by_log + statistics.revisions_by_snapshot;
    ensure!(all == primary.len(), "{all} of {} revisions", primary.len());
    Ok(statistics)
}

/// Checks that the comparison detects each kind of violation.
mod tests {
    use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision, Term};

    use super::*;

    fn checkpoint(revision: i64, is_installing: bool) -> Checkpoint {
        let phase = Phase::Installing { index: RaftIndex(0), term: Term(0), basis: Basis::Ledger };
        Checkpoint {
            member: MemberId(1).into(),
            index: RaftIndex(revision.unsigned_abs() - 1),
            revision: Revision(revision),
            phase: if is_installing { phase } else { Phase::Streaming },
            writer: 1,
            ..Checkpoint::initial(
                ClusterId(1),
                [1; 32],
                etcd_syncer_model::pipeline::scope::Prefixes::default(),
            )
        }
    }

    /// Parses words that consist of a one-letter key and a value, or no value for a deletion.
    fn events(text: &str) -> BTreeMap<Vec<u8>, State> {
        let each = text.split(' ').filter(|word| !word.is_empty());
        each.map(|word| {
            let (key, value) = word.split_at(1);
            let state = (!value.is_empty()).then(|| word.as_bytes().to_vec());
            (key.as_bytes().to_vec(), state)
        })
        .collect()
    }

    /// Compares a fixed primary with standby transactions, each a list of events and the
    /// checkpoint's revision. A negative revision marks an installation in progress.
    fn compare_with(transactions: &[(&str, i64)]) -> Result<Statistics> {
        let primary = ["a1 b1", "a2", "b", "a3", "b4"];
        let primary: Revisions = (2..).zip(primary.map(events)).collect();
        let mut standby =
            Standby { changes: Revisions::new(), checkpoints: [(2, checkpoint(1, false))].into() };
        for (revision, (text, reached)) in (3..).zip(transactions) {
            let now = checkpoint(reached.abs(), *reached < 0);
            standby.checkpoints.insert(revision, now);
            if !text.is_empty() {
                standby.changes.insert(revision, events(text));
            }
        }
        compare(&primary, &standby)
    }

    #[test]
    fn comparison_accepts_only_exactly_once_histories() -> Result<()> {
        let good = [("a1 b1", 2), ("", 2), ("a2 b", 4), ("a3 b4", 6)];
        ensure!(compare_with(&good)?.revisions_by_log == 5);
        let skips = [("a1 b1", 2), ("a2", -2), ("a3", -2), ("b4", -2), ("", 6)];
        ensure!(compare_with(&skips)?.revisions_by_snapshot == 4);
        for bad in [
            // A revision is split, skipped, repeated, reordered, or written ahead of its
            // checkpoint.
            &[("a1", 2), ("b1 a2", 3), ("b a3", 5), ("b4", 6)][..],
            &[("a1 b1", 2), ("b", 4), ("a3 b4", 6)],
            &[("a1 b1", 2), ("a2 b", 4), ("a2", 4), ("a3 b4", 6)],
            &[("a1 b1", 2), ("b", 3), ("a2", 4), ("a3 b4", 6)],
            &[("a1 b1", 2), ("a2 b", 3), ("", 4), ("a3 b4", 6)],
            // The checkpoint goes backwards, or stops short of the end.
            &[("a1 b1", 2), ("a2 b", 4), ("", 3), ("a3 b4", 6)],
            &[("a1 b1", 2), ("a2 b", 4), ("a3", 5)],
            // An installation goes back to an older value, or ends in the wrong state.
            &[("a1 b1", 2), ("a3", -2), ("a2", -2), ("a3 b4", 6)],
            &[("a1 b1", 2), ("a3", -2), ("", 6)],
        ] {
            ensure!(compare_with(bad).is_err(), "{bad:?} was accepted");
        }
        Ok(())
    }
}
