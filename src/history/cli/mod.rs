//! The arguments and output of the commands that read an archive, one in each file. `options` has
//! what they share.

mod catch_up;
pub mod confirm_retention;
pub mod drill;
pub mod history;
pub mod list;
pub mod options;
mod progress;
pub mod restore;
pub mod show;
pub mod undo;
mod value_text;
