//! Extracts the only snapshot of a zip file. RKE stores the cluster's settings beside it, so the
//! entry is chosen by its content. IO.

use std::fs::File;
use std::io::{self, BufReader, Read as _};

use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_model::snapshot::{Packing, bbolt};
use zip::ZipArchive;
use zip::result::ZipError;

use super::temporary_copy::{Destination, TemporaryCopy};

const NAMES_SHOWN: usize = 3;

/// An entry that may be a snapshot.
struct Candidate {
    index: usize,
    quoted_name: String,
}

pub(super) fn extract_snapshot(
    input: BufReader<File>,
    destination: &Destination<'_>,
) -> Result<TemporaryCopy, Message> {
    let file = destination.packed.display();
    let undecodable = |error| {
        let why = if let ZipError::Io(why) = error { why } else { io::Error::other(error) };
        destination.undecodable(Packing::Zip, &why)
    };
    let mut zip = ZipArchive::new(input).map_err(undecodable)?;
    match candidates(&mut zip).map_err(undecodable)?.as_slice() {
        [] => {
            Err(message!["the zip file {file} contains no etcd snapshot"]
                .with_id("zip-no-snapshot"))
        }
        [only] => {
            let mut entry = zip.by_index(only.index).map_err(undecodable)?;
            destination.copy(&mut entry, Some(Packing::Zip))
        }
        several => {
            let count = several.len();
            let names = several.iter().take(NAMES_SHOWN).map(|entry| entry.quoted_name.as_str());
            let shown = names.collect::<Vec<_>>().join(", ");
            Err(message![
                "the zip file {file} has {count} possible snapshots, such as {shown}",
                hint = "extract the one that you need, and pass it"
            ]
            .with_id("zip-several-snapshots"))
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
