//! The arguments and output of the commands that read an archive, one in each file. `options` has
//! what they share.

mod catch_up;
pub mod confirm_retention;
pub mod history;
mod history_advice;
mod history_listing;
mod history_rows;
mod history_source;
pub mod list;
pub mod options;
mod pending_uploads;
mod progress;
pub mod restore;
mod restore_candidates;
pub mod show;
mod show_output;
pub mod undo;
mod undo_plan;
mod undo_report;
mod undo_steps;
mod undo_warnings;
mod value_text;
