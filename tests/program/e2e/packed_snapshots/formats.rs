//! Each supported format gives the same result as the plain file.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{Cluster, META_PREFIX, program, read_keys};

use super::Backup;

/// Scripts that print `saved.db` in another form.
const PACKERS: [&str; 8] = [
    "gzip -c saved.db",
    "python3 -c 'import sys, zlib; sys.stdout.buffer.write(zlib.compress(sys.stdin.buffer.read()))' \
     < saved.db",
    "cat saved.zst",
    // RKE stores the cluster's settings beside the snapshot.
    "mkdir -p backup; cp saved.db backup/; echo {} > rkestate
     python3 -m zipfile -c rke.zip rkestate backup; cat rke.zip",
    "age -e -i key saved.db",
    "age -e -i key --armor saved.db",
    "gzip -c saved.db | age -e -i key",
    "age -e -i key saved.zst",
];

/// What the commands make of a file.
#[derive(PartialEq)]
struct Results {
    shown: String,
    dumped: String,
    seed_report: String,
    undone: BTreeMap<Vec<u8>, Vec<u8>>,
    replayed: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// Returns the application's keys and values, and empties the cluster.
async fn take_values(cluster: &Cluster) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let (_, mut keys) = read_keys(&cluster.client().await?).await?;
    cluster.etcdctl(&["del", "", "--from-key"]).await?;
    keys.retain(|key, _| !key.starts_with(META_PREFIX));
    Ok(keys.into_iter().map(|(key, stored)| (key, stored.value)).collect())
}

async fn results(backup: &Backup) -> Result<Results> {
    let mut printed = BTreeMap::new();
    for reader in backup.readers() {
        let output = backup.run(&format!("{} --archive-key-file=key", reader.line)).await?;
        ensure!(!output.printed().contains("/dev/fd"), "{output:?}");
        printed.insert(reader.line, output.into_stdout()?);
    }
    backup.run("dump diff --values-only saved.db seed.db").await?.assert_success()?;
    fs::remove_file(backup.path("seed.db"))?;
    let of = |command: &str| {
        let outputs = printed.iter().filter(|(line, _)| line.starts_with(command));
        String::from_iter(outputs.map(|(_, output)| output.as_str()))
    };
    Ok(Results {
        shown: of("show"),
        dumped: of("dump"),
        seed_report: of("seed"),
        undone: take_values(&backup.primary).await?,
        replayed: take_values(&backup.standby).await?,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_reads_every_format_like_the_plain_file() -> Result<()> {
    let backup = Backup::take().await?;
    backup.shell("cp saved.db file")?;
    let plain = results(&backup).await?;
    ensure!(plain.shown == "saved\n" && plain.undone.len() == 4 && plain.replayed == plain.undone);
    for packer in PACKERS {
        backup.shell(&format!("({packer}) > file"))?;
        ensure!(results(&backup).await? == plain, "{packer}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_may_be_set_in_the_file_or_the_environment() -> Result<()> {
    let backup = Backup::take().await?;
    backup.shell("age -e -i key saved.db > file; echo archive-key-file: $PWD/key > config.yaml")?;
    for line in ["show --snapshot=file /app/a", "dump snapshot file", "dump diff file file"] {
        backup.run(&format!("{line} --config=config.yaml")).await?.assert_success()?;
        let args = Vec::from_iter(line.split(' '));
        let variables = [("ETCD_SYNCER_ARCHIVE_KEY_FILE", "key")];
        program::run(backup.directory.path(), &args, &variables).await?.assert_success()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_is_evaluated_from_a_packed_state() -> Result<()> {
    let mut backup = Backup::take().await?;
    backup.primary.stop(0).await?;
    backup.shell("age -e -i key saved.zst > file")?;
    let log = backup.primary.data_dir(0)?.display();
    let dump = format!("dump wal {log} --etcd-version=3.6.0 --archive-key-file=key --state");
    let plain = backup.run(&format!("{dump}=saved.db")).await?.into_stdout()?;
    ensure!(backup.run(&format!("{dump}=file")).await?.into_stdout()? == plain);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_file_needs_no_key_and_no_temporary_directory() -> Result<()> {
    let backup = Backup::take().await?;
    backup.shell("cp saved.db file")?;
    for reader in backup.readers() {
        let args = Vec::from_iter(reader.line.split(' ').chain(["--archive-key-file=absent"]));
        let output = program::run(backup.directory.path(), &args, &[("TMPDIR", "absent")]).await?;
        output.assert_success()?;
    }
    Ok(())
}
