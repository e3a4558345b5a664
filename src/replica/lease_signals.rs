//! Signals that commands and running instances exchange through the standby.
//!
//! A signal is a lease with a fixed id and no keys. It creates no revision, and expires if its
//! sender dies. Writing each change exactly once never depends on a signal, only on the guard of
//! each transaction. The safety of a move does: for example, `LeaderContact` makes `promote` refuse
//! a split brain, and `Freezing` and `Choosing` are locks.

use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};

use crate::standby::{Failure, Leases, lock_lease_id};

/// A signal's TTL in seconds.
const TTL: i64 = 5;
/// The TTL of the signals about the leader. Shorter, because a promotion may have to wait for one
/// to expire.
const CONTACT_TTL: i64 = 2;
/// A failover must still find this signal if the instance was lost with the primary.
const READERS_TTL: i64 = 3_600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseSignal {
    /// From `promote` or `switch`: write the backlog now, even if that merges revisions.
    Hurry,
    /// An instance's reply that it has more to write, even if the checkpoint is not advancing.
    Busy,
    /// From an instance that replicates through a watch while the checkpoint is still the
    /// learner's.
    Watching,
    /// From `check` or `switch` to a watch source, which lowers it after polling the users.
    Poll,
    /// From an instance, while it has contact with the primary's leader and the primary is not
    /// frozen.
    LeaderContact,
    /// Accompanies `LeaderContact`, and names the learner that has the contact. The checkpoint of
    /// an idle, aligned standby does not record it yet.
    Learner(MemberId),
    /// From an instance that has lost the leader, and has written every committed entry.
    Drained,
    /// From an instance that has lost the leader, with the Unix time at which the standby was last
    /// in sync. The stored time of an idle primary is much older.
    LastInSync(u32),
    /// From such an instance, with the lower half of a revision of the primary that the standby
    /// lacks.
    PrimaryRevision(u32),
    /// From `promote` or `switch` while the command is running.
    Promoting,
    /// From `switch`, before the freeze: grant the standby's roles their write permissions.
    Writable,
    /// From the single process that may freeze or unfreeze the old primary.
    Freezing,
    /// From `rejoin`, while the old primary is unfrozen and has no checkpoint yet.
    Rejoining,
    /// From `promote` or `switch` after the opening. An instance lowers it once it renews the
    /// leases of clients that stay on the old primary.
    Guard,
    /// From the single `rejoin` or `promote --as-is` that decides what becomes of the other site.
    Choosing,
    /// From `remove`, which deletes the stream's records on purpose.
    Removing,
    /// From an instance that has found keys in the primary's v2 API.
    V2Keys,
    /// From an instance: the standby was in sync after this member had opened so many watch
    /// streams. Their clients have seen no write that a failover loses.
    Readers { member: MemberId, started_at: u64, streams: u64 },
}

impl LeaseSignal {
    pub fn lease(self, stream: &str) -> LeaseId {
        // Stream names contain no NUL, so these ids do not collide with a stream's lock.
        lock_lease_id(&match self {
            Self::Hurry => format!("{stream}\0hurry"),
            Self::Watching => format!("{stream}\0watching"),
            Self::Poll => format!("{stream}\0poll"),
            Self::Busy => format!("{stream}\0busy"),
            Self::LeaderContact => format!("{stream}\0leader-contact"),
            Self::Learner(member) => return with_value(stream, "learner", member.0),
            Self::LastInSync(time) => return with_value(stream, "last-in-sync", time.into()),
            Self::PrimaryRevision(low) => return with_value(stream, "revision", low.into()),
            Self::Drained => format!("{stream}\0drained"),
            Self::Promoting => format!("{stream}\0promoting"),
            Self::Writable => format!("{stream}\0writable"),
            Self::Freezing => format!("{stream}\0freezing"),
            Self::Rejoining => format!("{stream}\0rejoining"),
            Self::Choosing => format!("{stream}\0choosing"),
            Self::Guard => format!("{stream}\0guard"),
            Self::Removing => format!("{stream}\0forgetting"),
            Self::V2Keys => format!("{stream}\0v2-keys"),
            Self::Readers { member, started_at, streams } => {
                format!("{stream}\0readers\0{member}\0{started_at}\0{streams}")
            }
        })
    }

    /// The highest value of this `signal` among the standby's `leases`.
    pub fn value_of(signal: fn(u32) -> Self, leases: &[LeaseId], stream: &str) -> Option<u32> {
        let base = signal(0).lease(stream);
        let values = leases.iter().map(|lease| u32::try_from(lease.0 ^ base.0));
        values.flatten().max()
    }

    /// Renews the signal. False if it is not raised.
    pub async fn renew(self, standby: &mut impl Leases, stream: &str) -> Result<bool, Failure> {
        let ttls = standby.renew(&[self.lease(stream)]).await?;
        Ok(ttls.iter().any(Option::is_some))
    }

    /// Raises or renews the signal for one TTL.
    pub async fn raise(self, standby: &mut impl Leases, stream: &str) -> Result<(), Failure> {
        if !self.claim(standby, stream).await? {
            self.renew(standby, stream).await?;
        }
        Ok(())
    }

    /// Raises the signal unless it is already raised. True if this call raised it.
    pub async fn claim(self, standby: &mut impl Leases, stream: &str) -> Result<bool, Failure> {
        let ttl = match self {
            Self::LeaderContact
            | Self::Learner(_)
            | Self::Drained
            | Self::LastInSync(_)
            | Self::PrimaryRevision(_) => CONTACT_TTL,
            Self::Hurry
            | Self::Busy
            | Self::Watching
            | Self::Poll
            | Self::Promoting
            | Self::Writable
            | Self::Freezing
            | Self::Rejoining
            | Self::Choosing
            | Self::Removing
            | Self::V2Keys
            | Self::Guard => TTL,
            Self::Readers { .. } => READERS_TTL,
        };
        match standby.grant(&[(self.lease(stream), ttl)]).await.pop() {
            Some(Err(Failure::AlreadyDone(_))) => Ok(false),
            granted => granted.unwrap_or(Ok(())).map(|()| true),
        }
    }

    /// Like `raise`, but tries a renewal first, which costs the standby no raft entry. For signals
    /// that stay raised for long.
    pub async fn keep(self, standby: &mut impl Leases, stream: &str) -> Result<(), Failure> {
        if !self.renew(standby, stream).await? {
            self.claim(standby, stream).await?;
        }
        Ok(())
    }

    pub async fn is_raised(self, standby: &mut impl Leases, stream: &str) -> Result<bool, Failure> {
        standby.is_granted(self.lease(stream)).await
    }

    pub async fn lower(self, standby: &mut impl Leases, stream: &str) -> Result<(), Failure> {
        standby.revoke(&[self.lease(stream)]).await
    }
}

/// The upper half of the id identifies the signal in a list of leases. The lower half carries as
/// much of `value` as fits.
fn with_value(stream: &str, name: &str, value: u64) -> LeaseId {
    let base = lock_lease_id(&format!("{stream}\0{name}"));
    LeaseId(base.0 ^ (value & u64::from(u32::MAX)).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_contact_is_found_among_other_leases() {
        let mut leases = vec![
            LeaseId(7),
            LeaseSignal::Drained.lease("s"),
            LeaseSignal::LastInSync(1_900_000_000).lease("another stream"),
        ];
        assert_eq!(LeaseSignal::value_of(LeaseSignal::LastInSync, &leases, "s"), None);
        leases.push(LeaseSignal::LastInSync(1_800_000_000).lease("s"));
        assert_eq!(
            LeaseSignal::value_of(LeaseSignal::LastInSync, &leases, "s"),
            Some(1_800_000_000)
        );
    }
}
