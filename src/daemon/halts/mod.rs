//! What an instance does while replication is halted, and how it notices the remedy.

pub(crate) mod detect_promotion;
mod detect_resync;
pub(crate) mod halt;
mod halt_and_new_history;
mod wait_for_access;
