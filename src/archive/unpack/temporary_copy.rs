//! Copies a decoder's output into a temporary file, within the limit and the disk's free space. IO.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use etcd_syncer_base::text::{Message, message, printable};
use etcd_syncer_model::snapshot::Packing;
use etcd_syncer_model::snapshot::bbolt::{BboltError, Database, has_magic};

use crate::scratch::{Scratch, check_space};

const BLOCK_BYTES: usize = 1 << 20;

pub(super) struct Destination<'a> {
    /// The user's file, which errors name.
    pub(super) packed: &'a Path,
    pub(super) scratch: Scratch,
    pub(super) bytes_max: u64,
}

pub(super) struct TemporaryCopy {
    /// Positioned at its start.
    pub(super) file: File,
    /// The next layer, if there is one.
    pub(super) packing: Option<Packing>,
}

impl Destination<'_> {
    /// `decoder` removes the layer `outer`, or else is a pipe. The size that a format declares is
    /// optional and may be wrong, so only the real output counts.
    pub(super) fn copy(
        &self,
        decoder: &mut dyn Read,
        outer: Option<Packing>,
    ) -> Result<TemporaryCopy, Message> {
        let packed = self.packed.display();
        let failed = |error| self.failed(&error);
        let file = tempfile::tempfile_in(&self.scratch.directory).map_err(failed)?;
        let zeros = vec![0; BLOCK_BYTES];
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        let mut packing = None;
        let mut offset = 0;
        loop {
            block.clear();
            decoder.take(BLOCK_BYTES as u64).read_to_end(&mut block).map_err(
                |why| match outer {
                    Some(outer) => self.undecodable(outer, &why),
                    None => message!["cannot read {packed}: {why}"],
                },
            )?;
            if offset == 0 {
                packing = self.packing_of(&block, outer)?;
            }
            if block.is_empty() {
                break;
            }
            let bytes = block.len() as u64;
            if offset + bytes > self.bytes_max {
                return Err(message![
                    format!(
                        "{packed} unpacks to more than the limit of {} GiB",
                        self.bytes_max >> 30
                    ),
                    hint = "if the snapshot is that large, unpack it yourself, and pass the result"
                ]
                .with_id("snapshot-too-large"));
            }
            // Zeros become a hole, which needs no space. A member's database ends with many.
            if block != zeros {
                check_space(&file, bytes).map_err(failed)?;
                file.write_all_at(&block, offset).map_err(failed)?;
            }
            offset += bytes;
        }
        file.set_len(offset).map_err(failed)?;
        Ok(TemporaryCopy { file, packing })
    }

    /// The next layer. Refuses content that cannot be used, before it is unpacked in vain.
    fn packing_of(&self, start: &[u8], outer: Option<Packing>) -> Result<Option<Packing>, Message> {
        let packed = self.packed.display();
        let outer = outer.map_or("a pipe", Into::into);
        match Packing::of(start) {
            Some(inner @ (Packing::Bzip2 | Packing::Lz4 | Packing::Tar | Packing::Xz)) => {
                Err(message![
                    "{packed} has the format {inner} inside {outer}",
                    hint = "unpack it with {inner}, and pass the snapshot"
                ]
                .with_id("database-compressed"))
            }
            Some(packing) => Ok(Some(packing)),
            None => match Database::open(start) {
                Err(BboltError::Meta(why)) if !has_magic(start) => {
                    Err(message!["cannot use {packed}: ", why])
                }
                Ok(_) | Err(_) => Ok(None),
            },
        }
    }

    pub(super) fn failed(&self, error: &io::Error) -> Message {
        message![format!("cannot unpack {}: ", self.packed.display()), self.scratch.failed(error)]
    }

    pub(super) fn undecodable(&self, packing: Packing, why: &io::Error) -> Message {
        let file = self.packed.display();
        let text = if why.kind() == ErrorKind::UnexpectedEof {
            message![
                "the {packing} data in {file} is truncated",
                hint = "copy or download it again"
            ]
        } else {
            message![
                format!(
                    "cannot unpack the {packing} data in {file}: {}",
                    printable(&why.to_string())
                ),
                hint = "the file may be truncated or damaged, so copy or download it again",
                hint = "if another program can unpack it, pass the result"
            ]
        };
        text.with_id("snapshot-unpacking-failed")
    }
}
