//! Groups watch events into whole revisions and detects missing revisions. Also defines the error
//! type of the watch source. Pure.

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{ClusterId, Revision};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Command, Message, ToMessage, message};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Failure;
use itertools::Itertools as _;
use xxhash_rust::xxh3::Xxh3Default;

/// Memory overhead of a buffered revision and of each event, excluding keys and values.
const REVISION_BYTES: usize = 2_000;
const EVENT_BYTES: usize = 200;

/// Why a watch cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum Interruption {
    Unreachable(Message),
    NoWatch(Message),
    Refused(Message),
    File(Message),
    Snapshot(Message),
    Namespace(Message),
    /// The primary has enabled auth, and the standby has yet to follow.
    AuthEnabled,
    BufferFull,
    Gap {
        last: Revision,
        next: Revision,
    },
    /// Only a full copy of the primary can bring the standby up to date.
    NeedsCopy(Message),
    NewHistory(Message),
    OtherCluster {
        found: ClusterId,
        expected: ClusterId,
    },
}

/// The identifier of a failed request is dropped, because it would replace the one by which scripts
/// know an interruption in the status.
impl ToMessage for Interruption {
    fn to_message(&self) -> Message {
        match self {
            Self::Unreachable(why) => {
                message!["the primary does not respond at --primary-endpoints: ", why].without_id()
            }
            Self::NoWatch(why) => message![
                "the primary serves reads, but a watch does not open (",
                why,
                ")",
                hint = "restart any proxy in between, or set --primary-endpoints to the members' \
                        own URLs"
            ]
            .with_id("watch-not-opened"),
            Self::Refused(why) => message!["the primary rejected a request: ", why].without_id(),
            Self::File(why) => message!["cannot copy the primary to a file: ", why],
            Self::Snapshot(why) => {
                message!["cannot get a snapshot of the primary: ", why].without_id()
            }
            Self::Namespace(why) => message![
                "--primary-endpoints exposes only part of the cluster's keys, as grpc-proxy does \
                 with --namespace: ",
                why
            ],
            Self::AuthEnabled => message!["the primary has enabled auth"],
            Self::BufferFull => message![
                "the watch is closed until the standby catches up: the buffer has reached \
                 --receive-bytes-max"
            ],
            Self::Gap { last, next } => message![
                "the watch skipped from revision {last} to {next}, as etcd before 3.4.31 and \
                 3.5.13 does after a compaction"
            ],
            Self::NeedsCopy(why) => why.clone(),
            Self::NewHistory(evidence) => message![
                "the primary has a different history than the standby, as after a restore from a \
                 backup: ",
                evidence,
                "; the standby is left unchanged",
                hint = "promote the standby, or run ",
                Command::syncer("resync"),
                " to overwrite the standby with the primary's new history"
            ],
            Self::OtherCluster { found, expected } => message![
                "--primary-endpoints points to cluster {found}, but the stream's primary is \
                 {expected}"
            ],
        }
    }
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        if failure.is_permission_denied() {
            return Self::Refused(message![
                "--primary-user no longer has permission to read the watched keys",
                hint = "grant the permission again"
            ]);
        }
        let reason = failure.detail();
        if matches!(failure, Failure::Refused(_)) {
            Self::Refused(reason)
        } else {
            Self::Unreachable(reason)
        }
    }
}

impl From<Interruption> for Fatal {
    fn from(interruption: Interruption) -> Self {
        Self::new(Cause::Failed, interruption)
    }
}

impl From<std::io::Error> for Interruption {
    fn from(error: std::io::Error) -> Self {
        Self::File(error.to_message())
    }
}

/// The events of one revision. Empty if the revision only marks the progress of a prefix watch.
pub(super) struct RevisionEvents {
    pub(super) revision: Revision,
    pub(super) events: Vec<KeyValue>,
}

impl RevisionEvents {
    pub(super) fn touches(&self, scope: &Scope) -> bool {
        self.events.iter().any(|event| scope.contains(&event.key))
    }

    pub(super) fn bytes(&self) -> usize {
        let events =
            self.events.iter().map(|event| EVENT_BYTES + event.key.len() + event.value.len());
        REVISION_BYTES + events.sum::<usize>()
    }

    /// Independent of the order of events. Omits values, which the ledger's keyed digests cover.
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

/// Checks the order and continuity of the revisions that one watch delivers.
pub(super) struct RevisionSequence {
    /// All revisions up to this one have arrived.
    pub(super) last: Revision,
    /// The watch started at `last`, so etcd resends that revision's events unless they are
    /// compacted.
    pub(super) repeats: bool,
    /// All keys are watched. Every revision has at least one event, so no revision may be missing.
    pub(super) is_dense: bool,
}

impl RevisionSequence {
    /// Returns the new revisions in a response. etcd never splits a revision over unfragmented
    /// responses, but before 3.4.25 and 3.5.8 it may resend old revisions.
    pub(super) fn accept(
        &mut self,
        events: Vec<KeyValue>,
    ) -> Result<Vec<RevisionEvents>, Interruption> {
        let mut revisions = Vec::new();
        for (revision, events) in &events.into_iter().chunk_by(|event| Revision(event.mod_revision))
        {
            if revision < self.last || (revision == self.last && !self.repeats) {
                continue;
            }
            if self.is_dense && revision.0 - 1 > self.last.0 {
                return Err(Interruption::Gap { last: self.last, next: revision });
            }
            self.last = revision;
            self.repeats = false;
            revisions.push(RevisionEvents { revision, events: events.collect() });
        }
        Ok(revisions)
    }

    /// Records that the watched prefix has no further event up to `revision`.
    pub(super) fn skip_to(&mut self, revision: Revision) -> Option<RevisionEvents> {
        (!self.is_dense && revision > self.last).then(|| {
            self.last = revision;
            self.repeats = false;
            RevisionEvents { revision, events: Vec::new() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepted(is_dense: bool, responses: &[&[i64]]) -> Result<Vec<(i64, usize)>, Interruption> {
        let mut sequence = RevisionSequence { last: Revision(5), repeats: true, is_dense };
        let mut all = Vec::new();
        for response in responses {
            let events = response
                .iter()
                .map(|&mod_revision| KeyValue { mod_revision, ..KeyValue::default() });
            all.extend(sequence.accept(events.collect())?);
        }
        Ok(all.iter().map(|group| (group.revision.0, group.events.len())).collect())
    }

    #[test]
    fn each_revision_is_delivered_once_and_complete() {
        assert_eq!(
            accepted(true, &[&[5, 5, 6], &[5, 6, 7, 7], &[7]]),
            Ok(vec![(5, 2), (6, 1), (7, 2)])
        );
        assert_eq!(accepted(true, &[&[6]]), Ok(vec![(6, 1)]));
    }

    #[test]
    fn only_a_prefix_may_skip_revisions() {
        let gap =
            |last, next| Err(Interruption::Gap { last: Revision(last), next: Revision(next) });
        assert_eq!(accepted(true, &[&[7]]), gap(5, 7));
        assert_eq!(accepted(true, &[&[5], &[6, 8]]), gap(6, 8));
        assert_eq!(accepted(false, &[&[7, 9]]), Ok(vec![(7, 1), (9, 1)]));
    }
}
