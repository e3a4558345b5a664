//! What several subcommands share, including `run`: their options' sources, prompts, output,
//! logging and signals, and the operations on a cluster that more than one of them needs.

pub mod arguments;
pub mod console;
pub mod files;
pub mod local_etcd;
pub mod old_primary;
pub mod probes;
pub mod safety;
pub mod sites;
pub mod stream;

pub use console::runtime::{Runtime, runtime};
