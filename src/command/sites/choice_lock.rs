//! Keeps `rejoin` from overwriting a site while `promote --as-is` makes that site the primary. IO.
//!
//! The two commands write their records to different clusters, so no transaction can order them.
//! The lock is a lease in the other site, because a frozen site grants none.

use std::time::Duration;

use crate::client::{Cluster, Failure};
use crate::command::held_signals::HeldSignals;
use crate::exit::{Cause, Fatal};
use crate::replica::Signal;
use crate::text::message;

/// The lock of a killed command expires within this time.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Fails with [`Cause::ConcurrentMove`] if another command keeps the lock.
pub(crate) async fn lock_choice(cluster: &Cluster, stream: &str) -> Result<HeldSignals, Fatal> {
    match HeldSignals::acquire(cluster, stream, Signal::Choosing, &[], WAIT_MAX).await {
        Err(Failure::AlreadyDone(_)) => {
            let text = message![
                "another command is changing the roles",
                hint = "wait for it, or stop it"
            ];
            Err(Fatal::new(Cause::ConcurrentMove, text))
        }
        held => held.map_err(|failure| cluster.fatal("lock the roles in", &failure)),
    }
}
