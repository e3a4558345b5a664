//! The process of a subcommand and its terminal: prompts, output, logging, Unix signals and the
//! async runtime.

pub mod confirm;
pub mod logging;
pub mod output;
pub(crate) mod runtime;
pub mod standard_error;
pub mod terminal;
pub mod unix_signals;
