//! A queue of pending ZooKeeper reads, handed out in batches that do not overload the server. Used
//! by the mirror and by `check`. Pure.

use std::collections::VecDeque;

use bytes::Bytes;
use etcd_syncer_net::zookeeper::codec::{NodePart, Read, ReadOutcome};

/// The server builds replies in memory without any limit, and any node may have 1 MiB of data.
const READS_MAX: usize = 32;
/// A child list counts as this many reads, because it may be larger than 1 MiB.
const LIST_WEIGHT: usize = 4;
/// The batches of the mirror's two queues must together fit the server's `jute.maxbuffer` of 1 MiB.
const PATH_BYTES_MAX: usize = 256 << 10;
/// The target size of the replies to one batch, once nodes are seen to be large.
const REPLY_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct ReadQueue {
    due: VecDeque<Read>,
    reads_max: usize,
}

impl ReadQueue {
    pub(super) fn of(paths: impl IntoIterator<Item = Bytes>) -> Self {
        Self { due: paths.into_iter().map(Read::data).collect(), reads_max: READS_MAX }
    }

    pub(super) fn len(&self) -> usize {
        self.due.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// Adds a read at the front: a newly discovered provider matters more than a known one.
    pub(super) fn push(&mut self, read: Read) {
        self.due.push_front(read);
    }

    pub(super) fn next_batch(&mut self) -> Vec<Read> {
        let mut batch = Vec::new();
        let mut weight = 0;
        let mut bytes = 0;
        while let Some(Read { part, path }) = self.due.front() {
            bytes += path.len();
            weight += match part {
                NodePart::Data => 1,
                NodePart::Children => LIST_WEIGHT,
            };
            if !batch.is_empty() && (weight > self.reads_max || bytes > PATH_BYTES_MAX) {
                break;
            }
            batch.extend(self.due.pop_front());
        }
        batch
    }

    /// Sizes the next batch by the average node size in the last batch.
    pub(super) fn adapt(&mut self, outcomes: &[ReadOutcome]) {
        let sizes = outcomes.iter().map(|outcome| match outcome {
            ReadOutcome::Node(node) => node.data.len(),
            ReadOutcome::Children(_) | ReadOutcome::Missing | ReadOutcome::Denied => 0,
        });
        if let Some(average) = sizes.sum::<usize>().checked_div(outcomes.len()) {
            self.reads_max = (REPLY_BYTES / average.max(1)).clamp(1, READS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_stay_bounded_after_small_nodes() {
        let mut walk = ReadQueue::of((0..10_000).map(|number| Bytes::from(format!("/{number}"))));
        while !walk.is_empty() {
            let batch = walk.next_batch();
            assert!((1..=32).contains(&batch.len()), "{}", batch.len());
            let outcomes: Vec<_> = batch.iter().map(|_| ReadOutcome::Missing).collect();
            walk.adapt(&outcomes);
        }
    }
}
