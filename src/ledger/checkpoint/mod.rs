//! The checkpoint: the record, written with each batch, of how far the standby has replicated. The
//! learner acknowledges no entry beyond it, and a new instance resumes from it. The directory
//! contains the record, its codec, one file per group of fields, and the promotion record that
//! replaces it when the stream ends.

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
