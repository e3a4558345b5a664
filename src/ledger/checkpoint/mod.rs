//! What the standby durably holds, and what the primary may be told of it.

mod deletion;
mod holder;
mod merged;
mod place;
mod promotion;
mod record;
mod source;

pub use deletion::Deletion;
pub use holder::Holder;
pub use merged::Merged;
pub use place::Place;
pub use promotion::{Promotion, Step};
pub use record::{Basis, Checkpoint, Error, Phase};
pub use source::Source;
