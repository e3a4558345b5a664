//! The checkpoint: the record, written with each batch, of how far the standby has replicated. The
//! learner acknowledges no entry beyond it, and a new instance resumes from it. The directory
//! contains the record, its codec, one file per group of fields, and the promotion record that
//! replaces it when the stream ends.

mod bulk_delete_state;
mod codec;
mod extent;
mod format;
mod learner;
mod merged_range;
mod promotion;
mod record;
mod revision_numbering;
mod source;
pub mod zookeeper;

pub use bulk_delete_state::Deletion;
pub use codec::StreamRecord;
pub use etcd_syncer_base::etcd::pb::checkpointpb::Holder;
pub use extent::LedgerExtent;
pub use format::CheckpointError;
pub use learner::RecordedLearner;
pub use merged_range::Merged;
pub use promotion::{Promotion, PromotionStep};
pub use record::{Basis, Checkpoint, Numbering, Phase};
pub use source::{RecordedSource, SourceTraits};
