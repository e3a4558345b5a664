//! The rule for keys without an owner: a shared stream is not in sync while a key in its scope
//! belongs to a stream that no longer replicates it, or may belong to one whose record is gone. An
//! operator then gives those keys to the stream, or leaves them as they are.
//!
//! A shared stream recognises its keys by its private copies, which are lost in two ways:
//!
//! * An operator deletes the stream's records. Its mark remains, and shows that it has existed.
//! * A move does not take the copies along. But the ledger of the promoted stream shows which keys
//!   had a copy in the former primary, so the stream takes over its own without asking.

mod absent_streams;
mod marks;
mod ownerless;
mod past_moves;
mod take_over;
mod unclaimed;

pub use marks::mark_streams_of_former_primary;
pub(super) use marks::next_mark;
pub use ownerless::{OwnerlessKeys, StoppedStream};
pub(super) use past_moves::first_record;
pub use take_over::Inheritance;
pub use unclaimed::UnclaimedKey;
