//! The work of the steps of a failover and a switchover. `run_move` calls them in order.

pub(super) mod borrowed_login;
pub(super) mod build_report;
mod catch_up_policy;
pub(super) mod detect_primary_return;
pub(super) mod hold_leases;
pub(super) mod hook;
mod lag_allowance;
pub mod open_standby;
pub(super) mod pacer;
pub(super) mod prepare_switch;
pub(super) mod promote;
pub(super) mod raise_chosen_site;
pub(super) mod raise_index;
pub(super) mod recover_entries;
mod refuse_chain;
pub(super) mod refuse_changed_keys;
pub(crate) mod refuse_inexact_keys;
pub(super) mod refuse_live_primary;
pub(super) mod refuse_lock_waiters;
pub(super) mod refuse_stray_writes;
mod revoke_ended_leases;
pub(super) mod switch;
pub(super) mod take_over;
pub(super) mod target_revision;
pub(super) mod unfreeze_lock;
pub(super) mod wait_for_instance;
pub(super) mod wait_for_route;
