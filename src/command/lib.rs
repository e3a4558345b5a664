//! What several subcommands share, including `run`: their options' sources, prompts, output,
//! logging and signals, and the operations on a cluster that more than one of them needs.

pub mod application_endpoint;
pub mod client_activity;
pub mod compaction_permission;
pub mod confirm;
pub mod diverged_history;
pub mod freeze_alarms;
pub mod held_lease_signals;
pub mod hook_syntax;
pub mod initial_cluster;
pub mod lease_renewal_inference;
mod log_filter;
pub mod logging;
pub mod login_tokens;
pub mod old_primary;
pub mod option_sources;
pub mod output;
pub mod output_file;
pub mod partial_file;
pub mod primary_status;
pub mod proxy_leases;
mod runtime;
pub mod signals;
pub mod sites;
pub mod standard_error;
pub mod standby_login;
pub mod standby_members;
pub mod standby_version;
pub mod stray_users;
pub mod temporary_database;
pub mod terminal;
pub mod user_differences;
pub mod v2_keys;
pub mod value_parsers;
pub mod wait_for_stream;

pub use runtime::{Runtime, runtime};
