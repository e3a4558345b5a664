//! Protects against split brain: freezes a primary that is being replaced, and finds out whether it
//! can write and who still uses it. The moves and an instance's guard share this.

pub mod client_activity;
pub mod freeze_alarms;
pub mod identity_and_leases;
pub mod lease_renewal_inference;
pub mod moved_keys;
pub mod primary_status;
