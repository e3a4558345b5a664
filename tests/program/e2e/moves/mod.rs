//! Tests failovers, switchovers and rejoins, and the guard of the old primary.

mod client_revisions;
mod haproxy;
mod interrupted_moves;
mod lock_waiters;
mod lost_backlog;
mod many_leases;
pub(crate) mod old_primary;
mod one_prefix;
mod primary_in_doubt;
mod promises_by_mode;
mod promote;
mod promote_safety;
mod recover_writes;
mod rejoin_safety;
mod round_trip;
mod skipped_revisions;
mod split_brain;
pub(crate) mod switch;
mod way_back;
