//! The lock that selects the active instance of a stream; the others wait as passive instances. The
//! directory also contains the timing rules and the probe of other instances' peer ports.
//!
//! The lock is a lease in the standby with a fixed id and no keys. etcd does not grant an id twice,
//! and the lease expires if its holder dies. The lock only avoids contention: the guard on each
//! transaction ([`StreamWriter`](super::StreamWriter)) is what makes late writes harmless. So a new
//! holder's first write includes a checkpoint under its own writer id.
//!
//! An instance that sees that the holder has exited does not wait for the lease to expire:
//!
//! ```text
//! the lease expires or is released ----------------------+--> acquire the lock
//! the holder's peer port was open, and is now closed ----+
//! ```

mod acquire_and_renew;
mod expiry_and_takeover;
mod port_probe;

pub use acquire_and_renew::{EarlyTakeover, Lock, LockRequest, WaitsFor};
pub use expiry_and_takeover::Lost;
