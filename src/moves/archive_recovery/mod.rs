//! Uses the archive in a failover. Beforehand, `open_archive` describes what the archive has, and
//! `refuse_growing_archive` looks for a primary that still accepts writes. Then
//! `recover_from_archive` gives the standby the writes that it lacks, with the help of the others.

mod compare_history;
pub(super) mod open_archive;
pub(super) mod recover_from_archive;
pub(super) mod recover_state;
mod recovery_room;
pub(super) mod refuse_growing_archive;
mod write_archived;
