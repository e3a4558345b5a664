//! Restores real clusters from an archive, and compares them with the primary.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_harness::{
    Archive, Cluster, Load, Login, PATIENCE, Terminal, Version, Workload, assert_identical,
    clusters, eventually, flush_archive, read_keys, read_keys_at, read_leases,
};

async fn random_history(version: Version, seed: u64) -> Result<()> {
    Box::pin(random_history_in(Archive::in_directory()?, version, seed)).await
}

pub(in crate::e2e) async fn random_history_in(
    archive: Archive,
    version: Version,
    seed: u64,
) -> Result<()> {
    let seed = std::env::var("ETCD_SYNCER_TEST_SEED").map_or(Ok(seed), |text| text.parse())?;
    let (primary, mut restored) = clusters(version, version).await?;
    let mut client = primary.client().await?;
    let first = Workload::new(seed).operations(200).run(&primary).await?.revision;
    client.user_add("early", "one", None).await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let auth = async {
        for line in [
            "user add root:top",
            "user grant-role root root",
            "user add late:two",
            "role add reader",
            "role grant-permission reader --prefix read work/",
            "user grant-role late reader",
            "user grant-role early reader",
        ] {
            primary.etcdctl(&line.split(' ').collect::<Vec<_>>()).await?;
        }
        anyhow::Ok(())
    };
    let work = Workload::new(seed + 1).operations(800);
    let last = tokio::try_join!(work.run(&primary), auth)?.0.revision;
    flush_archive(&mut syncer, &primary).await?;

    let mut random = fastrand::Rng::with_seed(seed);
    for revision in [first, random.i64(first..last), random.i64(first..last)] {
        let until = format!("--until-revision={revision}");
        let found = archive.restore_into(&mut restored, &[&until]).await?;
        assert_identical(&read_keys_at(&client, revision).await?, &found)?;
    }
    assert_identical(&read_keys(&client).await?, &archive.restore_into(&mut restored, &[]).await?)?;
    ensure!(read_leases(&client).await? == read_leases(&restored.client().await?).await?);
    restored.etcdctl(&["auth", "enable"]).await?;
    for (user, key, is_allowed) in [
        ("early:one", "work/", true),
        ("late:two", "work/", true),
        ("late:one", "work/", false),
        ("late:two", "other", false),
    ] {
        let read = restored.etcdctl(&["--user", user, "get", key]).await;
        ensure!(read.is_ok() == is_allowed, "{user} {key}: {read:?}");
    }
    for revision in [first - 1, last + 1] {
        let until = format!("--until-revision={revision}");
        archive.run(&["restore", "none.db", &until]).await?.assert_error(1, "not-restorable")?;
    }
    ensure!(!archive.path("none.db").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_random_revision_of_etcd_3_4_is_restored() -> Result<()> {
    Box::pin(random_history(Version::V3_4, 340)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_random_revision_of_etcd_3_5_is_restored() -> Result<()> {
    Box::pin(random_history(Version::V3_5, 350)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_random_revision_of_etcd_3_6_is_restored() -> Result<()> {
    Box::pin(random_history(Version::V3_6, 360)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_random_revision_of_etcd_3_7_is_restored() -> Result<()> {
    Box::pin(random_history(Version::V3_7, 370)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_commands_restore_a_lost_cluster_as_of_a_time() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).secured(Login::Passwords).start().await?;
    let archive = Archive::in_directory()?;
    let mut client = primary.client().await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let new_url = "https://127.0.0.1:1".to_owned();
    let urls = [primary.peer_urls(), vec![new_url.clone()]].concat();
    client.member_update(primary.status(0).await?.leader(), urls).await?;
    client.put("a", "wanted", None).await?;
    flush_archive(&mut syncer, &primary).await?;
    let expected = read_keys(&client).await?;
    let time = Timestamp::now();
    client.put("a", "too late", None).await?;
    flush_archive(&mut syncer, &primary).await?;
    primary.kill(0)?;

    let file = archive.path("restored.db").display().to_string();
    let report = archive.json(&["restore", &file, &format!("--until-time={time}")]).await?;
    ensure!(report["password_clients_must_restart"] == true, "{report}");
    let printed = archive.text(&["restore", "latest.db"]).await?;
    ensure!(printed.contains("RESTART THE CLIENTS THAT LOG IN WITH A PASSWORD"), "{printed}");
    let terminal = Terminal::new(primary.binaries()?)?;
    let command = report["restore"][0].as_str().context("no command")?;
    ensure!(command.contains(&new_url), "{command}");
    // Scripts for version 0.3.0 bump the revision themselves.
    let bump = format!("--bump-revision={} --mark-compacted", report["bump_revision"]);
    terminal.run(&format!("{command} {bump}\nmv *.etcd new"), "").await?;
    primary.restore_files(0, &terminal.directory().join("new"))?;
    primary.restart(0).await?;
    let (revision, keys) = read_keys(&primary.client().await?).await?;
    ensure!(keys == expected.1 && revision > 1_000_000_000, "{revision} {keys:?}");
    ensure!(primary.etcdctl(&["auth", "status"]).await?.contains("true"));
    let spool = syncer.data_dir().join("archive-spool");
    for path in [archive.files("base")?, archive.files("log")?, vec![file.into(), spool]].concat() {
        ensure!(path.metadata()?.permissions().mode() & 0o077 == 0, "{path:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_deletes_old_bases_and_each_base_matches_the_log_before_it() -> Result<()> {
    let primary = Cluster::builder(Version::V3_5).secured(Login::Certificates).start().await?;
    Load::prepare(&primary).await?;
    let archive = Archive::in_directory()?;
    let _load = Load::start(&primary).await?;
    let mut syncer = archive.attach(&primary, None, &["--archive-retention=10s"]).await?;
    let first = [archive.files("base")?.remove(0), archive.files("log")?.remove(0)];
    eventually("the first objects have expired", PATIENCE, async || {
        ensure!(!first.iter().any(|path| path.exists()));
        Ok(())
    })
    .await?;
    syncer.terminate()?;
    ensure!(syncer.wait_exit(PATIENCE).await? == Some(0));
    let kept_since = Timestamp::now().minus(Duration::from_secs(10)).to_string();
    let listing = archive.json(&["archive", "--verify"]).await?;
    let range = &listing["ranges"][0];
    ensure!(range["bases"].as_u64() > Some(1) && listing["gaps"][0].is_null(), "{listing}");
    ensure!(range["from"].as_str().is_some_and(|from| *from <= *kept_since), "{listing}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_allows_for_the_spool_an_unstarted_member_and_an_earlier_restore() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let store = archive.path("store");
    std::fs::rename(&store, archive.path("away"))?;
    std::fs::write(&store, "")?;
    let typo = "http://127.0.0.1:1";
    primary.client().await?.member_add([typo.to_owned()], None).await?;
    let index = primary.status(0).await?.raft_index();
    let is_spooled =
        |status: &serde_json::Value| status["raft"]["committed"].as_u64() >= Some(index);
    syncer.wait_status("the entry has arrived", PATIENCE, is_spooled).await?;
    syncer.wait_logged("archive-unavailable").await?;
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    std::fs::remove_file(&store)?;
    std::fs::rename(archive.path("away"), &store)?;

    std::fs::write(
        archive.path("file.yaml"),
        format!("data-dir: {}", syncer.data_dir().display()),
    )?;
    let restore = ["restore", "--config=file.yaml", "--force", "restored.db"];
    let warnings = async || anyhow::Ok(archive.run(&restore).await?.stderr);
    ensure!(warnings().await?.contains("[uploads-pending]"));
    syncer.respawn()?;
    eventually("the spool is uploaded", PATIENCE, async || {
        let warnings = warnings().await?;
        ensure!(warnings.contains(typo) && !warnings.contains("[uploads-pending]"), "{warnings}");
        Ok(())
    })
    .await?;
    syncer.kill()?;

    let first = archive.json(&restore).await?;
    ensure!(first["restore"].as_array().map(Vec::len) == Some(1), "{first}");
    tokio::time::sleep(Duration::from_millis(100)).await;
    let second = archive.json(&restore).await?;
    let reachable = first["bump_revision"].as_i64().map(|start| start + 10_000);
    ensure!(second["bump_revision"].as_i64() >= reachable, "{first} {second}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_neither_overwrites_an_object_nor_reads_a_padded_segment() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    primary.client().await?.put("a", "", None).await?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;

    let base = archive.files("base")?.pop().context("no base")?;
    let stored = std::fs::read(&base)?;
    let args = ["restore", "--force", &base.display().to_string()];
    archive.run(&args).await?.assert_error(64, "output-is-input")?;
    ensure!(std::fs::read(&base)? == stored);

    for segment in archive.files("log")? {
        let file = std::fs::File::options().write(true).open(segment)?;
        file.set_len(8 << 40)?;
    }
    let output = archive.run(&["restore", "restored.db"]).await?;
    let printed = &output.stderr;
    ensure!(!output.is_success() && printed.contains("more than etcd-syncer writes"), "{printed}");
    Ok(())
}
