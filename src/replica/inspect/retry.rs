//! Retries requests to a standby that is unavailable before the first write.

use std::time::Duration;

use super::error::ContactError;
use crate::etcd::backoff::Backoff;
use crate::exit::Fatal;
use crate::standby::Standby;
use crate::text::{Message, message};

const FIRST_WAIT: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// Backoff for an unavailable standby, which logs each new error only once.
#[derive(Debug)]
pub(in crate::replica) struct StandbyRetry {
    backoff: Backoff,
    last_message: String,
}

impl Default for StandbyRetry {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
            last_message: String::new(),
        }
    }
}

impl StandbyRetry {
    /// The delay before the next attempt, or an error if retrying cannot help.
    pub(in crate::replica) fn after<S: Standby>(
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
    pub(in crate::replica) fn is_new_message(&mut self, what: &str) -> bool {
        let is_new = self.last_message != what;
        what.clone_into(&mut self.last_message);
        is_new
    }
}
