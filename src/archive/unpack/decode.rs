//! Removes one layer of compression or encryption from a file. IO.

use std::fs::File;
use std::io::{self, BufReader, Read};

use age::DecryptError;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_model::snapshot::{FileError, Packing};
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};

use super::temporary_copy::{Destination, TemporaryCopy};
use super::{SnapshotKey, age_input, zip_entry};

const INPUT_BUFFER_BYTES: usize = 128 << 10;

pub(super) fn remove_layer(
    file: File,
    packing: Packing,
    key: &SnapshotKey,
    destination: &Destination<'_>,
) -> Result<TemporaryCopy, Message> {
    let input = BufReader::with_capacity(INPUT_BUFFER_BYTES, file);
    match packing {
        Packing::Age => destination.copy(&mut decrypt(input, key, destination)?, Some(packing)),
        Packing::Gzip => destination.copy(&mut MultiGzDecoder::new(input), Some(packing)),
        Packing::Zlib => destination.copy(&mut ZlibDecoder::new(input), Some(packing)),
        Packing::Zstd => {
            // By default the decoder rejects a window above 128 MiB, which bounds its memory.
            let mut decoder = zstd::Decoder::with_buffer(input)
                .map_err(|why| destination.undecodable(packing, &why))?;
            destination.copy(&mut decoder, Some(packing))
        }
        Packing::Zip => zip_entry::extract_snapshot(input, destination),
        Packing::Bzip2 | Packing::Lz4 | Packing::Tar | Packing::Xz => {
            Err(FileError::Compressed { path: destination.packed.to_owned(), packing }.to_message())
        }
    }
}

fn decrypt(
    input: BufReader<File>,
    key: &SnapshotKey,
    destination: &Destination<'_>,
) -> Result<impl Read, Message> {
    let file = destination.packed.display();
    let failed = |error| undecryptable(error, destination);
    let decryptor = age_input::open(input).map_err(failed)?;
    if decryptor.is_scrypt() {
        return Err(message![
            "{file} is encrypted with a passphrase",
            hint = "decrypt it with age, and pass the result"
        ]
        .with_id("snapshot-needs-passphrase"));
    }
    let keys = match key {
        SnapshotKey::NotSet => {
            return Err(message![
                "{file} is encrypted with age",
                hint = "set --archive-key-file to the file with its secret key"
            ]
            .with_id("snapshot-key-missing"));
        }
        SnapshotKey::Unusable(why) => {
            return Err(
                message!["{file} is encrypted with age: ", why].with_id("snapshot-key-unusable")
            );
        }
        SnapshotKey::File(file) => file.keys(),
    };
    decryptor.decrypt(keys.identities()).map_err(failed)
}

fn undecryptable(error: DecryptError, destination: &Destination<'_>) -> Message {
    if let DecryptError::NoMatchingKeys = error {
        let file = destination.packed.display();
        return message![
            "no key in --archive-key-file decrypts {file}",
            hint = "pass the file with the secret key for which the snapshot was encrypted"
        ]
        .with_id("snapshot-key-wrong");
    }
    let why = if let DecryptError::Io(why) = error { why } else { io::Error::other(error) };
    destination.undecodable(Packing::Age, &why)
}
