//! Turns the old primary into the standby of the cluster that replaced it, for `rejoin`.
//!
//! ```text
//! detach keys from leases --> store the state as a ledger --> checkpoint: a snapshot is due
//! ```
//!
//! The old primary's leases expired while it was frozen. etcd revokes them, deleting their keys,
//! shortly after the cluster accepts writes again, so the keys are detached first. Until the ledger
//! is complete, the checkpoint marks it as invalid.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::plan::{Write, list_max, nest};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use tokio::sync::watch;

use crate::align::detect_inexact_batch::is_visible_to_clients;
use crate::standby::{Failure, Guard, Standby};
use crate::writer::exactly_once_writer::StreamWriter;
use crate::writer::lease_attach::LeaseAttacher;
use crate::{WriteError, read_record, unix_now};

#[derive(Debug)]
pub struct Rejoining<S> {
    writer: StreamWriter<S>,
    stream: String,
    site: Option<String>,
    primary_chosen_at: Option<u64>,
    /// The other streams whose records are deleted.
    replaced_streams: Vec<String>,
    /// The checkpoint to write at the end.
    checkpoint: Checkpoint,
    batch: u64,
    /// True once the records of earlier ledgers are deleted.
    is_cleared: bool,
    txn_ops_max: usize,
}

/// Bytes of the ledger in one transaction.
const LEDGER_BYTES_MAX: usize = 512 << 10;

impl<S: Standby> Rejoining<S> {
    /// Reads the stream's record in the old primary. Read-only, so the cluster may still be frozen.
    pub async fn begin(
        mut standby: S,
        stream: &str,
        checkpoint: Checkpoint,
    ) -> Result<Self, Fatal> {
        let txn_ops_max = standby.txn_ops_max().await?;
        let key = reserved::checkpoint_key(stream);
        let record = read_record(&mut standby, stream).await?;
        let guard = record.map_or(Guard::NoRecord, |stored| stored.guard);
        let writer = StreamWriter::new(standby, key, guard, watch::Sender::default());
        Ok(Self {
            writer,
            stream: stream.to_owned(),
            site: None,
            primary_chosen_at: None,
            replaced_streams: Vec::new(),
            checkpoint: Checkpoint { writer: fastrand::u64(1..), ..checkpoint },
            batch: 0,
            is_cleared: false,
            txn_ops_max,
        })
    }

    #[must_use]
    pub fn for_site(self, site: Option<&str>, primary_chosen_at: Option<u64>) -> Self {
        Self { site: site.map(str::to_owned), primary_chosen_at, ..self }
    }

    /// Deletes the records of these streams together with the first checkpoint, which also fences
    /// their instances.
    #[must_use]
    pub fn replacing(self, replaced_streams: Vec<String>) -> Self {
        Self { replaced_streams, ..self }
    }

    /// Writes the first checkpoint, and detaches keys from their leases. Returns the keys that no
    /// longer exist.
    pub async fn detach(&mut self, leased: Vec<Bytes>) -> Result<Vec<Bytes>, WriteError> {
        let keys = leased.into_iter().map(|key| (key, LeaseId(0))).collect();
        let mut attacher = LeaseAttacher::new(keys);
        while let Some(puts) = attacher.next_puts() {
            attacher.handle_result(self.write_provisional(puts).await)?;
        }
        if !self.is_cleared {
            self.write_provisional(Vec::new()).await?;
        }
        Ok(attacher.missing)
    }

    /// Stores `state` as the ledger, and writes the final checkpoint, which makes the cluster a
    /// standby.
    pub async fn finish(mut self, state: &PrimaryState) -> Result<(), WriteError> {
        let (records, extent) = ledger::initial_ledger(&self.stream, state);
        let mut puts = Vec::new();
        let mut bytes = 0;
        for (key, record) in records {
            if bytes + record.len() > LEDGER_BYTES_MAX && !puts.is_empty() {
                self.write_provisional(std::mem::take(&mut puts)).await?;
                bytes = 0;
            }
            bytes += record.len();
            puts.push(Write::put(key, record));
        }
        self.checkpoint.ledger = extent;
        let last = self.checkpoint.clone();
        self.write(puts, last).await
    }

    /// Commits `writes` with a checkpoint that marks the ledger as invalid.
    async fn write_provisional(&mut self, mut writes: Vec<Write>) -> Result<(), WriteError> {
        if !self.is_cleared {
            writes.push(Write::Delete(reserved::ledger(&self.stream)));
            writes.extend(crate::site_write(&self.stream, self.site.as_deref()));
            if let Some(time) = self.primary_chosen_at {
                writes.push(Write::put(
                    reserved::other_open_key(&self.stream),
                    Bytes::from(time.to_string()),
                ));
            }
            for stream in &self.replaced_streams {
                let records = KeyRange::prefix(&reserved::stream_prefix(stream).into());
                writes.push(Write::Delete(records));
            }
            // An earlier promotion of this cluster has left these keys.
            for key in [reserved::open_key, reserved::guard_key] {
                writes.push(Write::Delete(KeyRange::single(&key(&self.stream))));
            }
        }
        let provisional = Checkpoint {
            phase: Phase::BY_CONTENT,
            detaching: Some(LeaseId(0)),
            ..self.checkpoint.clone()
        };
        self.write(writes, provisional).await?;
        self.is_cleared = true;
        Ok(())
    }

    async fn write(
        &mut self,
        writes: Vec<Write>,
        checkpoint: Checkpoint,
    ) -> Result<(), WriteError> {
        self.batch += 1;
        let has_events = writes.iter().any(is_visible_to_clients);
        let Some(writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let why = "too many changes to the old primary".into();
            return Err(WriteError::Refused(Failure::TooManyOps(why)));
        };
        let checkpoint = Checkpoint { batch: self.batch, time: unix_now(), ..checkpoint };
        let written = self.writer.write(writes, checkpoint.encode()).await?;
        if has_events {
            self.checkpoint.note_merged(checkpoint.revision, written.revision);
        }
        Ok(())
    }
}
