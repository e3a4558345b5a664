//! Gives an instance its own small disk (a tmpfs) and wall clock (libfaketime), so that a fault
//! schedule can fill the disk or shift the clock.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_harness::{CaptureBlocking as _, Syncer, SyncerBuilder};
use tempfile::TempDir;

/// etcd-syncer keeps 256 MiB of its disk free.
const DISK_BYTES: u64 = 1 << 30;
/// The disk shrinks to this size before it is filled.
const FULL_BYTES: u64 = 16 << 20;
/// Cargo's own build. The binary under test may be static, and then ignores `LD_PRELOAD`.
const DYNAMIC_BINARY: &str = env!("CARGO_BIN_EXE_etcd-syncer");

pub(super) struct Host(TempDir);

fn faketime_library() -> Result<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let directories = [&multiarch, "/usr/lib64", "/usr/lib", "/usr/local/lib"];
    let files =
        directories.map(|directory| PathBuf::from(directory).join("faketime/libfaketimeMT.so.1"));
    let found = files.into_iter().find(|file| file.exists());
    found.context("fault schedules set clocks with libfaketime: install that package")
}

/// The loader ignores a library that it cannot preload, which would leave the clock unchanged.
fn ensure_preloaded(library: &Path) -> Result<()> {
    let output = Command::new(DYNAMIC_BINARY)
        .arg("--version")
        .env("LD_PRELOAD", library)
        .env("LD_TRACE_LOADED_OBJECTS", "1")
        .capture_blocking()?;
    ensure!(
        output.stdout.contains("libfaketime"),
        "{DYNAMIC_BINARY} does not load {}: {output:?}",
        library.display()
    );
    Ok(())
}

/// Kills the instance, and deletes the shared memory that libfaketime then leaves behind.
pub(super) fn kill(syncer: &mut Syncer) -> Result<()> {
    syncer.kill()?;
    for name in ["faketime_shm", "sem.faketime_sem"] {
        let file = format!("/dev/shm/{name}_{}", syncer.pid());
        if fs::exists(&file)? {
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    command.capture_blocking()?.assert_success()
}

impl Host {
    pub(super) fn new() -> Result<Self> {
        let host = Self(TempDir::with_prefix("etcd-syncer-host-")?);
        fs::create_dir(host.path("disk"))?;
        let size = format!("size={DISK_BYTES}");
        let args = ["-t", "tmpfs", "-o", &size, "tmpfs"];
        run(Command::new("mount").args(args).arg(host.path("disk")))?;
        host.set_clock(0)?;
        Ok(host)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn provide_disk(&self, syncer: SyncerBuilder) -> SyncerBuilder {
        syncer.data_dir(&self.path("disk/data"))
    }

    /// The instance then runs [`DYNAMIC_BINARY`], in place of the binary under test.
    pub(super) fn provide_clock(&self, syncer: SyncerBuilder) -> Result<SyncerBuilder> {
        let library = faketime_library()?;
        ensure_preloaded(&library)?;
        Ok(syncer
            .program(DYNAMIC_BINARY.to_owned())
            .env("LD_PRELOAD", library)
            .env("FAKETIME_TIMESTAMP_FILE", self.path("clock"))
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1"))
    }

    pub(super) fn set_clock(&self, offset_seconds: i32) -> Result<()> {
        fs::write(self.path("clock.new"), format!("{offset_seconds:+}\n"))?;
        Ok(fs::rename(self.path("clock.new"), self.path("clock"))?)
    }

    fn resize_disk(&self, bytes: u64) -> Result<()> {
        let options = format!("remount,size={bytes}");
        run(Command::new("mount").args(["-o", &options]).arg(self.path("disk")))
    }

    pub(super) fn fill_disk(&self) -> Result<()> {
        self.resize_disk(FULL_BYTES)?;
        let mut filler = File::create(self.path("disk/filler"))?;
        match io::copy(&mut io::repeat(0).take(FULL_BYTES + 1), &mut filler) {
            Err(error) if error.kind() == ErrorKind::StorageFull => Ok(()),
            other => bail!("the disk is not full: {other:?}"),
        }
    }

    pub(super) fn free_disk(&self) -> Result<()> {
        fs::remove_file(self.path("disk/filler"))?;
        self.resize_disk(DISK_BYTES)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("umount").arg(self.path("disk"))) {
            println!("{error:#}");
        }
    }
}
