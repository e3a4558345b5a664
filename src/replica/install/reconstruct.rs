//! Turns the plan of a reconstruction into steps, in the order of their revisions. The values stay
//! in the snapshot until their step is due. Pure over a [`PageSource`].

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_model::pipeline::plan::{UpdateOrigin, Write};
use etcd_syncer_model::pipeline::resolve::{Change, Row, Value};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::bbolt::{BboltError, PageSource};
use etcd_syncer_model::snapshot::{self, DatabaseError, LiveKey, LiveKeys};

use super::plan::{Plan, PlannedKey};
use super::steps::{Step, Steps};
use super::timetable::Put;

/// The most revisions between two steps. Progress, space and signals are checked only at steps.
const DISTANCE_MAX: i64 = 8_192;

pub(super) struct Reconstruction<'a, S> {
    pub(super) source: &'a S,
    pub(super) scope: &'a Scope,
    /// The keys to which the plan refers.
    pub(super) keys: &'a LiveKeys,
    pub(super) is_first_copy: bool,
}

/// The keys that the primary's `revision` deleted, if the snapshot still shows that.
pub(super) fn deleted_at(
    source: &impl PageSource,
    revision: Revision,
) -> Result<BTreeSet<Bytes>, DatabaseError> {
    let mut deleted = BTreeSet::new();
    snapshot::records(source, Revision(revision.0 - 1), |record| {
        if record.revision == revision && record.put.is_none() {
            deleted.insert(Bytes::copy_from_slice(record.key));
        }
    })?;
    Ok(deleted)
}

impl<S: PageSource> Reconstruction<'_, S> {
    /// Adds the steps for the revisions after `from` up to `to`. Returns whether further steps are
    /// wanted.
    pub(super) fn run(
        &self,
        mut plan: Plan,
        from: Revision,
        to: Revision,
        steps: &mut Steps<'_>,
    ) -> Result<bool, BboltError> {
        let first_puts = plan.keys.iter().map(|key| key.timetable.next_put().0);
        let mut due = BinaryHeap::from_iter(first_puts.zip(0_usize..).map(Reverse));
        // The first revision is a step in any case, so that its checkpoint precedes all padding.
        let mut revision = Revision(from.0 + 1);
        loop {
            let deleted = plan.deletions.remove(&revision).unwrap_or_default();
            let mut step = self.deleting(&deleted, revision, steps);
            while let Some(&Reverse((_, number))) = due.peek().filter(|next| next.0.0 == revision) {
                due.pop();
                let key = &mut plan.keys[number];
                self.add_put(key, &mut step, steps)?;
                due.extend(key.timetable.advance().map(|next| Reverse((next, number))));
            }
            let continues = steps.push(step);
            if !continues || revision == to {
                return Ok(continues);
            }
            // No padding precedes the last revision, which may be the end of the installation.
            let latest = (to.0 - 1).clamp(revision.0 + 1, revision.0 + DISTANCE_MAX);
            let next_put = due.peek().map(|next| next.0.0);
            let next_deletion = plan.deletions.keys().next().copied();
            revision = next_put.into_iter().chain(next_deletion).fold(Revision(latest), Ord::min);
        }
    }

    fn deleting(&self, keys: &BTreeSet<Bytes>, revision: Revision, steps: &mut Steps<'_>) -> Step {
        let is_gone = |key: &&Bytes| self.scope.contains(key) && self.keys.find(key).is_none();
        steps.tally.deletes += keys.iter().filter(is_gone).count();
        let deletes = steps.state.ranges_of(keys.iter().map(|key| &key[..]));
        Step::new(UpdateOrigin::Reconstructed, revision, Change { deletes, ..Change::default() })
    }

    fn add_put(
        &self,
        planned: &PlannedKey,
        step: &mut Step,
        steps: &mut Steps<'_>,
    ) -> Result<(), BboltError> {
        let Some(live) = self.keys.get(planned.position) else {
            return Ok(());
        };
        let key = Bytes::copy_from_slice(live.key);
        let name = self.scope.to_standby(&key);
        step.update.is_merged |= !planned.is_exact;
        step.stored_bytes += name.as_ref().map_or(0, |name| name.len() as u64);
        let row = match planned.timetable.next_put().1 {
            Put::EarlierVersion => {
                step.stored_bytes += planned.earlier_bytes;
                step.earlier_versions.extend(name.map(|name| earlier_version(name, planned)));
                return Ok(());
            }
            Put::Creation => self.unfinished_row(&live, steps)?,
            Put::Last => self.last_row(&live, planned, steps)?,
        };
        steps.grant(live.lease, &mut step.update.change);
        if let Some(Value::Given(value)) = &row.value {
            step.stored_bytes += value.len() as u64;
            step.update.is_merged |= step.update.position.revision > live.modified;
        }
        step.update.change.put(key, row);
        Ok(())
    }

    /// The row of a key that is put again later. A standby that clients may read shows only a value
    /// that the key has had.
    fn unfinished_row(&self, live: &LiveKey<'_>, steps: &Steps<'_>) -> Result<Row, BboltError> {
        let value = if self.is_first_copy {
            Bytes::new()
        } else {
            snapshot::value(self.source, live.value)?
        };
        let meta = live.meta(steps.state.digest_key().digest(&value)).unfinished();
        Ok(Row { meta, value: Some(Value::Given(value)) })
    }

    fn last_row(
        &self,
        live: &LiveKey<'_>,
        planned: &PlannedKey,
        steps: &mut Steps<'_>,
    ) -> Result<Row, BboltError> {
        let value = snapshot::value(self.source, live.value)?;
        let mut row = Row::from(live.meta(steps.state.digest_key().digest(&value)));
        if !self.scope.contains(live.key) {
            return Ok(row);
        }
        let is_late = planned.timetable.next_put().0 > live.modified;
        let has_value = steps.state.key(live.key).is_some_and(|old| old.digest == row.meta.digest);
        if is_late && has_value && !planned.is_created {
            steps.tally.same_value += 1;
        } else {
            steps.tally.puts += 1;
            steps.tally.value_bytes += value.len() as u64;
            row.value = Some(Value::Given(value));
        }
        Ok(row)
    }
}

/// A put that keeps the key's value. etcd reads the key for that, unless the value is given.
fn earlier_version(name: Bytes, planned: &PlannedKey) -> Write {
    if planned.earlier_bytes == 0 {
        Write::put(name, Bytes::new())
    } else {
        Write::attach(name, LeaseId(0))
    }
}
