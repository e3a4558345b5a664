//! The standby's users, roles and auth setting.

mod change_log;
pub(crate) mod enable_before_keys;
pub(crate) mod own_users;
pub(crate) mod promoted_login;
pub(crate) mod reconciler;
mod reread;
pub(crate) mod write_access;
