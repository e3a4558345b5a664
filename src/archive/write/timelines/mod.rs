//! Determines how a new timeline relates to the archive's other timelines, and stores the result as
//! notes. Timelines that record the same history of one cluster are *joined* into a group. A group
//! is *linked* to the predecessor from which its cluster was promoted or restored.
//!
//! The comparisons themselves are in `crate::read`, and `crate::lineage` interprets the notes.

mod detect_forks;
mod join_timelines;
mod link_timelines;

pub(super) use detect_forks::fork_notes;
pub(super) use join_timelines::Linker;
