//! Takes snapshots of the primary and stores them as bases. The directory contains the task that
//! takes a base when one is due, the rotation of the members, the encoding and the upload. The
//! first base of a watch also supplies the revisions that the archive has missed before that watch.
//!
//! The rules for when a base is due are in `crate::base_schedule`, and those for distrusted members
//! and unconfirmed bases in `crate::trust`.

mod close_gap_before_watch;
mod end_distrust;
mod record_base_source;
mod rotate_members;
mod spool_base_during_outage;
mod take_bases;
mod upload_base;
mod upload_spooled_bases;
mod validate_and_encode;

pub(super) use take_bases::BaseWriter;
pub(super) use upload_spooled_bases::upload_spooled_bases;
