//! Temporary files for bases and values. They share a disk with the spool, so they never use its
//! last free space. They have no name, so a crash leaves none behind. IO.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Seek, SeekFrom, Write};
use std::path::PathBuf;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};

const RESERVE_BYTES_MAX: u64 = 64 << 20;
const BUFFER_BYTES: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Scratch {
    pub(super) directory: PathBuf,
    remedy: &'static str,
}

pub(super) struct ScratchFile(pub(super) File);

impl Scratch {
    pub(super) fn of_command() -> Self {
        Self {
            directory: tempfile::env::temp_dir(),
            remedy: "set TMPDIR to a directory with space for three times the database",
        }
    }

    pub(super) fn of_instance(data_dir: PathBuf) -> Self {
        Self {
            directory: data_dir,
            remedy: "--data-dir needs space for twice the primary's database, and for the spool",
        }
    }

    pub(super) fn create(&self) -> io::Result<BufWriter<ScratchFile>> {
        let file = ScratchFile(tempfile::tempfile_in(&self.directory)?);
        Ok(BufWriter::with_capacity(BUFFER_BYTES, file))
    }

    pub(super) fn failed(&self, error: &io::Error) -> Fatal {
        fatal![
            Cause::Failed,
            format!("cannot use a temporary file in {}: {error}", self.directory.display()),
            hint = self.remedy
        ]
        .with_id("archive-scratch-unusable")
    }
}

/// Fails if `bytes` more would leave too little space on the file's disk.
pub fn check_space(file: &File, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    let size = disk.f_blocks.saturating_mul(disk.f_frsize);
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // Some network file systems report no size.
    if size > 0 && free < bytes.saturating_add(RESERVE_BYTES_MAX.min(size / 8)) {
        return Err(io::Error::new(ErrorKind::StorageFull, "not enough free space"));
    }
    Ok(())
}

impl Write for ScratchFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_space(&self.0, bytes.len() as u64)?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Seek for ScratchFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}
