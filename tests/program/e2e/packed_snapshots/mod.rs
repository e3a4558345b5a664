//! Every command that reads a snapshot file also reads it compressed or encrypted. This file has the
//! fixture.

mod formats;
mod refusals;
mod resources;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use etcd_client::DeleteOptions;
use etcd_syncer_harness::{
    CaptureBlocking as _, Cluster, CommandOutput, Version, clusters, program, read_keys, tools,
};
use tempfile::TempDir;

/// A primary that has lost `/app/` since its snapshot `saved.db`, and an empty standby.
struct Backup {
    primary: Cluster,
    standby: Cluster,
    directory: TempDir,
}

/// A command line that reads a snapshot.
struct Reader {
    line: String,
    /// The exit code if the file is unusable.
    failure_code: i32,
}

impl Backup {
    /// The directory also has the age keys `key` and `other-key`, and the commands' `TMPDIR`.
    async fn take() -> Result<Self> {
        tools::require(&["age", "python3"])?;
        let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
        let backup = Self { primary, standby, directory: tempfile::tempdir()? };
        let mut client = backup.primary.client().await?;
        client.put("/app/a", "saved", None).await?;
        // The snapshot spans several of the blocks in which it is unpacked.
        for number in 0..3 {
            let value = Vec::from_iter(std::iter::repeat_with(|| fastrand::u8(..)).take(1 << 20));
            client.put(format!("/app/large-{number}"), value, None).await?;
        }
        backup.primary.save(0, &backup.path("saved.db")).await?;
        backup.delete_prefix().await?;
        backup.shell("mkdir tmp; age-keygen -o key; age-keygen -o other-key")?;
        let compressed = zstd::encode_all(&*fs::read(backup.path("saved.db"))?, 3)?;
        fs::write(backup.path("saved.zst"), compressed)?;
        Ok(backup)
    }

    async fn delete_prefix(&self) -> Result<()> {
        let prefix = DeleteOptions::new().with_prefix();
        self.primary.client().await?.delete("/app/", Some(prefix)).await?;
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn shell(&self, script: &str) -> Result<()> {
        let mut shell = Command::new("bash");
        shell.current_dir(&self.directory).args(["-eo", "pipefail", "-c", script]);
        shell.capture_blocking()?.assert_success()
    }

    /// Also checks that the command leaves no temporary file.
    async fn run(&self, line: &str) -> Result<CommandOutput> {
        let args = Vec::from_iter(line.split_whitespace());
        let output = program::run(self.directory.path(), &args, &[("TMPDIR", "tmp")]).await?;
        self.assert_no_temporary_file()?;
        Ok(output)
    }

    fn assert_no_temporary_file(&self) -> Result<()> {
        let left = Vec::from_iter(fs::read_dir(self.path("tmp"))?);
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    }

    /// Each command that takes a snapshot, for the file named `file`.
    fn readers(&self) -> Vec<Reader> {
        let primary = self.primary.endpoints();
        let standby = self.standby.endpoints();
        let reader = |failure_code, line: &str| Reader { line: line.to_owned(), failure_code };
        vec![
            reader(1, "show --snapshot=file /app/a"),
            reader(
                1,
                &format!("undo --snapshot=file --prefix=/app/ --yes --primary-endpoints={primary}"),
            ),
            reader(1, "seed --from=file --primary-cluster-id=1 seed.db"),
            reader(21, &format!("replay --snapshot=file --standby-endpoints={standby}")),
            reader(1, "history --snapshot=file --prefix=/app/"),
            reader(1, "dump snapshot file"),
            reader(2, "dump diff saved.db file"),
        ]
    }

    /// Asserts that every command refuses `file` and writes nothing. Returns the first error.
    async fn assert_refused(&self, options: &str, id: &str) -> Result<String> {
        let primary = self.primary.client().await?;
        let standby = self.standby.client().await?;
        let before = [read_keys(&primary).await?, read_keys(&standby).await?];
        let mut errors = Vec::new();
        for reader in self.readers() {
            let output = self.run(&format!("{} {options}", reader.line)).await?;
            output.assert_error(reader.failure_code, id)?;
            ensure!(!output.printed().contains("AGE-SECRET-KEY"), "{output:?}");
            errors.push(program::last_error(&output.stderr));
        }
        ensure!([read_keys(&primary).await?, read_keys(&standby).await?] == before, "{id}");
        ensure!(!self.path("seed.db").exists(), "{id}");
        Ok(errors.remove(0))
    }
}
