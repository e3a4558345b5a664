//! Extracts the only snapshot of a zip file. RKE stores the cluster's settings beside it, so the
//! entry is chosen by its content. IO.

use std::fs::File;
use std::io::{self, BufReader, Read as _};

use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::snapshot::{Packing, bbolt};
use zip::ZipArchive;
use zip::result::ZipError;

use super::error::UnpackError;
use super::temporary_copy::{Destination, TemporaryCopy};

/// An entry that may be a snapshot.
struct Candidate {
    index: usize,
    quoted_name: String,
}

pub(super) fn extract_snapshot(
    input: BufReader<File>,
    destination: &Destination,
) -> Result<TemporaryCopy, UnpackError> {
    let mut zip = ZipArchive::new(input).map_err(undecodable)?;
    match candidates(&mut zip).map_err(undecodable)?.as_slice() {
        [] => Err(UnpackError::NoSnapshotInZip),
        [only] => {
            let mut entry = zip.by_index(only.index).map_err(undecodable)?;
            destination.copy(&mut entry, Packing::Zip)
        }
        several => {
            let quoted_names = several.iter().map(|entry| entry.quoted_name.clone()).collect();
            Err(UnpackError::SeveralSnapshots { quoted_names })
        }
    }
}

/// A packed entry counts too, because it may be the snapshot that the user means.
fn candidates(zip: &mut ZipArchive<BufReader<File>>) -> Result<Vec<Candidate>, ZipError> {
    let mut candidates = Vec::new();
    for index in 0..zip.len() {
        let mut entry = zip.by_index(index)?;
        let mut start = Vec::new();
        entry.by_ref().take(Packing::START_BYTES as u64).read_to_end(&mut start)?;
        if bbolt::has_magic(&start) || Packing::of(&start).is_some() {
            candidates.push(Candidate { index, quoted_name: entry.name_raw().in_quotes() });
        }
    }
    Ok(candidates)
}

fn undecodable(error: ZipError) -> UnpackError {
    let why = if let ZipError::Io(why) = error { why } else { io::Error::other(error) };
    UnpackError::Undecodable { packing: Packing::Zip, why }
}
