//! Builds a primary state from the standby's keys, as the baseline for a comparison when the ledger
//! is not valid.

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_model::pipeline::resolve::{KeyMeta, Position, PrimaryState, ResolverSettings};
use etcd_syncer_model::pipeline::scope::Scope;

use crate::errors::write_error::WriteError;
use crate::standby::{Pages, Standby};
use crate::writer::exactly_once_writer::StreamWriter;

/// Reads the standby's keys in `scope` into a state, under their names on the primary. The state
/// has digests of the values, but no revisions.
///
/// # Errors
/// [`WriteError::Refused`] if the standby rejects the reads. Other failures are retried.
pub(crate) async fn state_from_keys<S: Standby>(
    writer: &mut StreamWriter<S>,
    scope: &Scope,
    settings: ResolverSettings,
) -> Result<PrimaryState, WriteError> {
    let digest_key = settings.digest_key.clone();
    let nowhere =
        Position { index: RaftIndex(0), revision: Revision(0), compact_revision: Revision(-1) };
    let mut state = PrimaryState::new(settings, nowhere);
    for range in scope.standby_ranges() {
        let mut pages = Pages::new(range.clone(), Landmarks::unavailable());
        while !pages.is_finished() {
            for found in writer.page(&mut pages).await? {
                if let Some(key) = scope.to_primary(&found.key) {
                    let meta = KeyMeta::of_value(digest_key.digest(&found.value));
                    state.restore_key(&key, meta);
                }
            }
        }
    }
    Ok(state)
}
