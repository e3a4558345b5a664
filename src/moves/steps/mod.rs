//! The work of the steps of a failover and a switchover. `run_move` calls them in order.

pub(super) mod borrowed_login;
pub(super) mod build_report;
mod compare_history;
pub(super) mod detect_primary_return;
pub(super) mod hold_leases;
pub(super) mod hook;
mod lag_allowance;
pub(super) mod open_archive;
pub mod open_standby;
mod pacer;
pub(super) mod prepare_switch;
pub(super) mod promote;
pub(super) mod recover_entries;
pub(super) mod recover_from_archive;
mod recover_state;
mod recovery_room;
pub(super) mod refuse_live_primary;
pub(super) mod refuse_stray_writes;
mod revoke_ended_leases;
pub(super) mod switch;
pub(super) mod take_over;
pub(super) mod target_revision;
pub(super) mod thaw_lock;
pub(super) mod wait_for_instance;
mod write_archived;
