//! What the standby durably holds, and what the primary may be told of it.

mod codec;
mod deletion;
mod holder;
mod merged;
mod place;
mod promotion;
mod record;
mod source;
pub mod zookeeper;

pub use codec::{CheckpointError, StreamRecord};
pub use deletion::Deletion;
pub use holder::Holder;
pub use merged::Merged;
pub use place::Place;
pub use promotion::{Promotion, Step};
pub use record::{Basis, Checkpoint, Phase};
pub use source::Source;
