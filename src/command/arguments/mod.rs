//! The options that several subcommands have, and where their values come from.

pub mod hook_syntax;
pub mod initial_cluster;
pub mod option_sources;
pub mod value_parsers;
