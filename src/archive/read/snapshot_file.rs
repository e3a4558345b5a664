//! Reads a past state from an ordinary etcd snapshot, in place of an archive. IO.

use std::io::BufWriter;
use std::path::Path;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_model::snapshot;
use etcd_syncer_model::snapshot::bbolt::PageSource as _;

use super::loader::{random_digest_key, state_of};
use super::past_state::PastState;
use super::selection::Selection;
use super::value_file::ValueFile;
use crate::scratch::{Scratch, ScratchFile};
use crate::unpack::{SnapshotKey, open_snapshot};

/// Checks the whole file. The state has only the values of the selected keys, and reads them from
/// the file, which is opened read-only.
pub fn read_snapshot(
    path: &Path,
    key: &SnapshotKey,
    selection: &Selection,
) -> Result<PastState, Fatal> {
    let unusable = |why: Message| Fatal::new(Cause::Failed, why.or_id("snapshot-unusable"));
    let damaged =
        |why: Message| unusable(message![format!("cannot use {}: ", path.display()), why]);
    let database = open_snapshot(path, key).map_err(unusable)?;
    snapshot::check_hash(&database).map_err(|error| damaged(error.to_message()))?;
    let contents = snapshot::read(&database).map_err(|error| damaged(error.to_message()))?;
    let digest_key = random_digest_key();
    let digests = snapshot::digests(&database, &contents.keys, &digest_key)
        .map_err(|error| damaged(error.to_message()))?;
    let scratch = Scratch::of_command();
    let mut past = state_of(&contents, &digests, &digest_key, &scratch);
    let keys = digests.into_iter().zip(contents.keys.iter());
    let selected = keys.filter(|(_, key)| selection.may_contain(key.key));
    let places = selected.map(|(digest, key)| (digest, key.value)).collect();
    let bytes = database.size();
    let file = BufWriter::new(ScratchFile(database.into_file()));
    past.values = Some(ValueFile::new(file, bytes, places, scratch));
    Ok(past)
}
