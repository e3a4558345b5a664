//! Lets a shared stream continue in a new primary: finds out which of the keys that came with the
//! move are the stream's own, and takes them over.
//!
//! A shared stream recognises its keys by its private copies, which are not replicated. But the
//! ledger of the promoted stream shows which keys had such a copy in the former primary. Without
//! that evidence, the stream takes over no key, and an operator decides.

mod past_moves;
mod take_over;
mod unclaimed;

pub(super) use past_moves::first_record;
pub use take_over::Inheritance;
pub use unclaimed::{StoredOwnership, UnclaimedKey, decide_ownership, unclaimed_keys};
