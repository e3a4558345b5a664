//! The lag and the time without contact up to which a standby counts as in sync. Pure.

use std::time::Duration;

/// A standby that lags by more is not in sync: those writes exist only in the primary.
pub(super) const LAG_MAX: Duration = Duration::from_secs(2);

/// The primary counts as lost after this long without contact. By default a leader sends a
/// heartbeat every 100 ms, and a watch hears from the primary once a second.
pub(super) const CONTACT_LOST_AFTER: Duration = Duration::from_secs(5);
