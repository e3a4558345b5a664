//! Logs, counts and saves stray writes, and computes the writes that repair them. Used by a running
//! stream and by promotion.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_net::client::{Failure, MemberClients};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::history::History;
use super::save_file;
use super::suspects::{StrayWrite, Suspects};
use crate::keys::key_diff::{Difference, ExpectedKey, KeyMismatch};
use crate::standby::Leases;

/// Keys per repair step. Batches wait during a step.
pub(crate) const KEYS_PER_REPAIR: usize = 50;
/// Of the writes that are found together, this many are logged individually.
const LOGGED_MAX: usize = 5;

/// The state of stray writes, for the status page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayStatus {
    /// Puts and deletes since the instance started.
    pub total: u64,
    /// Keys that are not repaired yet.
    pub unrepaired_keys: usize,
    /// Another client has written, and a full comparison has yet to identify the keys.
    pub is_comparing: bool,
    /// Why the writes cannot be saved, which blocks their repair.
    pub save_error: Option<String>,
    /// The file to which this instance has saved writes, until an operator moves it away.
    pub unreviewed_file: Option<String>,
}

/// The stray writes that have been found but not repaired.
#[derive(Debug)]
pub(crate) struct Strays {
    /// `None` for a writer that makes no repairs, such as a replay.
    file: Option<PathBuf>,
    pub(crate) suspects: Suspects,
    unsaved: Vec<StrayWrite>,
    /// The leases of stray keys, until they are revoked.
    pub(super) leases: BTreeSet<LeaseId>,
    pub(super) view: watch::Sender<StrayStatus>,
}

impl Strays {
    pub(crate) fn new(file: Option<PathBuf>, view: watch::Sender<StrayStatus>) -> Self {
        let unreviewed = file.iter().find(|it| it.exists()).map(|it| it.display().to_string());
        view.send_modify(|view| view.unreviewed_file = unreviewed);
        let suspects = Suspects::default();
        Self { file, suspects, unsaved: Vec::new(), leases: BTreeSet::new(), view }
    }

    /// True while some writes are not saved to the file. Nothing is repaired until they are.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Adds, logs and saves the writes found in the history up to revision `until`.
    pub(crate) async fn add_history(&mut self, writes: Vec<StrayWrite>, until: i64) {
        let new = self.suspects.add_history(writes, until);
        self.record(new).await;
    }

    async fn record(&mut self, writes: Vec<StrayWrite>) {
        for write in writes.iter().take(LOGGED_MAX) {
            tracing::error!(
                event = "stray-write",
                key = %write.key.escaped(),
                operation = write.operation(),
                revision = write.revision,
                "stray write: another client changed a replicated key in the standby"
            );
        }
        if writes.len() > LOGGED_MAX {
            tracing::error!(count = writes.len() - LOGGED_MAX, "more stray writes");
        }
        self.view.send_modify(|view| {
            view.total += writes.len() as u64;
            view.unrepaired_keys = self.suspects.keys().len();
        });
        self.leases.extend(writes.iter().map(|write| write.lease).filter(|lease| lease.0 != 0));
        self.unsaved.extend(writes);
        self.save().await;
    }

    /// Tries to save the unsaved writes. A failure is logged once, and remains in the status.
    pub(super) async fn save(&mut self) {
        let Some(path) = self.file.as_ref().filter(|_| self.is_blocked()) else {
            return self.unsaved.clear();
        };
        let target = path.clone();
        let writes = self.unsaved.clone();
        let saved = tokio::task::spawn_blocking(move || save_file::append(&target, &writes)).await;
        let saved = saved.unwrap_or_else(|error| Err(error.into()));
        let file = path.display();
        let error = saved.err().map(|error| format!("{file}: {error}"));
        match &error {
            None => {
                tracing::info!(count = self.unsaved.len(), %file, "saved stray writes");
                self.unsaved = Vec::new();
                self.view.send_modify(|view| view.unreviewed_file = Some(file.to_string()));
            }
            Some(error) if self.view.borrow().save_error.as_ref() != Some(error) => {
                tracing::error!(%error, "cannot save stray writes, so they are not repaired");
            }
            Some(_) => {}
        }
        self.view.send_modify(|view| view.save_error = error);
    }

    /// Notices that an operator has moved the file away.
    pub(super) fn check_review(&self) {
        let is_gone = |file: &mut String| !Path::new(file).exists();
        self.view.send_if_modified(|view| view.unreviewed_file.take_if(is_gone).is_some());
    }

    /// Ends the sessions of the clients whose keys were repaired. Such a client would otherwise
    /// believe that it still holds its lock. A lease is spared while it has any other key, and if
    /// the primary has it too, because a switchover grants those in advance.
    pub(crate) async fn revoke_leases(
        &mut self,
        standby: &mut impl Leases,
        state: &PrimaryState,
    ) -> Result<(), Failure> {
        self.leases.retain(|lease| state.lease(*lease).is_none());
        if !self.leases.is_empty() {
            standby.revoke_without_keys(self.leases.iter().copied().collect()).await?;
        }
        if self.suspects.keys().len() == 0 {
            self.leases.clear();
        }
        Ok(())
    }

    /// Compares keys with the ledger, saves those that differ, and returns the writes that repair
    /// them. A key is skipped if it cannot be saved, or if its correct value is unavailable.
    pub(crate) async fn plan_repair(
        &mut self,
        history: History<'_>,
        state: &PrimaryState,
        primary: Option<&MemberClients>,
        keys: &[Bytes],
    ) -> Result<Vec<Write>, Failure> {
        if self.is_blocked() {
            return Ok(Vec::new());
        }
        let mut differences = Vec::new();
        let mut states = Vec::new();
        for current in history.current(keys).await? {
            match current.clone().difference(history.scope, state) {
                Some(difference) => {
                    differences.push(difference);
                    states.push(current);
                }
                None => self.suspects.remove(&current.key),
            }
        }
        let new = self.suspects.add_current(states);
        self.record(new).await;
        if self.is_blocked() {
            return Ok(Vec::new());
        }
        let earlier = join_all(
            differences.iter().map(|difference| self.earlier_value(history, state, difference)),
        )
        .await;
        let mut writes = Vec::new();
        let mut rest = Vec::new();
        for (difference, value) in differences.into_iter().zip(earlier) {
            match value {
                Some(value) => writes.push(Write::put(difference.name, value)),
                None => rest.push(difference),
            }
        }
        writes.extend(corrections(rest, state, primary).await);
        Ok(writes)
    }

    /// The correct value of a key, if the standby's history still has it.
    async fn earlier_value(
        &self,
        history: History<'_>,
        state: &PrimaryState,
        difference: &Difference,
    ) -> Option<Bytes> {
        let meta = &difference.needs_value()?.meta;
        let mut revisions = self.suspects.revisions_before(&difference.name);
        // An aligned standby wrote the value at the same revision as the primary.
        revisions.push(meta.modified.0);
        for revision in revisions {
            match history.read_at(&difference.name, revision).await {
                Ok(StrayWrite { value: Some(value), .. })
                    if state.digest_key().digest(&value) == meta.digest =>
                {
                    return Some(value);
                }
                Ok(_) => {}
                Err(failure) => tracing::debug!(
                    %failure,
                    revision,
                    "cannot read a key's previous value"
                ),
            }
        }
        None
    }

    /// Records that these keys were written with their correct state.
    pub(crate) fn note_repaired(&mut self, keys: &[Bytes]) {
        keys.iter().for_each(|key| self.suspects.remove(key));
        let left = self.suspects.keys().len();
        self.view.send_modify(|view| view.unrepaired_keys = left);
        if !keys.is_empty() {
            tracing::info!(keys = keys.len(), left, "repaired stray writes");
        }
    }
}

/// The writes that repair `differences`. A value from the primary is used only if it matches the
/// digest in the ledger; otherwise its key is skipped.
pub(crate) async fn corrections(
    differences: Vec<Difference>,
    state: &PrimaryState,
    primary: Option<&MemberClients>,
) -> Vec<Write> {
    let needed = differences.iter().filter_map(Difference::needs_value);
    let keys: Vec<_> = needed.map(|expected| expected.key.clone()).collect();
    let values = match primary {
        Some(primary) if !keys.is_empty() => primary.values(&keys).await,
        Some(_) | None => Vec::new(),
    };
    let mut values = values.into_iter();
    let correction = |difference: Difference| {
        let value = match (difference.expected, difference.found) {
            (None, _) => return Some(Write::Delete(KeyRange::single(&difference.name))),
            // Write the value explicitly: the lease may expire and delete the key before this put.
            (Some(_), KeyMismatch::Leased(value)) => value,
            (Some(ExpectedKey { meta, .. }), KeyMismatch::Nothing | KeyMismatch::OtherValue) => {
                let value = values.next().flatten();
                value.filter(|value| state.digest_key().digest(value) == meta.digest)?
            }
        };
        Some(Write::put(difference.name, value))
    };
    differences.into_iter().filter_map(correction).collect()
}
