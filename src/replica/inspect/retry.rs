//! Retries requests to a standby that is unavailable before the first write.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::backoff::Backoff;

use super::error::ContactError;
use crate::standby::Standby;

const FIRST_WAIT: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// Backoff for an unavailable standby, which logs each new error only once.
#[derive(Debug)]
pub(crate) struct StandbyRetry {
    backoff: Backoff,
    last_message: String,
}

impl Default for StandbyRetry {
    fn default() -> Self {
        Self { backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT), last_message: String::new() }
    }
}

impl StandbyRetry {
    /// The delay before the next attempt, or an error if retrying cannot help.
    pub(crate) fn after<S: Standby>(
        &mut self,
        error: ContactError,
        standby: &mut S,
        mut show: impl FnMut(Message),
    ) -> Result<Duration, Fatal> {
        if let Some(cause) = error.cause() {
            return Err(Fatal::new(cause, error));
        }
        let what = message![
            error,
            hint = "check that the standby is running and reachable at --standby-endpoints"
        ];
        if self.is_new_message(&what) {
            tracing::warn!("{what}");
        }
        show(what);
        standby.try_another_endpoint();
        Ok(self.backoff.next_wait())
    }

    /// True if `what` differs from the previous message.
    pub(crate) fn is_new_message(&mut self, what: &str) -> bool {
        let is_new = self.last_message != what;
        what.clone_into(&mut self.last_message);
        is_new
    }
}
