//! The commands that move clients to the standby: `promote` (failover), `switch` (planned
//! switchover), `switch --back` and `drill`. This directory contains their preflight checks, steps
//! and reports; the command line calls them.
//!
//! All writes to the standby's data go through [`crate::replica`]. This module recovers entries
//! from a lost primary, freezes a running one, decides whether it is safe to continue, and reports
//! the impact on clients.

mod abort;
mod access;
mod advice;
pub mod back;
mod caveats;
pub mod check;
mod clusters;
mod drain;
pub mod drill;
mod fetch;
mod forget;
mod frozen;
mod hold;
mod hook;
mod known;
mod liveness;
mod look;
pub mod members;
pub mod opening;
mod presence;
mod promote;
mod ready;
mod report;
pub mod seed;
pub mod steps;
mod still;
mod strays;
mod stream;
mod survey;
mod switch;
mod thaw;
mod watched;

pub use abort::call_off;
pub use access::{ElevatedUser, elevated_user};
pub use advice::Advice;
pub use caveats::{Caveat, caveats};
pub use clusters::{Clusters, Handover, Remains, replay_unfinished};
pub use drill::drill;
pub use fetch::fetch_target;
pub use forget::{check_forget, forget};
pub use frozen::{can_thaw, stopped_by};
pub use hold::hold_leases;
pub use hook::HookReport;
pub use known::Assessment;
pub use look::look;
pub use presence::Presence;
pub use promote::{clients_after_loss, promote};
pub use ready::{Course, clients, ready_to_switch};
pub use report::{Forecast, PromotionReport};
pub use survey::{Status, Survey, SurveyAnswer, must_be_one};
pub use switch::switch;
