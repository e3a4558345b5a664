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
mod beyond_primary;
mod beyond_scope;
mod caveat;
mod caveats;
mod client_impact;
mod clusters;
mod deadline;
pub mod drill;
mod elevated_user;
mod forget;
mod group;
mod hold_leases;
mod hook;
mod inspect;
mod leased_size;
mod left_behind;
mod move_clients;
pub mod open_standby;
mod preflight;
mod prepare_switch;
mod promote;
mod promotion_signal;
mod recover_entries;
mod refuse_live_primary;
mod refuse_stray_writes;
mod report;
mod roll_back;
mod run_move;
mod step;
pub mod step_timings;
mod streams;
mod switch;
mod take_over;
mod thaw_lock;
mod wait_for_instance;

pub use assessment::{Assessment, UNGUARDED_WARNING};
pub use caveat::Caveat;
pub use client_impact::ClientImpact;
pub use clusters::{Clusters, Handover, Margins, RecoveryOptions, Surroundings, replay_unfinished};
pub use drill::drill;
pub use elevated_user::ElevatedUser;
pub use forget::{check_forget, forget};
pub use group::Group;
pub use hold_leases::hold_leases;
pub use hook::{HookReport, check as check_hook};
pub use move_clients::{Move, Preflight};
pub use preflight::check_may_compact;
pub use promotion_signal::PromotionSignal;
pub use report::{DataLoss, Forecast, PromotionReport};
pub use step::MoveKind;
pub use streams::{Streams, list_of_streams};
