//! Applies `--archive-retention` and `--archive-keep`: deletes expired objects, stores the
//! long-term copies of bases, and notices if such a copy, or the whole archive, has disappeared.
//!
//! The rules for what has expired are in `crate::retention`. A much shorter policy takes effect
//! only after the delay in `delay_shorter_retention`, which is part of the archiver's state.

mod copy_long_term_bases;
mod delete_expired;
mod detect_lost_bases;

pub(super) use copy_long_term_bases::copy_long_term_bases;
pub(super) use delete_expired::Expiry;
pub(super) use detect_lost_bases::BaseTracker;
