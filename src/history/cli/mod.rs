//! The arguments and output of the commands that read an archive, one in each file. `options` has
//! what they share.

mod catch_up;
pub(super) mod history;
mod history_advice;
mod history_rows;
pub(super) mod list;
pub(super) mod options;
mod progress;
pub(super) mod restore;
pub(super) mod undo;
mod undo_report;
