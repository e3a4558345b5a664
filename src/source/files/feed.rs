//! Reads the entries of a replay from the files and sends them to the replica, with backpressure.
//! Runs on a blocking thread. IO.

use std::collections::VecDeque;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::resolve::{Rules, UnknownVersion};
use etcd_syncer_model::pipeline::{ApplyRules, CommittedEntry};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use super::input::ReplayFiles;

#[derive(Debug)]
pub(super) struct FileFeed {
    entries: mpsc::UnboundedSender<Vec<CommittedEntry>>,
    durable: watch::Receiver<RaftIndex>,
    apply_rules: watch::Sender<Result<ApplyRules, UnknownVersion>>,
    until: Option<RaftIndex>,
    /// Entries that are read but not yet sent.
    ready: Vec<CommittedEntry>,
    ready_bytes: usize,
    /// The chunks that are sent but not yet durable.
    in_flight: VecDeque<SentChunk>,
    in_flight_bytes: usize,
}

#[derive(Debug)]
struct SentChunk {
    last: RaftIndex,
    bytes: usize,
}

/// The replica has stopped, and reports the reason itself.
struct ReplicaStopped;

const CHUNK_ENTRIES: usize = 256;
const CHUNK_BYTES: usize = 1 << 20;
/// Limit on the size of entries that are read but not yet durable.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// Memory overhead of an entry.
const ENTRY_BYTES: usize = 128;

impl FileFeed {
    pub(super) fn new(
        entries: mpsc::UnboundedSender<Vec<CommittedEntry>>,
        durable: watch::Receiver<RaftIndex>,
        apply_rules: watch::Sender<Result<ApplyRules, UnknownVersion>>,
        until: Option<RaftIndex>,
    ) -> Self {
        Self {
            entries,
            durable,
            apply_rules,
            until,
            ready: Vec::new(),
            ready_bytes: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
        }
    }

    /// Reads up to `until` or the end of the files, unless the replica stops first.
    pub(super) fn run(
        mut self,
        source: &ReplayFiles,
        checkpoint: &Checkpoint,
    ) -> Result<(), Fatal> {
        let mut version = source.last_version();
        for entry in source.entries(checkpoint)? {
            let entry = entry?;
            let index = entry.entry.index;
            if self.until.is_some_and(|until| until < index) {
                break;
            }
            if let Some(changed) = source.version_at(index)
                && version != Some(changed)
            {
                // Earlier entries must be applied under the earlier rules.
                if self.flush(0).is_err() {
                    return Ok(());
                }
                let rules =
                    Rules::of(changed).map_err(|error| Fatal::new(Cause::CannotResume, error))?;
                let _before = self.apply_rules.send_replace(Ok(ApplyRules::Fixed(rules)));
                version = Some(changed);
            }
            self.ready_bytes += entry.entry.data.len() + ENTRY_BYTES;
            self.ready.push(entry);
            let is_full = self.ready.len() >= CHUNK_ENTRIES || self.ready_bytes >= CHUNK_BYTES;
            if is_full && self.flush(IN_FLIGHT_BYTES_MAX).is_err() {
                return Ok(());
            }
        }
        // A replica that has stopped reports the reason itself.
        let _gone = self.flush(usize::MAX);
        Ok(())
    }

    /// Sends the buffered entries, and waits until at most `bytes_max` bytes are not yet durable.
    fn flush(&mut self, bytes_max: usize) -> Result<(), ReplicaStopped> {
        let ready = std::mem::take(&mut self.ready);
        if let Some(last) = ready.last().map(|entry| entry.entry.index) {
            let bytes = std::mem::take(&mut self.ready_bytes);
            self.entries.send(ready).map_err(|_| ReplicaStopped)?;
            self.in_flight.push_back(SentChunk { last, bytes });
            self.in_flight_bytes += bytes;
        }
        while self.in_flight_bytes > bytes_max
            && let Some(SentChunk { last, bytes }) = self.in_flight.pop_front()
        {
            let reached = self.durable.wait_for(|durable| *durable >= last);
            Handle::current().block_on(reached).map_err(|_| ReplicaStopped)?;
            self.in_flight_bytes -= bytes;
        }
        Ok(())
    }
}
