//! The rules for when the lock counts as held, and when a waiting instance may take it. Pure.

use std::time::Duration;

use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Holder};
use tokio::time::Instant;

/// Whether a lock with this many whole seconds left has missed a renewal. A holder renews after a
/// third of the TTL, so at least half of it always remains.
pub(super) fn has_missed_renewal(seconds_left: i64, ttl: i64) -> bool {
    seconds_left < ttl / 2
}

/// The validity of an acquired lock. Another instance may acquire it one TTL after the last
/// renewal. All instances use the same lease id, so a later renewal would succeed, but extend that
/// instance's lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldLock {
    /// When the last successful grant or renewal was sent.
    renewed: Instant,
    ttl: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lost {
    #[error("the standby did not renew the lock's lease within {0:?}")]
    Late(Duration),
    #[error("the lock's lease expired or was revoked in the standby")]
    Ended,
}

impl HeldLock {
    /// `sent` is when the successful request was sent.
    pub(super) fn new(sent: Instant, ttl: Duration) -> Self {
        Self { renewed: sent, ttl }
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn renew_at(&self) -> Instant {
        self.renewed + self.ttl / 3
    }

    /// The deadline for a request sent at `sent`, after which another member is tried.
    pub(super) fn response_deadline(&self, sent: Instant) -> Instant {
        (sent + self.ttl / 3).min(self.ends_at())
    }

    /// The lock counts as lost from this time on, even if a later renewal succeeds.
    pub(super) fn ends_at(&self) -> Instant {
        self.renewed + self.ttl
    }

    /// Fails if the lock may have expired.
    pub(super) fn check(&self, now: Instant) -> Result<(), Lost> {
        if now < self.ends_at() { Ok(()) } else { Err(Lost::Late(self.ttl)) }
    }

    /// Applies the result of a renewal that was sent at `sent` and completed at `now`. `ttl` is
    /// `None` if the lease does not exist.
    pub(super) fn renewed(
        self,
        sent: Instant,
        now: Instant,
        ttl: Option<Duration>,
    ) -> Result<Self, Lost> {
        self.check(now)?;
        ttl.map(|ttl| Self::new(sent, ttl)).ok_or(Lost::Ended)
    }
}

/// The result of probing the other instances' peer ports. Only the lock's holder listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PortState {
    Listening,
    /// Every host refused the connection.
    Closed,
    /// At least one host is unreachable.
    Unknown,
}

/// The state of an instance that is waiting for the lock.
#[derive(Debug)]
pub(super) struct LockWaiter {
    replica: u64,
    /// The checkpoint's writer id at the last poll.
    writer: Option<u64>,
    /// Whether another instance was seen listening, and has not been seen to close its port since.
    has_listened: bool,
    /// The number of consecutive probes that found all ports closed.
    closed: u32,
}

/// After a restart, this many probes with closed ports show that this instance's own earlier lock
/// is abandoned. If other instances are running, they take it over sooner.
const PROBES_FOR_OWN_LOCK: u32 = 5;

impl LockWaiter {
    pub(super) fn new(replica: u64) -> Self {
        Self { replica, writer: None, has_listened: false, closed: 0 }
    }

    /// True if a process without the lock (a replay, a resync or a promotion) has taken over the
    /// stream since the last call.
    pub(super) fn has_command_taken_over(&mut self, checkpoint: Option<&Checkpoint>) -> bool {
        let before = std::mem::replace(&mut self.writer, checkpoint.map(|found| found.writer));
        let holder = checkpoint.map(|found| found.holder.as_ref());
        holder == Some(None) && before.is_some() && before != self.writer
    }

    /// Whether the holder of a taken lock has exited. `last` is the last holder that wrote the
    /// checkpoint, which need not be the current one.
    pub(super) fn has_holder_exited(&mut self, last: Option<&Holder>, seen: PortState) -> bool {
        self.closed = match seen {
            PortState::Closed => self.closed + 1,
            PortState::Listening | PortState::Unknown => 0,
        };
        if seen == PortState::Listening {
            self.has_listened = true;
        }
        // The holder was listening, and has stopped.
        if seen == PortState::Closed && std::mem::take(&mut self.has_listened) {
            return true;
        }
        let ours = last.filter(|last| last.replica == self.replica);
        ours.is_some_and(|ours| {
            let probes_needed = if ours.others.is_empty() { 1 } else { PROBES_FOR_OWN_LOCK };
            self.closed >= probes_needed
        })
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::ClusterId;
    use etcd_syncer_model::pipeline::scope::Prefixes;

    use super::*;

    const TTL: Duration = Duration::from_secs(5);

    #[test]
    fn a_lock_is_lost_one_ttl_after_its_last_renewal() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let held = HeldLock::new(at(0), TTL);
        assert!(held.renew_at() < at(2));
        assert_eq!(held.check(at(4)), Ok(()));
        assert_eq!(held.check(at(5)), Err(Lost::Late(TTL)));
        // A renewal counts from the time at which it was sent.
        let held = held.renewed(at(2), at(4), Some(TTL)).unwrap();
        assert_eq!(held.ends_at(), at(7));
        assert_eq!(held.renewed(at(3), at(4), None).unwrap_err(), Lost::Ended);
        let late = held.renewed(at(6), at(8), Some(TTL)).unwrap_err();
        assert_eq!(late, Lost::Late(TTL), "it may be another's");
    }

    #[test]
    fn a_lock_that_is_renewed_in_time_is_never_unattended() {
        for ttl in 2..100 {
            assert!(!has_missed_renewal(ttl * 2 / 3, ttl), "{ttl}");
            assert!(has_missed_renewal(0, ttl), "{ttl}");
        }
    }

    fn written(writer: u64, replica: Option<u64>) -> Checkpoint {
        let holder = replica.map(|replica| Holder {
            replica,
            url: String::new(),
            since: 0,
            others: Vec::new(),
        });
        Checkpoint {
            writer,
            holder,
            ..Checkpoint::initial(ClusterId(1), [0; 32], Prefixes::default())
        }
    }

    #[test]
    fn waiter_gives_up_only_if_a_command_takes_over() {
        let us = 1;
        let other = 2;
        let old = written(10, None);
        let theirs = written(11, Some(other));
        let replay = written(13, None);
        type Look<'a> = (Option<&'a Checkpoint>, bool);
        let cases: &[(&str, &[Look<'_>])] = &[
            ("an empty standby", &[(None, false)]),
            (
                "another one begins",
                &[(None, false), (Some(&theirs), false), (Some(&theirs), false)],
            ),
            (
                "what a replay left",
                &[(Some(&old), false), (Some(&old), false), (Some(&old), false)],
            ),
            (
                "a replay takes the stream from a replica",
                &[(Some(&theirs), false), (Some(&replay), true)],
            ),
        ];
        for (name, observations) in cases {
            let mut line = LockWaiter::new(us);
            for (checkpoint, expected) in *observations {
                assert_eq!(line.has_command_taken_over(*checkpoint), *expected, "{name}");
            }
        }
    }

    #[test]
    fn holder_counts_as_exited_once_its_peer_port_closes() {
        use PortState::{Closed, Listening, Unknown};
        let holder = |replica, others: &[&str]| {
            let others = others.iter().map(|url| (*url).to_owned()).collect();
            let holder = written(1, Some(replica)).holder;
            holder.map(|holder| Holder { others, ..holder })
        };
        let us = 1;
        let other = 2;
        type Case<'a> = (&'a str, Option<Holder>, &'a [PortState], Option<usize>);
        let cases: &[Case<'_>] = &[
            ("it ended", holder(other, &["us"]), &[Listening, Closed], Some(1)),
            ("before it wrote", holder(us, &["other"]), &[Listening, Closed], Some(1)),
            ("nobody has written", None, &[Listening, Closed], Some(1)),
            ("only once", holder(other, &["us"]), &[Closed; 9], None),
            ("its host is gone", holder(other, &["us"]), &[Listening, Unknown, Unknown], None),
            ("we are alone", holder(us, &[]), &[Closed], Some(0)),
            ("we are started again", holder(us, &["other"]), &[Closed; 9], Some(4)),
            (
                "and the other one is faster",
                holder(us, &["other"]),
                &[Closed, Closed, Closed, Closed, Listening, Listening],
                None,
            ),
            ("nobody can tell", holder(us, &["other"]), &[Unknown; 9], None),
        ];
        for (name, last, seen, expected) in cases {
            let mut line = LockWaiter::new(us);
            let mut seen = seen.iter();
            let ended = seen.position(|seen| line.has_holder_exited(last.as_ref(), *seen));
            assert_eq!(ended, *expected, "{name}");
        }
    }
}
