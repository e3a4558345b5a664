//! Opens a snapshot file as its owner keeps it: plain, compressed, encrypted with age, or several
//! of these, also from a pipe. Every command that takes such a file calls [`open_snapshot`]. IO.
//!
//! A database is read at random offsets, so each layer is unpacked into a temporary file. Those
//! files have no name, and the system deletes them however the process ends.

mod age_input;
mod decode;
mod temporary_copy;
#[cfg(test)]
mod tests;
mod zip_entry;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_model::snapshot::{DbFile, FileError, Packing};
use rustix::fs::{Mode, OFlags};

use self::temporary_copy::Destination;
use crate::KeyFile;
use crate::scratch::Scratch;

/// Four times the largest database that etcd recommends.
const UNPACKED_BYTES_MAX: u64 = 32 << 30;
/// Enough for an encrypted, compressed snapshot that was downloaded as a zip file.
const LAYERS_MAX: usize = 3;

/// The keys for a snapshot that is encrypted with age.
#[derive(Clone, Debug, Default)]
pub enum SnapshotKey {
    #[default]
    NotSet,
    File(KeyFile),
    /// Why the key file cannot be used. That matters only if the snapshot is encrypted.
    Unusable(Message),
}

/// Opens a plain file in place, and unpacks any other. Blocks until that is done. Does not check
/// the database itself.
pub fn open_snapshot(path: &Path, key: &SnapshotKey) -> Result<DbFile, Message> {
    let destination =
        Destination { packed: path, scratch: Scratch::of_command(), bytes_max: UNPACKED_BYTES_MAX };
    let unopened = |why: io::Error| message![format!("cannot open {}: {why}", path.display())];
    if path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        tracing::info!("reading the pipe {} to its end", path.display());
        let content = destination.copy(&mut open_pipe(path).map_err(unopened)?, None)?;
        return match content.packing {
            Some(packing) => unpack(content.file, packing, key, &destination),
            None => DbFile::of(content.file).map_err(|error| destination.failed(&error)),
        };
    }
    let packing = match DbFile::open(path) {
        Err(FileError::Compressed { packing, .. }) => packing,
        plain => return plain.map_err(|error| error.to_message()),
    };
    tracing::info!("unpacking {}", path.display());
    unpack(File::open(path).map_err(unopened)?, packing, key, &destination)
}

/// Does not wait for a writer. A pipe without one is empty.
fn open_pipe(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let pipe = rustix::fs::open(path, flags, Mode::empty())?;
    rustix::fs::fcntl_setfl(&pipe, OFlags::empty())?;
    Ok(pipe.into())
}

fn unpack(
    mut file: File,
    mut packing: Packing,
    key: &SnapshotKey,
    destination: &Destination<'_>,
) -> Result<DbFile, Message> {
    for _ in 0..LAYERS_MAX {
        let content = decode::remove_layer(file, packing, key, destination)?;
        let Some(inner) = content.packing else {
            return DbFile::of(content.file).map_err(|error| destination.failed(&error));
        };
        file = content.file;
        packing = inner;
    }
    let file = destination.packed.display();
    Err(message![
        "{file} has more than {LAYERS_MAX} layers of compression or encryption",
        hint = "unpack it yourself, and pass the snapshot"
    ]
    .with_id("database-compressed"))
}
