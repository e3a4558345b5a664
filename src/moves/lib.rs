//! The commands that move clients between the clusters: `promote` (failover), `switch` (planned
//! switchover), `rejoin`, `drill` and `remove`. [`cli`] has their arguments and output, and the
//! other modules their preflight checks, steps and reports.
//!
//! All writes to the standby's data go through [`etcd_syncer_replica`]. This module recovers
//! entries from a lost primary, freezes a running one, decides whether it is safe to continue, and
//! reports the impact on clients.

mod archive_recovery;
mod as_is;
pub mod cli;
mod context;
mod drill;
mod end_stuck_step;
mod move_clients;
mod preflight;
pub mod rejoin;
mod remove;
mod report;
mod rollback;
mod run_move;
mod step_order_and_deadlines;
mod steps;

pub use as_is::{AsIs, AsIsReport};
pub use context::assessment::{Assessment, unguarded_warning};
pub use context::clusters::{Clusters, replay_unfinished};
pub use context::group::Group;
pub use context::lost_contact::LostContact;
pub use context::options::{Handover, RecoveryOptions, Sharing};
pub use context::promotion_signal::PromotionSignal;
pub use context::revision_margins::Margins;
pub use context::streams::{Streams, list_of_streams};
pub use move_clients::{Move, Preflight};
pub use report::caveat::Caveat;
pub use report::client_impact::{ClientImpact, ClientOutcome, RepeatedPuts};
pub use report::promotion::{
    ArchiveEnd, DataLoss, Forecast, HookReport, PromotionReport, RouteReport,
};
pub use report::step_timings;
pub use step_order_and_deadlines::MoveKind;
pub use steps::hold_leases::hold_leases;
pub use steps::open_standby;
