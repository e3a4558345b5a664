//! The instance's in-memory view of the store, and the listings that keep this view current. The
//! listings notice the objects that another process has added, overwritten or deleted.
//!
//! # The listing algorithm
//!
//! A day adds up to 21,600 segments, and stores charge for listings, so an instance cannot keep
//! listing the whole archive. It saves work in four ways:
//!
//! 1. The catalog *folds* consecutive segments into one entry, a *run* (`crate::fold`). A long
//!    sequence of runs without a gap is a *chain*.
//! 2. The instance stores each timeline's chains as a *summary* (`save_summaries`). A listing of
//!    all timelines, such as the first listing of a process, then skips the chains.
//! 3. In each round of `list_periodically`, the instance lists the widest of three scopes that is
//!    due: the newest segments, the segments since the last base, or all timelines. The more
//!    objects a scope has, the later it is due again (`listing_budget`).
//! 4. The chains are listed separately, one batch at a time and at a fixed rate
//!    (`list_old_segments`). A loss among old segments is therefore noticed too, only later.
//!
//! `refresh_from_listing` compares each listing with the catalog, and applies the differences.

mod known_objects;
mod list_old_segments;
mod list_periodically;
mod listing_budget;
mod probe_cold_bases;
mod refresh_from_listing;
mod save_summaries;

pub(super) use known_objects::Inventory;
pub(super) use list_periodically::list_periodically;
pub(super) use listing_budget::ListingScope;
