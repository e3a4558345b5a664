//! Implements `rejoin`: makes the old primary the standby of the site that replaced it.
//!
//! ```text
//! Rejoin::check     records --> unreplicated writes --> limits --> remaining clients --> learner
//!                   the operator confirms
//! Rejoin::execute   fetch --> freeze --> save --> unfreeze as a standby --> install
//!                   --> add the learner --> let the instances replicate
//! ```
//!
//! If no client has changed the old primary since the switchover, it stays aligned: the new
//! primary's later revisions are replayed one by one, unless they are compacted.

mod compare;
mod database;
mod finish;
mod large_values;
mod learner;
mod leftovers;
mod lost_writes;
mod move_learner;
mod options;
mod overwrite;
mod preflight;
mod records;
mod replaced_streams;
mod report;
mod run_rejoin;
mod space;

pub use learner::Learner;
pub use lost_writes::LostWrites;
pub use options::RejoinOptions;
pub use preflight::{Findings, Rejoin};
pub use records::Stage;
pub use report::RejoinReport;
