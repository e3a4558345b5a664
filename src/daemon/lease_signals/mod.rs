//! What an instance signals to commands and to other instances, through leases in the standby.

mod busy_signal;
pub(crate) mod instance_signals;
mod leader_contact_signal;
pub(crate) mod readers_signal;
pub(crate) mod writable_signal;
