//! Finds the clients that still try to write to a frozen old primary. Once that cluster is a
//! standby, it would accept their writes and locks, and replication would revert them.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::old_primary::client_activity::ClientActivity;
use etcd_syncer_net::client::{Cluster, MemberClients};
use tokio::time::{Instant, sleep};

use crate::context::revision_margins::test_margin;

/// Longer than the 10 s after which Patroni and the kubelet write again.
const QUIET_FOR: Duration = Duration::from_secs(12);
const QUIET_IN_TESTS: Duration = Duration::from_secs(1);
const READ_EVERY: Duration = Duration::from_secs(1);

pub(crate) fn default_quiet_period() -> Duration {
    test_margin().map_or(QUIET_FOR, |_| QUIET_IN_TESTS)
}

/// An observation of a frozen cluster, from a first reading on.
pub(crate) struct RemainingWriters {
    members: MemberClients,
    first: ClientActivity,
    began: Instant,
    quiet_for: Duration,
}

#[derive(Default)]
pub(crate) struct ObservedWriters {
    /// The sentence that reports rejected writes.
    pub(crate) found: Option<String>,
    /// The sentence that explains why writers cannot be ruled out.
    pub(crate) unknown: Option<String>,
    /// The warning about open watches.
    pub(crate) watches: Option<String>,
}

impl RemainingWriters {
    pub(crate) async fn begin(old: &Cluster, quiet_for: Duration) -> Self {
        let members = MemberClients::new(old.endpoints().to_vec(), old.session());
        Self {
            first: ClientActivity::read(&members).await,
            members,
            began: Instant::now(),
            quiet_for,
        }
    }

    /// Returns at the first rejected write, or else once the observation is long enough.
    pub(crate) async fn observe(&self) -> ObservedWriters {
        loop {
            let is_last =
                self.began.elapsed() >= self.quiet_for || self.first.open_watches().is_none();
            let observed = self.compare(&ClientActivity::read(&self.members).await);
            if is_last || observed.found.is_some() {
                return observed;
            }
            sleep(READ_EVERY).await;
        }
    }

    fn compare(&self, now: &ClientActivity) -> ObservedWriters {
        let rejected = now.rejected_since(&self.first).filter(|count| *count > 0);
        // The archive's own watch ends only when the instance has noticed the move.
        let watches = now.open_watches().filter(|count| *count > 0);
        ObservedWriters {
            found: rejected.map(|count| {
                format!(
                    "clients still try to write to the old primary, which has rejected {} within \
                     {} s",
                    pluralize(count, "write"),
                    self.began.elapsed().as_secs().max(1)
                )
            }),
            unknown: now.blind_spot(&self.first).map(|why| {
                format!("cannot tell whether clients still write to the old primary: {why}")
            }),
            watches: watches.map(|count| {
                format!(
                    "open watches on the old primary: {count}. Their clients may keep reading \
                     there, but must not write there after the rejoin"
                )
            }),
        }
    }
}

impl ObservedWriters {
    /// Fails unless writers were ruled out.
    pub(crate) fn require_none(&self) -> Result<(), Fatal> {
        if let Some(found) = &self.found {
            return Err(fatal![
                Cause::Failed,
                "{found}",
                hint = "move those clients to the new primary or stop them, and run this command \
                        again",
                hint = "or pass --force, and they lose their locks and writes"
            ]
            .with_id("clients-left-behind"));
        }
        let Some(unknown) = &self.unknown else {
            return Ok(());
        };
        Err(fatal![
            Cause::Failed,
            "{unknown}",
            hint = "if the site's endpoints lack a member, as after its replacement, add its client \
                    URL",
            hint = "or check yourself that no application is connected to its members, and then \
                    pass --force. A client that remains loses its locks and writes"
        ]
        .with_id("clients-unknown"))
    }
}
