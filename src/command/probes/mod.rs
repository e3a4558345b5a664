//! The checks of a cluster that several subcommands run, such as `attach`, `check` and the moves.

pub mod application_endpoint;
pub mod compaction_permission;
pub mod login_tokens;
pub mod proxy_leases;
pub mod standby_members;
pub mod standby_version;
pub mod stray_users;
pub mod user_differences;
pub mod v2_keys;
