//! The commands that move clients to the standby: `promote` (failover), `switch` (planned
//! switchover), `switch --back` and `drill`. This directory contains their preflight checks, steps
//! and reports; the command line calls them.
//!
//! All writes to the standby's data go through [`crate::replica`]. This module recovers entries
//! from a lost primary, freezes a running one, decides whether it is safe to continue, and reports
//! the impact on clients.

mod abort;
pub(super) mod assessment;
pub mod back;
mod caveats;
mod client_impact;
mod clusters;
pub mod drill;
mod elevated_user;
mod forget;
mod group;
mod hold_leases;
mod hook;
mod open_in_step;
pub mod open_standby;
mod preflight;
mod prepare_switch;
mod promote;
mod promotion_signal;
mod recover_entries;
mod refuse_live_primary;
mod refuse_stray_writes;
mod report;
pub mod step_timings;
mod streams;
mod switch;
mod thaw_lock;
mod wait_for_instance;

pub use abort::abort_promotion;
pub use assessment::Assessment;
pub use caveats::{Caveat, caveats};
pub use client_impact::ClientImpact;
pub use clusters::{Clusters, Handover, RecoveryOptions, replay_unfinished};
pub use drill::drill;
pub use elevated_user::{ElevatedUser, elevated_user};
pub use forget::{check_forget, forget};
pub use group::Group;
pub use hold_leases::hold_leases;
pub use hook::HookReport;
pub use preflight::assess;
pub use prepare_switch::{CatchUpMode, ready_to_switch, switchover_impact};
pub use promote::{failover_impact, promote};
pub use promotion_signal::PromotionSignal;
pub use report::{Forecast, PromotionReport};
pub use streams::{Streams, Wanted, list_of_streams};
pub use switch::switch;
