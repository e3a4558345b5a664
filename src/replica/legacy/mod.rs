//! Upgrades a standby that an older release wrote.

pub(super) mod detach_keys;
