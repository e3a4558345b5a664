//! Removes one layer of compression or encryption from a file. IO.

use std::fs::File;
use std::io::{self, BufReader, Read};

use age::armor::ArmoredReader;
use age::{DecryptError, Decryptor};
use etcd_syncer_model::snapshot::Packing;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};

use super::error::UnpackError;
use super::temporary_copy::{Destination, TemporaryCopy};
use super::{SnapshotKey, zip_entry};

const INPUT_BUFFER_BYTES: usize = 128 << 10;

pub(super) fn remove_layer(
    file: File,
    packing: Packing,
    key: &SnapshotKey,
    destination: &Destination,
) -> Result<TemporaryCopy, UnpackError> {
    let input = BufReader::with_capacity(INPUT_BUFFER_BYTES, file);
    match packing {
        Packing::Age => destination.copy(&mut decrypt(input, key)?, packing),
        Packing::Gzip => destination.copy(&mut MultiGzDecoder::new(input), packing),
        Packing::Zlib => destination.copy(&mut ZlibDecoder::new(input), packing),
        Packing::Zstd => {
            // By default the decoder rejects a window above 128 MiB, which bounds its memory.
            let mut decoder = zstd::Decoder::with_buffer(input)
                .map_err(|why| UnpackError::Undecodable { packing, why })?;
            destination.copy(&mut decoder, packing)
        }
        Packing::Zip => zip_entry::extract_snapshot(input, destination),
        Packing::Bzip2 | Packing::Lz4 | Packing::Tar | Packing::Xz => {
            Err(UnpackError::Unsupported(packing))
        }
    }
}

fn decrypt(input: BufReader<File>, key: &SnapshotKey) -> Result<impl Read, UnpackError> {
    let decryptor = Decryptor::new_buffered(ArmoredReader::new(input)).map_err(undecryptable)?;
    if decryptor.is_scrypt() {
        return Err(UnpackError::Passphrase);
    }
    let keys = match key {
        SnapshotKey::NotSet => return Err(UnpackError::KeyMissing),
        SnapshotKey::Unusable(why) => return Err(UnpackError::KeyUnusable(why.clone())),
        SnapshotKey::File(file) => file.keys(),
    };
    decryptor.decrypt(keys.identities()).map_err(undecryptable)
}

fn undecryptable(error: DecryptError) -> UnpackError {
    if let DecryptError::NoMatchingKeys = error {
        return UnpackError::WrongKey;
    }
    let why = if let DecryptError::Io(why) = error { why } else { io::Error::other(error) };
    UnpackError::Undecodable { packing: Packing::Age, why }
}
