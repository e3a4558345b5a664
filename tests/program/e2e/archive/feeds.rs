//! Archives a watch: as the only source, and while the log stops.

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, PutOptions};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Archive, Cluster, Login, NamedSites, PATIENCE, SYNCER, Source, Version, Workload, clusters,
    eventually, on, read_keys, read_keys_at, read_leases,
};
use serde_json::Value;

async fn work(primary: &Cluster, seed: u64) -> Result<i64> {
    Workload::new(seed).operations(60).run(primary).await?;
    Ok(read_keys(&primary.client().await?).await?.0)
}

fn is_watching(status: &Value) -> bool {
    status["archive"]["feed"] == "events" && status["archive"]["problem"].is_null()
}

async fn watch_alone(version: Version) -> Result<()> {
    let (primary, mut restored) = clusters(version, version).await?;
    let archive = Archive::in_directory()?;
    let mut client = primary.client().await?;
    client.put("first", "", None).await?;
    let mut syncer = archive.watch(&primary, None).await?;
    let mut states = Vec::new();
    // The watch continues, then resumes after a restart, and then finds its revision compacted.
    for round in 0..3 {
        if round > 0 {
            syncer.kill()?;
        }
        let first = read_keys(&client).await?.0;
        let last = work(&primary, round).await?;
        let oldest = if round == 2 { last } else { first };
        states.push(read_keys_at(&client, fastrand::i64(oldest..=last)).await?);
        client.compact(oldest, None).await?;
        if round > 0 {
            syncer.respawn()?;
        }
        client.put("round", round.to_string(), None).await?;
        archive.wait_for(&primary).await?;
    }
    let lease = client.lease_grant(600, None).await?.id();
    client.put("leased", "", Some(PutOptions::new().with_lease(lease))).await?;
    states.push(read_keys(&client).await?);
    archive.wait_for(&primary).await?;
    for state in &states {
        archive.assert_restores(&mut restored, state).await?;
    }
    ensure!(read_leases(&restored.client().await?).await?[&lease].granted_ttl == 600);
    let listing = archive.json(&["archive", "--verify"]).await?;
    ensure!(listing["ranges"].as_array().map(Vec::len) == Some(2), "{listing}");
    ensure!(listing["gaps"].as_array().map(Vec::len) == Some(1), "{listing}");
    let status = syncer.wait_status("archiving", PATIENCE, is_watching).await?;
    ensure!(status["verdict"]["headline"] == "Archiving", "{status}");
    ensure!(primary.member_list().await?.len() == 1);
    assert_contains_all(&archive.text(&["restore", "note.db"]).await?, &["a watch has recorded"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_source_archives_without_a_standby_under_compactions() -> Result<()> {
    on(&[Version::V3_4], watch_alone).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_without_the_root_role_says_so_at_the_start() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).secured(Login::Both).start().await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.watch(&primary, None).await?;
    syncer.kill()?;
    primary.etcdctl(&["user", "revoke-role", SYNCER, "root"]).await?;
    syncer.respawn()?;
    syncer.wait_logged("root-role-missing").await?;
    primary.etcdctl(&["user", "grant-role", SYNCER, "root"]).await?;
    syncer.wait_status("archiving", PATIENCE, is_watching).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_etcd_version_is_archived_through_a_watch() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let binaries = Version::V3_5.binaries()?.with_unknown_minor_version(directory.path())?;
    let primary = Cluster::builder(Version::V3_5).start_from(binaries).await?;
    let archive = Archive::in_directory()?;
    let builder = archive.instance(&primary, None)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    let is_warned = |status: &Value| {
        is_watching(status)
            && status["verdict"]["headline"] == "Archiving"
            && status["archive"]["notices"][0].is_string()
    };
    for round in 0..2 {
        let status = syncer.wait_status("a warning", PATIENCE, is_warned).await?;
        assert_contains_all(&status["archive"]["notices"].to_string(), &["3.9."])?;
        work(&primary, round).await?;
        archive.wait_for(&primary).await?;
        syncer.kill()?;
        syncer.respawn()?;
    }
    Ok(())
}

async fn time_of_change(archive: &Archive, revision: i64) -> Result<Value> {
    let listed = archive.text(&["history", "--json"]).await?;
    let mut changes = listed.lines().flat_map(serde_json::from_str::<Value>);
    let change = changes.find(|change| change["revision"] == revision);
    Ok(change.context("the change is not listed")?["time"].clone())
}

/// Half of the keys are deleted in the log's time, and half in the watch's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_see_one_history_across_an_outage_of_the_standby_and_a_switchover() -> Result<()> {
    let archive = Archive::in_directory()?;
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites =
        NamedSites::configure(both, Source::Raft, &format!("archive: {}", archive.url))?;
    sites.protect_paris().await?;
    let mut paris = sites[Paris].client().await?;
    for key in ["/lost/a", "/lost/b", "/lost/c"] {
        sites.put(Paris, key).await?;
    }
    let first = archive.wait_for(&sites[Paris]).await?;
    paris.delete("/lost/a", None).await?;
    sites[Berlin].kill(0)?;
    // More entries than the leader sends without an acknowledgement.
    for _ in 0..600 {
        paris.put("counter", "", None).await?;
    }
    paris.delete("/lost/", Some(DeleteOptions::new().with_prefix())).await?;
    let deleted = read_keys(&paris).await?.0;
    sites.wait_status("a watch is archived", is_watching).await?;
    let last = work(&sites[Paris], 1).await?;
    archive.wait_for(&sites[Paris]).await?;
    let mut states = Vec::new();
    for revision in [deleted - 1, fastrand::i64(first..=last), last] {
        states.push(read_keys_at(&paris, revision).await?);
    }
    // A transaction may create a key and delete it again, which is no change.
    let mut changes = Vec::from_iter(first + 1..=deleted);
    for revision in deleted + 1..=last {
        let before = read_keys_at(&paris, revision - 1).await?.1;
        if read_keys_at(&paris, revision).await?.1 != before {
            changes.push(revision);
        }
    }
    let range = format!("--deletions={}-{deleted}", first + 1);
    let preview = sites.report(&format!("undo --prefix=/lost/ {range} --dry-run")).await?;
    assert_contains_all(&preview.to_string(), &["/lost/a", "/lost/c"])?;

    let watched_at = time_of_change(&archive, deleted).await?;
    sites[Berlin].restart(0).await?;
    sites.wait_replicating(Paris).await?;
    sites.report("switch --to berlin").await?;
    sites.put(Berlin, "moved").await?;
    states.push(read_keys(&sites[Berlin].client().await?).await?);
    archive.wait_for(&sites[Berlin]).await?;
    ensure!(time_of_change(&archive, deleted).await? == watched_at);
    let suggested = sites.run("history --prefix=/lost/").await?;
    ensure!(!suggested.contains("--timeline"), "{suggested}");
    sites.report(&format!("undo --prefix=/lost/ {range}")).await?;
    ensure!(sites.has(Berlin, "/lost/a").await? && sites.has(Berlin, "/lost/c").await?);

    let listing = archive.json(&["archive", "--verify"]).await?;
    ensure!(listing["gaps"][0].is_null() && listing["latest"][1].is_null(), "{listing}");
    let listed = archive.listed_revisions().await?;
    let start = listed
        .iter()
        .position(|revision| *revision == first + 1)
        .with_context(|| format!("the first deletion is not among {listed:?}"))?;
    ensure!(listed[start..].starts_with(&changes), "{listed:?}");
    for state in &states {
        archive.assert_restores(&mut sites[Paris], state).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_instance_archives_the_same_site_while_the_roles_are_undecided() -> Result<()> {
    let archive = Archive::in_directory()?;
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites =
        NamedSites::configure(both, Source::Raft, &format!("archive: {}", archive.url))?;
    sites.protect_paris().await?;
    archive.wait_for(&sites[Paris]).await?;
    sites.kill_instance(0);
    sites.empty(Berlin).await?;
    sites.put(Berlin, "foreign").await?;
    sites.restart_instance(0)?;
    sites.put(Paris, "later").await?;
    archive.wait_for(&sites[Paris]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_site_is_not_restored_as_the_latest_state() -> Result<()> {
    let archive = Archive::in_directory()?;
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites =
        NamedSites::configure(both, Source::Raft, &format!("archive: {}", archive.url))?;
    sites.protect_paris().await?;
    archive.wait_for(&sites[Paris]).await?;
    sites.report("switch --to berlin").await?;
    sites.put(Berlin, "abandoned").await?;
    archive.wait_for(&sites[Berlin]).await?;
    sites[Berlin].kill(0)?;
    let preview = sites.try_run("promote --to paris --as-is --dry-run").await?;
    assert_contains_all(&preview.stderr, &["THE ARCHIVE HAS", "restore.md"])?;
    let unmounted = Archive::in_directory()?;
    let words = format!("promote --to paris --as-is --dry-run --archive={}", unmounted.url);
    let preview = sites.try_run(&words).await?;
    assert_contains_all(&preview.stderr, &["The archive may have those writes"])?;
    sites.report("promote --to paris --as-is").await?;
    eventually("the new timeline is linked", PATIENCE, async || {
        let listing = archive.text(&["archive"]).await?;
        ensure!(listing.matches("follows").count() == 2, "{listing}");
        Ok(())
    })
    .await?;
    let refusal = sites.try_run("restore latest.db").await?;
    let printed = refusal.stderr;
    ensure!(printed.contains("timeline-ambiguous"), "{printed}");

    sites[Berlin].spawn(0)?;
    sites.wait_role(Berlin, "replaced", "frozen").await?;
    sites.report("rejoin berlin").await?;
    sites.wait_replicating(Paris).await?;
    // A site that rejoins a primary which was chosen as it is gets its own revisions.
    sites.report("switch --to berlin --accept-inexact-keys").await?;
    eventually("berlin follows paris again", PATIENCE, async || {
        let listing = archive.text(&["archive"]).await?;
        ensure!(listing.matches("follows").count() == 3, "{listing}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_is_unusable_at_a_restart_does_not_end_the_archive() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.watch(&primary, Some(&standby)).await?;
    syncer.kill()?;
    standby.kill_all()?;
    standby.rebuild().await?;
    standby.wait_ready().await?;
    standby.client().await?.put("foreign", "", None).await?;

    // Without an earlier archive, the error is a mistake in the configuration.
    let unused = Archive::in_directory()?;
    let mut first = unused.instance_of(Source::Watch, &primary, Some(&standby))?.spawn()?;
    ensure!(first.wait_exit(PATIENCE).await? == Some(14));

    syncer.respawn()?;
    primary.client().await?.put("later", "", None).await?;
    archive.wait_for(&primary).await?;
    let is_halted = |status: &Value| status["phase"] == "halted";
    syncer.wait_status("halted", PATIENCE, is_halted).await?;
    standby.client().await?.delete("foreign", None).await?;
    eventually("replication resumes", PATIENCE, async || {
        ensure!(standby.client().await?.get("later", None).await?.count() == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_undone_after_a_round_trip() -> Result<()> {
    let archive = Archive::in_directory()?;
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites =
        NamedSites::configure(both, Source::Raft, &format!("archive: {}", archive.url))?;
    sites.protect_paris().await?;
    let good = read_keys(&sites[Paris].client().await?).await?.1;
    archive.wait_for(&sites[Paris]).await?;
    sites.put(Paris, "first").await?;
    let revision = archive.wait_for(&sites[Paris]).await?;
    for site in [Berlin, Paris] {
        sites.report(&format!("switch --to {site}")).await?;
        sites.put(site, "first").await?;
        archive.wait_for(&sites[site]).await?;
        sites.report(&format!("rejoin {}", site.other())).await?;
        sites.wait_protected(site).await?;
    }
    let last = archive.wait_for(&sites[Paris]).await?;
    sites.report(&format!("undo --prefix=first --changes={revision}-{last}")).await?;
    let found = read_keys(&sites[Paris].client().await?).await?.1;
    ensure!(found[&b"first"[..]].value == good[&b"first"[..]].value);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_compares_with_the_writable_site_after_its_records_are_deleted() -> Result<()> {
    let archive = Archive::in_directory()?;
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites =
        NamedSites::configure(both, Source::Raft, &format!("archive: {}", archive.url))?;
    sites.protect_paris().await?;
    archive.wait_for(&sites[Paris]).await?;
    sites.report("switch --to berlin").await?;
    sites.put(Berlin, "moved").await?;
    archive.wait_for(&sites[Berlin]).await?;
    sites.kill_instance(0);
    let all = DeleteOptions::new().with_all_keys();
    sites[Berlin].client().await?.delete("", Some(all)).await?;
    let warning = sites.try_run("history").await?.stderr;
    assert_contains_all(&warning, &["behind the primary"])
}
