//! How a command and the running process tell each other something through the standby. IO.
//!
//! A signal is a lease without keys under a fixed id. It costs no revision, and ends by itself when
//! its sender dies. Correctness never rests on one.

use super::lock::lease_of;
use super::standby::{Failure, Leases};
use crate::etcd::ids::LeaseId;

/// How long a signal lasts, in seconds.
const TTL: i64 = 5;
/// The same for [`Signal::LeaderContact`], whose end a promotion may have to wait for.
const CONTACT_TTL: i64 = 2;

#[derive(Clone, Copy, Debug)]
pub enum Signal {
    /// From `promote` or `switch`: write the backlog now, even if that merges revisions.
    Hurry,
    /// The answer of a process that has more to write, though the checkpoint may stand still.
    Busy,
    /// From a process that follows by a watch, while the checkpoint is still the learner's.
    Watching,
    /// From `check` or `switch` to a watch, which lowers it after it has polled the users.
    Poll,
    /// From an instance, while a leader of the primary is heard and the primary is not frozen.
    LeaderContact,
    /// From `promote` or `switch`, while the command runs: `run` must not exit meanwhile.
    Promoting,
    /// From the one instance that is freezing the old primary.
    Freezing,
}

impl Signal {
    #[must_use]
    pub fn lease(self, stream: &str) -> LeaseId {
        // No stream has such a name.
        lease_of(&match self {
            Self::Hurry => format!("{stream}\0hurry"),
            Self::Watching => format!("{stream}\0watching"),
            Self::Poll => format!("{stream}\0poll"),
            Self::Busy => format!("{stream}\0busy"),
            Self::LeaderContact => format!("{stream}\0leader-contact"),
            Self::Promoting => format!("{stream}\0promoting"),
            Self::Freezing => format!("{stream}\0freezing"),
        })
    }

    /// Keeps it up; false if it was lowered.
    pub async fn renew(self, standby: &mut impl Leases, stream: &str) -> Result<bool, Failure> {
        let ttls = standby.renew(&[self.lease(stream)]).await?;
        Ok(ttls.iter().any(Option::is_some))
    }

    /// Raises it for the next few seconds.
    pub async fn raise(self, standby: &mut impl Leases, stream: &str) -> Result<(), Failure> {
        if !self.claim(standby, stream).await? {
            self.renew(standby, stream).await?;
        }
        Ok(())
    }

    /// Raises the signal unless it is raised already; true if this call raised it.
    pub async fn claim(self, standby: &mut impl Leases, stream: &str) -> Result<bool, Failure> {
        let ttl = match self {
            Self::LeaderContact => CONTACT_TTL,
            Self::Hurry
            | Self::Busy
            | Self::Watching
            | Self::Poll
            | Self::Promoting
            | Self::Freezing => TTL,
        };
        match standby.grant(&[(self.lease(stream), ttl)]).await.pop() {
            Some(Err(Failure::Already(_))) => Ok(false),
            granted => granted.unwrap_or(Ok(())).map(|()| true),
        }
    }

    /// For a signal that stays raised for long: a renewal costs the standby no raft entry.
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
