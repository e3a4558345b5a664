//! Groups events into whole revisions, and finds the revisions that are missing. Pure.

use itertools::Itertools as _;
use xxhash_rust::xxh3::Xxh3Default;

use crate::client::Failure;
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{ClusterId, Revision};
use crate::etcd::pb::storagepb::KeyValue;
use crate::exit::{Exit, Fatal};
use crate::text::{Command, Message, ToMessage, message};

/// Memory that a revision and an event take beside keys and values until they are written.
const REVISION_BYTES: usize = 2_000;
const EVENT_BYTES: usize = 200;

/// Why a watch does not go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Interruption {
    #[error("the primary does not answer at --primary-endpoints: {0}")]
    Lost(String),
    #[error(
        "the primary serves reads, but a watch does not open ({0}): restart a proxy in between, or \
         set --primary-endpoints to the members themselves"
    )]
    NoWatch(String),
    #[error("the primary refuses: {0}")]
    Refused(String),
    #[error("cannot copy the primary to a file: {0}")]
    File(String),
    #[error("cannot get a snapshot of the primary: {0}")]
    Snapshot(String),
    #[error(
        "--primary-endpoints show only a part of the cluster's keys, as grpc-proxy does with \
         --namespace: {0}"
    )]
    Namespace(String),
    #[error("the watch is closed until the standby has caught up: --receive-bytes-max is used up")]
    Full,
    #[error(
        "the watch skipped from revision {last} to {next}, as etcd before 3.4.31 and 3.5.13 does after a compaction"
    )]
    Gap { last: Revision, next: Revision },
    /// Only a copy of the primary brings the standby up to date.
    #[error("{0}")]
    Compare(String),
    #[error("{}", self.to_message())]
    NewHistory(String),
    #[error(
        "--primary-endpoints belong to cluster {found}, but the stream's primary is {expected}"
    )]
    OtherCluster {
        found: ClusterId,
        expected: ClusterId,
    },
}

impl ToMessage for Interruption {
    fn to_message(&self) -> Message {
        let Self::NewHistory(evidence) = self else {
            return Message::plain(self);
        };
        message![
            "the primary has another history than the standby, as after a restore from a backup: \
             {evidence}. The standby stays as it is; ",
            Command::syncer("resync"),
            " makes it the copy of the new history"
        ]
    }
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        if failure.is_denied() {
            return Self::Refused(
                "--primary-user has lost its right to read the watched keys: grant it again"
                    .to_owned(),
            );
        }
        let reason = failure.reason().to_owned();
        if matches!(failure, Failure::Refused(_)) {
            Self::Refused(reason)
        } else {
            Self::Lost(reason)
        }
    }
}

impl From<Interruption> for Fatal {
    fn from(interruption: Interruption) -> Self {
        Self::new(Exit::Failed, interruption)
    }
}

impl From<std::io::Error> for Interruption {
    fn from(error: std::io::Error) -> Self {
        Self::File(error.to_string())
    }
}

/// The events of one revision. None if a watched prefix has not changed up to there.
pub(super) struct Revised {
    pub(super) revision: Revision,
    pub(super) events: Vec<KeyValue>,
}

impl Revised {
    pub(super) fn bytes(&self) -> usize {
        let events = self
            .events
            .iter()
            .map(|event| EVENT_BYTES + event.key.len() + event.value.len());
        REVISION_BYTES + events.sum::<usize>()
    }

    /// Independent of the order of events. Values are left to the keyed digests of the ledger.
    pub(super) fn fingerprint(&self) -> Fingerprint {
        let hashes = self.events.iter().map(|event| {
            let mut hash = Xxh3Default::new();
            hash.update(&event.key);
            hash.update(&event.version.to_be_bytes());
            hash.digest()
        });
        Fingerprint(hashes.fold(0, u64::wrapping_add))
    }
}

/// The revisions of one watch.
pub(super) struct Sequence {
    /// Everything up to here has arrived.
    pub(super) last: Revision,
    /// The watch started at `last`, whose events come again unless they are compacted.
    pub(super) repeats: bool,
    /// All keys are watched, so no revision may be missing.
    pub(super) is_dense: bool,
}

impl Sequence {
    /// The new revisions of a response. Etcd before 3.4.25 and 3.5.8 may send old ones again.
    pub(super) fn accept(&mut self, events: Vec<KeyValue>) -> Result<Vec<Revised>, Interruption> {
        let mut revisions = Vec::new();
        for (revision, events) in &events
            .into_iter()
            .chunk_by(|event| Revision(event.mod_revision))
        {
            if revision < self.last || (revision == self.last && !self.repeats) {
                continue;
            }
            if self.is_dense && revision.0 - 1 > self.last.0 {
                return Err(Interruption::Gap {
                    last: self.last,
                    next: revision,
                });
            }
            (self.last, self.repeats) = (revision, false);
            revisions.push(Revised {
                revision,
                events: events.collect(),
            });
        }
        Ok(revisions)
    }

    /// A watched prefix is known to have no further event up to `revision`.
    pub(super) fn skip_to(&mut self, revision: Revision) -> Option<Revised> {
        (!self.is_dense && revision > self.last).then(|| {
            (self.last, self.repeats) = (revision, false);
            Revised {
                revision,
                events: Vec::new(),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepted(is_dense: bool, responses: &[&[i64]]) -> Result<Vec<(i64, usize)>, Interruption> {
        let mut sequence = Sequence {
            last: Revision(5),
            repeats: true,
            is_dense,
        };
        let mut all = Vec::new();
        for response in responses {
            let events = response.iter().map(|&mod_revision| KeyValue {
                mod_revision,
                ..KeyValue::default()
            });
            all.extend(sequence.accept(events.collect())?);
        }
        Ok(all
            .iter()
            .map(|one| (one.revision.0, one.events.len()))
            .collect())
    }

    #[test]
    fn each_revision_comes_once_and_whole() {
        assert_eq!(
            accepted(true, &[&[5, 5, 6], &[5, 6, 7, 7], &[7]]),
            Ok(vec![(5, 2), (6, 1), (7, 2)])
        );
        assert_eq!(accepted(true, &[&[6]]), Ok(vec![(6, 1)]));
    }

    #[test]
    fn only_a_prefix_may_skip_revisions() {
        let gap = |last, next| {
            Err(Interruption::Gap {
                last: Revision(last),
                next: Revision(next),
            })
        };
        assert_eq!(accepted(true, &[&[7]]), gap(5, 7));
        assert_eq!(accepted(true, &[&[5], &[6, 8]]), gap(6, 8));
        assert_eq!(accepted(false, &[&[7, 9]]), Ok(vec![(7, 1), (9, 1)]));
    }
}
