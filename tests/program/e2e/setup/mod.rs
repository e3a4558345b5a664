//! Tests the commands that set up and check a stream, and the kinds of set-up.

mod attach;
mod chains;
mod check;
mod protection;
mod safety_checks;
mod scope;
pub(crate) mod secured;
mod seed;
mod suggested_commands;
mod tenants;
mod unusual_layouts;
