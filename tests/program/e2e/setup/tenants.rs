//! Tests streams that share their standby with other clients or streams, with TLS and auth: they
//! change only their own users, and spare the history of others if told so.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, Permission, WatchOptions};
use etcd_syncer_harness::{
    Cluster, Link, Login, PATIENCE, Site, SitesFile, Source, Syncer, Version, as_strs, clusters,
    command, command_without_stream, eventually, primary_args, report, wait_in_sync,
};
use serde_json::Value;

async fn secured() -> Result<(Cluster, Cluster)> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Passwords);
    clusters(cluster(), cluster()).await
}

/// Creates a user, a role and a key, all named after the tenant.
async fn add_tenant(cluster: &Cluster, name: &str) -> Result<()> {
    let mut root = cluster.client().await?;
    root.role_add(name).await?;
    let own = Permission::read_write(format!("/{name}/")).with_prefix();
    root.role_grant_permission(name, own).await?;
    root.user_add(name, format!("{name}-secret"), None).await?;
    root.user_grant_role(name, name).await?;
    root.put(format!("/{name}/key"), "first", None).await?;
    Ok(())
}

async fn log_in(cluster: &Cluster, name: &str, password: &str) -> Result<Client> {
    let tls = cluster.security().context("no TLS")?.access(true)?.tls;
    let options = etcd_client::ConnectOptions::new().with_tls(tls);
    let options = options.with_user(name, password);
    Ok(Client::connect(cluster.client_endpoints(), Some(options)).await?)
}

async fn as_tenant(cluster: &Cluster, name: &str) -> Result<Client> {
    log_in(cluster, name, &format!("{name}-secret")).await
}

async fn users(cluster: &Cluster) -> Result<Vec<String>> {
    Ok(cluster.client().await?.user_list().await?.users().to_vec())
}

async fn wait_users(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    eventually("the standby has the users", PATIENCE, async || {
        let found = users(cluster).await?;
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
    .await
}

fn stream(primary: &Cluster, standby: &Cluster, name: &str, more: &[&str]) -> Result<Syncer> {
    let builder = Syncer::builder(primary, standby)?.source(Source::Watch);
    let builder = builder.args([format!("--include-prefix=/{name}/")]);
    builder.stream(name).args(more).spawn()
}

/// The options with which a command logs in to a primary.
fn as_primary(cluster: &Cluster) -> Result<Vec<String>> {
    let file = cluster.security().context("no auth")?.password_file()?;
    let file = file.context("no password")?;
    let login = format!("--primary-password-file={}", file.display());
    Ok([primary_args(cluster)?, vec![login]].concat())
}

/// Runs a command that must succeed, and returns its output.
async fn run(standby: &Cluster, args: &[&str], more: &[String]) -> Result<String> {
    let output = command_without_stream(standby, &[args, &as_strs(more)].concat()).await?;
    let text = output.printed();
    output.assert_success()?;
    Ok(text)
}

/// Writes and reads until it fails, and expects each write on one watch.
async fn work_as_resident(cluster: &Cluster, name: &str) -> Result<()> {
    let mut client = as_tenant(cluster, name).await?;
    let key = format!("/{name}/work");
    let mut watch = client.watch(key.as_str(), Some(WatchOptions::new())).await?;
    watch.message().await?.context("no watch")?;
    for number in 0_u64.. {
        let value = number.to_string();
        // etcd rejects a request that overlaps any change of users, and Go's client retries it.
        let mut attempts = 0;
        while let Err(error) = client.put(key.as_str(), value.as_str(), None).await {
            attempts += 1;
            let is_stale = error.to_string().contains("revision of auth store is old");
            ensure!(is_stale && attempts < 20, "{name}: {error}");
        }
        let seen = watch.message().await?.context("the watch has ended")?;
        let kv = seen.events().last().and_then(|event| event.kv());
        ensure!(kv.is_some_and(|kv| kv.value() == value.as_bytes()), "{seen:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// The procedure of docs/guides/multiple-streams.md.
async fn move_blue(source: &Cluster, target: &Cluster) -> Result<()> {
    let options = ["--include-prefix=/blue/", "--compaction=none"];
    let from = as_primary(source)?;
    let directory = tempfile::tempdir()?;
    let data_dir = format!("--data-dir={}", directory.path().display());
    let attach = ["attach", "--source=watch", "--dry-run", &data_dir];
    let text = run(target, &[&attach[..], &options[..1], &["--users=all"]].concat(), &from).await?;
    let is_announced = ["--users=scope", "--compaction=none", "its own user \"root\""];
    ensure!(is_announced.iter().all(|phrase| text.contains(phrase)), "{text}");
    let text = run(target, &[&attach[..], &options].concat(), &from).await?;
    ensure!(text.contains("replicates user \"blue\", role \"blue\";"), "{text}");

    let builder = Syncer::builder(source, target)?.source(Source::Watch);
    let mut syncer = builder.args(options).spawn()?;
    wait_in_sync(&mut syncer, source).await?;
    as_tenant(source, "blue").await?.put("/blue/key", "last", None).await?;
    let read_only = Permission::read("/blue/").with_prefix();
    source.client().await?.role_grant_permission("blue", read_only).await?;
    let mut blue = as_tenant(source, "blue").await?;
    ensure!(blue.put("/blue/key", "late", None).await.is_err());
    command("check", target, &as_strs(&from)).await?.assert_success()?;
    let preview = ["promote", "--stream=test", "--force", "--fence-primary", "--dry-run"];
    let text = run(target, &preview, &from).await?;
    let is_announced = ["replaces user \"etcd-syncer\"", "freezes it, for all keys"];
    ensure!(is_announced.iter().all(|phrase| text.contains(phrase)), "{text}");
    let args = [&as_strs(&from)[..], &["--clients-stopped", "--yes"]].concat();
    let done = report("promote", target, &args).await?;
    ensure!(done["are_moved_keys_equal"] == true && done["missing_at_least"] == 0, "{done}");
    ensure!(done["clients"] == "uncompacted" && done["told_up_to"].is_null(), "{done}");
    let writable = Permission::read_write("/blue/").with_prefix();
    let mut root = log_in(target, "root", "target-secret").await?;
    root.role_grant_permission("blue", writable).await?;
    syncer.terminate()?;
    command("remove", target, &["--yes"]).await?.assert_success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_tenant_moves_into_a_cluster_whose_residents_keep_working() -> Result<()> {
    let (source, target) = secured().await?;
    for name in ["blue", "green", "grey"] {
        add_tenant(&source, name).await?;
    }
    for name in ["red", "pink"] {
        add_tenant(&target, name).await?;
    }
    let first = target.client().await?.put("/red/key", "old", None).await?;
    let first = first.header().context("no header")?.revision();
    target.client().await?.user_change_password("root", "target-secret").await?;
    tokio::select! {
        moved = Box::pin(move_blue(&source, &target)) => moved?,
        failed = work_as_resident(&target, "red") => failed?,
        failed = work_as_resident(&target, "pink") => failed?,
    }
    let listed = log_in(&target, "root", "target-secret").await?.user_list().await?;
    ensure!(listed.users() == ["blue", "etcd-syncer-promoted", "pink", "red", "root"]);
    let old = GetOptions::new().with_revision(first);
    let old = as_tenant(&target, "red").await?.get("/red/key", Some(old)).await?;
    ensure!(old.kvs()[0].value() == b"old");
    let mut blue = as_tenant(&target, "blue").await?;
    ensure!(blue.get("/blue/key", None).await?.kvs()[0].value() == b"last");
    blue.put("/blue/key", "moved", None).await?;
    ensure!(blue.get("/red/key", None).await.is_err());
    as_tenant(&source, "green").await?.put("/green/key", "", None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_both_sides_use_keeps_the_residents_definition() -> Result<()> {
    let (source, target) = secured().await?;
    add_tenant(&source, "blue").await?;
    add_tenant(&target, "red").await?;
    let mut root = source.client().await?;
    root.user_add("red", "another", None).await?;
    root.role_add("red").await?;
    for role in ["red", "root"] {
        root.user_grant_role("blue", role).await?;
    }
    let mut syncer = stream(&source, &target, "blue", &["--users=all"])?;
    let names_red =
        |warnings: &Value| warnings[0].as_str().is_some_and(|text| text.contains("\"red\""));
    let is_reported = |status: &Value| names_red(&status["standby_users"]["ownership_warnings"]);
    syncer.wait_status("the warning", PATIENCE, is_reported).await?;
    root.auth_disable().await?;
    root.user_add("later", "secret", None).await?;
    wait_users(&target, &["blue", "etcd-syncer", "later", "red", "root"]).await?;
    as_tenant(&target, "red").await?.get("/red/key", None).await?;
    let roles = target.client().await?.user_get("blue").await?;
    ensure!(roles.roles() == ["blue"], "{roles:?}");
    ensure!(log_in(&target, "red", "another").await.is_err(), "auth is disabled");

    let from = primary_args(&source)?;
    run(&target, &["check", "--stream=blue"], &from).await?;
    let text = run(&target, &["switch", "--stream=blue", "--dry-run"], &from).await?;
    ensure!(text.contains("compacts their history"), "{text}");
    let text = run(&target, &["switch", "--stream=blue", "--yes"], &from).await?;
    ensure!(text.matches("its own user \"red\"").count() == 2, "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_is_cut_off_does_not_restore_older_users() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    add_tenant(&primary, "left").await?;
    let link = Link::to(&primary.client_endpoints()[0]).await?;
    let via = format!("--primary-endpoints={}", link.url);
    let mut blue = stream(&primary, &standby, "blue", &["--users=all"])?;
    let mut green = stream(&primary, &standby, "green", &[&via, "--users=all"])?;
    wait_in_sync(&mut blue, &primary).await?;
    wait_in_sync(&mut green, &primary).await?;
    wait_users(&standby, &["left"]).await?;
    link.pause();
    add_tenant(&primary, "joined").await?;
    primary.client().await?.user_delete("left").await?;
    wait_users(&standby, &["joined"]).await?;
    blue.kill()?;
    // The request of `check --repair` makes the instance compare the users now.
    let mut client = standby.client().await?;
    let request = "-etcd-syncer-meta-/green/repair";
    client.put(request, "", None).await?;
    eventually("the request is served", PATIENCE, async || {
        ensure!(client.get(request, None).await?.count() == 0);
        Ok(())
    })
    .await?;
    ensure!(users(&standby).await? == ["joined"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_login_stays_until_its_last_stream_is_promoted() -> Result<()> {
    let (old, new) = secured().await?;
    let mut syncers = Vec::new();
    for name in ["blue", "green"] {
        add_tenant(&old, name).await?;
        syncers.push(stream(&old, &new, name, &["--users=scope"])?);
    }
    wait_users(&new, &["blue", "etcd-syncer", "green", "root"]).await?;
    for syncer in &mut syncers {
        wait_in_sync(syncer, &old).await?;
    }
    let from_old = as_primary(&old)?;
    // The other stream still watches the old primary.
    let args = [&["switch", "--stream=blue", "--yes"], &as_strs(&from_old)[..]].concat();
    command_without_stream(&new, &args).await?.assert_error(1, "clients-not-moved")?;
    ensure!(users(&new).await? == ["blue", "etcd-syncer", "green", "root"]);
    let text = run(&new, &["switch", "--all-streams", "--yes"], &from_old).await?;
    ensure!(text.contains("revision of the whole standby"), "{text}");
    ensure!(users(&new).await? == ["blue", "etcd-syncer-promoted", "green", "root"]);
    drop(syncers);

    let mut root = new.client().await?;
    run(&new, &["remove", "--stream=blue", "--yes"], &[]).await?;
    ensure!(users(&new).await? == ["blue", "etcd-syncer-promoted", "green", "root"]);
    // The cluster's own backup may log in as that user.
    for _repetition in 0..2 {
        let text = run(&new, &["remove", "--all-streams", "--yes"], &[]).await?;
        ensure!(text.contains("user \"etcd-syncer-promoted\" is kept"), "{text}");
        ensure!(users(&new).await? == ["blue", "etcd-syncer-promoted", "green", "root"]);
    }
    let records = Some(GetOptions::new().with_prefix());
    ensure!(root.get("-etcd-syncer-meta-/", records).await?.count() == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_deletes_a_moved_user_and_spares_one_that_never_moved() -> Result<()> {
    let (old, new) = secured().await?;
    for name in ["blue", "green", "resident"] {
        add_tenant(&old, name).await?;
    }
    let builder = Syncer::builder(&old, &new)?.source(Source::Watch);
    let mut syncer = builder.args(["--exclude-prefix=/resident/", "--users=scope"]).spawn()?;
    wait_users(&new, &["blue", "etcd-syncer", "green", "root"]).await?;
    wait_in_sync(&mut syncer, &old).await?;
    run(&new, &["switch", "--stream=test", "--yes"], &as_primary(&old)?).await?;
    drop(syncer);

    new.client().await?.user_delete("green").await?;
    let options = "exclude-prefix: /resident/\nusers: scope";
    let sites = SitesFile::write(&old, &new, Source::Watch, options)?.started()?;
    sites.rejoin(Site::Paris, &["--yes"]).await?;
    wait_users(&old, &["blue", "etcd-syncer", "resident", "root"]).await
}
