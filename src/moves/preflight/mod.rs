//! The checks before a failover or a switchover, and the forecast of its effects. They change
//! nothing.

pub(super) mod assess;
mod changed_users;
pub(super) mod differences;
pub(super) mod direction;
pub(crate) mod incoming_streams;
pub(super) mod last_contact;
pub(super) mod lockouts;
pub(super) mod other_tenants;
pub(super) mod pause_and_space;
pub(super) mod remaining_clients;
pub(super) mod remaining_writers;
pub(super) mod stranded_clients;
pub(super) mod unreplicated_keys;
