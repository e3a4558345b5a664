//! The position that the standby durably holds, and how much of it may be acknowledged.

mod codec;
mod deletion;
mod holder;
mod merged;
mod numbering;
mod place;
mod promotion;
mod record;
mod source;
pub mod zookeeper;

pub use codec::{CheckpointError, StreamRecord};
pub use deletion::Deletion;
pub use holder::Holder;
pub use merged::Merged;
pub use numbering::Numbering;
pub use place::LedgerExtent;
pub use promotion::{Promotion, PromotionStep};
pub use record::{Basis, Checkpoint, Phase};
pub use source::RecordedSource;
