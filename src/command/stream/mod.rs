//! How a subcommand reaches a stream in its standby: the login, the checkpoint, and the signals
//! that running instances read.

pub mod diverged_history;
pub mod held_lease_signals;
pub mod standby_login;
pub mod wait_for_stream;
