//! Summarises a history, and finds the deletions that may have been accidents. Pure.
//!
//! `removals` collects the deleted keys, `routine` sets aside those that an application deletes all
//! the time, and `groups` joins the others into ranges of revisions. That grouping is a guess,
//! so the summary accounts for every deleted key, and `undo` relies only on the range.
//! `unselected` finds what the same accident may have deleted outside of the selection. All of
//! that needs times, so `by_revision` lists the deletions of a snapshot instead.

mod activity;
mod by_revision;
mod deletions;
mod encrypted;
mod folded;
mod groups;
mod removal;
mod removals;
mod routine;
mod unselected;
mod updates;

pub use activity::Activity;
pub use by_revision::by_revision;
pub use deletions::{Deletion, Deletions};
pub use removals::Removals;
pub use unselected::{Outside, Unselected};
pub use updates::Updates;
