//! Pairs the backups, disks and standbys of three histories with the same cluster and member ids: a
//! cluster, a restored copy of it, and another cluster from the same template.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_client::DeleteOptions;
use etcd_syncer_harness::{
    Cluster, CommandOutput, META_PREFIX, Pair, Version, clusters, command, on, read_keys,
};
use itertools::iproduct;

use super::{assert_replay_refused, path, replay, replay_report};

const TWO_HISTORIES: &str = "inputs-of-two-histories";

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// A backup, and a copy of the member's disk from a few writes later.
#[derive(Debug)]
struct Moment {
    history: &'static str,
    backup: PathBuf,
    backup_revision: i64,
    at_backup: Values,
    disk: PathBuf,
    disk_revision: i64,
    at_disk: Values,
}

struct Recorder<'a> {
    directory: &'a Path,
    moments: Vec<Moment>,
    /// Every state that one of the clusters had.
    states: Vec<Values>,
}

async fn values(cluster: &Cluster) -> Result<(i64, Values)> {
    let (revision, keys) = read_keys(&cluster.client().await?).await?;
    let keys = keys.into_iter().filter(|(key, _)| !key.starts_with(META_PREFIX));
    Ok((revision, keys.map(|(key, stored)| (key, stored.value)).collect()))
}

impl Recorder<'_> {
    async fn put(&mut self, cluster: &Cluster, history: &str, count: usize) -> Result<()> {
        for _ in 0..count {
            let (revision, _) = values(cluster).await?;
            // Every history writes the same key at a revision, so only the values differ.
            cluster.client().await?.put(format!("k{revision}"), history, None).await?;
            self.states.push(values(cluster).await?.1);
        }
        Ok(())
    }

    /// `leases` is the number of entries without a revision, which keep indexes and revisions
    /// plausible for another history.
    async fn record(
        &mut self,
        cluster: &Cluster,
        history: &'static str,
        leases: usize,
    ) -> Result<()> {
        self.put(cluster, history, 3).await?;
        for _ in 0..leases {
            cluster.client().await?.lease_grant(3_600, None).await?;
        }
        let name = format!("{history}-{}", self.moments.len());
        let backup = self.directory.join(format!("{name}.db"));
        cluster.save(0, &backup).await?;
        let (backup_revision, at_backup) = values(cluster).await?;
        self.put(cluster, history, 3).await?;
        // The member commits its database for a snapshot, and is then idle during the copy.
        cluster.save(0, &self.directory.join("unused.db")).await?;
        let disk = self.directory.join(name);
        cluster.copy_files(0, &disk)?;
        let (disk_revision, at_disk) = values(cluster).await?;
        self.moments.push(Moment {
            history,
            backup,
            backup_revision,
            at_backup,
            disk,
            disk_revision,
            at_disk,
        });
        Ok(())
    }

    /// A refusal must name the conflict, and any other result must be a state that a cluster had.
    /// Returns the standby's keys, or `None` for a refusal.
    async fn judge(
        &self,
        standby: &Cluster,
        before: &Values,
        output: &CommandOutput,
    ) -> Result<Option<Values>> {
        let (_, found) = values(standby).await?;
        if !output.is_success() {
            output.assert_error(16, TWO_HISTORIES)?;
            ensure!(found == *before, "the standby was changed: {output:?}");
            return Ok(None);
        }
        ensure!(self.states.contains(&found), "no cluster had {found:?}");
        let printed = &output.stderr;
        ensure!(
            !printed.contains("unproven") || found == *before || self.is_backup(&found),
            "{printed}"
        );
        Ok(Some(found))
    }

    fn is_backup(&self, found: &Values) -> bool {
        self.moments.iter().any(|moment| moment.at_backup == *found)
    }
}

async fn empty(standby: &Cluster) -> Result<()> {
    let all = DeleteOptions::new().with_all_keys();
    standby.client().await?.delete("", Some(all)).await?;
    Ok(())
}

/// Leaves the standby at a moment's backup, without a fingerprint, or at its disk, with one.
async fn fill(standby: &Cluster, moment: &Moment, revision: i64) -> Result<()> {
    empty(standby).await?;
    let until = format!("--until-revision={revision}");
    let args = ["--snapshot", path(&moment.backup)?, "--wal", path(&moment.disk)?, &until];
    replay_report(standby, &args).await.map(drop)
}

async fn all_pairings(version: Version) -> Result<()> {
    let (mut primary, standby) = clusters(version, Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let mut recorder =
        Recorder { directory: directory.path(), moments: Vec::new(), states: Vec::new() };
    recorder.record(&primary, "original", 0).await?;
    recorder.record(&primary, "original", 6).await?;
    primary.restore(&recorder.moments[0].backup).await?;
    recorder.record(&primary, "restored", 0).await?;
    recorder.record(&primary, "restored", 12).await?;
    primary.rebuild().await?;
    primary.wait_ready().await?;
    recorder.record(&primary, "unrelated", 0).await?;
    recorder.record(&primary, "unrelated", 6).await?;
    primary.kill(0)?;
    let endpoints = primary.endpoints();

    let mut refusals = 0;
    for (first, second) in iproduct!(&recorder.moments, &recorder.moments) {
        let disk = path(&second.disk)?;
        let is_one_history = first.history == second.history;
        let mut assert_outcome = |found: Option<Values>, revision, before: &Values| {
            refusals += usize::from(found.is_none());
            let later = if revision > second.disk_revision { before } else { &second.at_disk };
            let is_right = found.as_ref().map_or(!is_one_history, |found| found == later);
            ensure!(is_right, "{} at revision {revision} and {disk}: {found:?}", first.history);
            Ok(())
        };
        empty(&standby).await?;
        let output = replay(&standby, &["--snapshot", path(&first.backup)?, "--wal", disk]).await?;
        if output.stderr.contains("does not record the term") {
            // Only a log that reaches the index of an etcd 3.4 backup has that backup's term.
            let is_reached = is_one_history && first.backup_revision <= second.disk_revision;
            ensure!(version == Version::V3_4 && !is_reached, "{output:?}");
            ensure!(!output.is_success() && values(&standby).await?.1.is_empty());
        } else {
            let found = recorder.judge(&standby, &Values::new(), &output).await?;
            assert_outcome(found, first.backup_revision, &first.at_backup)?;
        }

        for (revision, before) in
            [(first.backup_revision, &first.at_backup), (first.disk_revision, &first.at_disk)]
        {
            fill(&standby, first, revision).await?;
            let args = ["--yes", "--primary-endpoints", &endpoints, "--data-dir", disk];
            let output = command("promote", &standby, &args).await?;
            let found = recorder.judge(&standby, before, &output).await?;
            assert_outcome(found, revision, before)?;
        }
    }
    println!("etcd {version}: {refusals} of the 72 pairings of two histories had a conflict");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_pairing_is_refused_or_gives_a_state_that_a_cluster_had() -> Result<()> {
    on(&[Version::V3_4, Version::V3_6], all_pairings).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_refuses_the_disk_of_a_restored_primary_without_advising_a_resync() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).key("base", "");
    let mut pair = pair.with_primary_endpoints().start().await?;
    let backup = tempfile::NamedTempFile::new()?;
    pair.primary.save(0, backup.path()).await?;
    pair.wait_same().await?;
    pair.syncer.kill()?;
    pair.primary.restore(backup.path()).await?;
    let mut client = pair.primary.client().await?;
    for number in 0..20 {
        client.put(format!("second/{number}"), "", None).await?;
    }
    pair.primary.stop(0).await?;
    let (_, before) = values(&pair.standby).await?;
    let output =
        pair.try_move("promote", &["--data-dir", path(pair.primary.data_dir(0)?)?]).await?;
    output.assert_error(16, TWO_HISTORIES)?;
    ensure!(!output.stderr.contains("resync"));
    pair.run_move("promote", &["--accept-loss"]).await?;
    ensure!(values(&pair.standby).await?.1 == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_of_two_histories_do_not_form_a_majority() -> Result<()> {
    let (mut primary, standby) =
        clusters(Cluster::builder(Version::V3_6).members(3), Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let disks = ["first", "second"].map(|name| directory.path().join(name));
    for (member, disk) in disks.iter().enumerate() {
        primary.client_of(member).await?.put("key", path(disk)?, None).await?;
        primary.stop(member).await?;
        primary.copy_files(member, disk)?;
        primary.rebuild().await?;
        primary.wait_ready().await?;
    }
    let names = [path(&disks[0])?, path(&disks[1])?];
    let output = replay(&standby, &["--data-dir", names[0], "--data-dir", names[1]]).await?;
    // The elections decide whether the terms or only the entries differ.
    output.assert_failure()?;
    let printed = output.stderr;
    ensure!(
        names.iter().all(|name| printed.contains(name)) && printed.contains("histor"),
        "{printed}"
    );
    ensure!(values(&standby).await?.1.is_empty());
    Ok(())
}

/// The log of a restored member neither starts empty nor, without its directory, has a database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_and_log_without_evidence_are_reported_as_unproven() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let [old, new] = ["old.db", "new.db"].map(|name| directory.path().join(name));
    primary.client().await?.put("a", "", None).await?;
    primary.save(0, &old).await?;
    primary.restore(&old).await?;
    let mut client = primary.client().await?;
    primary.save(0, &new).await?;
    for key in ["b", "c", "d", "e", "f"] {
        client.put(key, "", None).await?;
    }
    primary.stop(0).await?;
    let disk = primary.data_dir(0)?;
    let of_two = ["--snapshot", path(&old)?, "--wal", path(disk)?];
    assert_replay_refused(&standby, &of_two, (16, TWO_HISTORIES), &["old.db", "--data-dir"])
        .await?;
    let wal = disk.join("member/wal");
    let output = replay(&standby, &["--snapshot", path(&new)?, "--wal", path(&wal)?]).await?;
    output.assert_success()?;
    let printed = output.stderr;
    let (before_writing, _) = printed.split_once("installing").context(printed.clone())?;
    ensure!(before_writing.contains("history-unproven"), "{printed}");
    ensure!(values(&standby).await?.1.len() == 6);
    Ok(())
}
