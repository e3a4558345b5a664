//! The work of the operator commands, without their arguments and output, which are in `cli`.
//!
//! Each directory is one command or a family of them. The files beside the directories serve
//! several.

pub mod archive;
pub mod attach;
pub mod check;
pub mod freeze_alarms;
mod held_signals;
pub(crate) mod lease_renewal_inference;
pub(crate) mod old_primary;
mod output_file;
pub mod primary_status;
pub mod seed;
pub mod sites;
pub(crate) mod standby_members;
mod stray_users;
pub mod switchover;
mod temporary_database;
mod user_differences;
pub mod wait_for_stream;
