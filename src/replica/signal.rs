//! How a command and the running process tell each other something through the standby. IO.
//!
//! A signal is a lease without keys under a fixed id. It costs no revision, and ends by itself when
//! its sender dies. Correctness never rests on one.

use super::lock::lease_of;
use super::standby::{Failure, Leases};
use crate::etcd::ids::LeaseId;

/// How long a signal lasts, in seconds.
const TTL: i64 = 5;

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
}

impl Signal {
    fn lease(self, stream: &str) -> LeaseId {
        // No stream has such a name.
        lease_of(&match self {
            Self::Hurry => format!("{stream}\0hurry"),
            Self::Watching => format!("{stream}\0watching"),
            Self::Poll => format!("{stream}\0poll"),
            Self::Busy => format!("{stream}\0busy"),
        })
    }

    /// Keeps it up; false if it was lowered.
    pub async fn renew(self, standby: &mut impl Leases, stream: &str) -> Result<bool, Failure> {
        let ttls = standby.renew(&[self.lease(stream)]).await?;
        Ok(ttls.iter().any(Option::is_some))
    }

    /// Raises it for the next few seconds.
    pub async fn raise(self, standby: &mut impl Leases, stream: &str) -> Result<(), Failure> {
        let lease = self.lease(stream);
        match standby.grant(&[(lease, TTL)]).await.pop() {
            Some(Err(Failure::Already(_))) => standby.renew(&[lease]).await.map(drop),
            granted => granted.unwrap_or(Ok(())),
        }
    }

    pub async fn is_raised(self, standby: &mut impl Leases, stream: &str) -> Result<bool, Failure> {
        standby.is_granted(self.lease(stream)).await
    }

    pub async fn lower(self, standby: &mut impl Leases, stream: &str) -> Result<(), Failure> {
        standby.revoke(&[self.lease(stream)]).await
    }
}
