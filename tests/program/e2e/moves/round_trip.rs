//! Tests a switchover with flags, and then two rejoins and a failover with `sites`. The commands
//! are killed after each step.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, LeaseGrantOptions, PutOptions};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Cluster, Keys, Login, META_PREFIX, PASSWORD, PATIENCE, Pair, SitesFile, Source, Version,
    as_strs, attach, cases, command, error_id, eventually, read_keys, run_killed_at_each_step,
    run_until_step, wait_same_keys_and_values,
};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinHandle;

/// A lease that the client keeps alive on whichever cluster it is connected to.
const LEASE: i64 = 5;
/// Outlasts the killed commands, between which nothing renews the lease on the standby.
const LEASE_TTL: i64 = 15;

/// Returns the options for connecting and logging in to `primary`.
fn login_args(primary: &Cluster, directory: &Path) -> Result<Vec<String>> {
    let security = primary.security().context("the cluster is not secured")?;
    let password = directory.join("password");
    std::fs::write(&password, PASSWORD)?;
    Ok(vec![
        "--yes".to_owned(),
        format!("--primary-endpoints={}", primary.endpoints()),
        format!("--primary-cacert={}", security.ca_file()),
        "--primary-user=root".to_owned(),
        format!("--primary-password-file={}", password.display()),
    ])
}

fn keep_alive(client: Client) -> JoinHandle<Result<()>> {
    tokio::spawn(async move {
        let (mut keeper, mut responses) = client.lease_client().keep_alive(LEASE).await?;
        loop {
            keeper.keep_alive().await?;
            responses.message().await?.context("the stream has ended")?;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    })
}

async fn put_with_lease(client: &Client, key: &str) -> Result<()> {
    let held = PutOptions::new().with_lease(LEASE);
    client.kv_client().put(key, "", Some(held)).await?;
    Ok(())
}

async fn count(client: &Client, key: &str) -> Result<i64> {
    Ok(client.kv_client().get(key, None).await?.count())
}

/// The key's create revision and mod revision.
async fn revisions(client: &Client, key: &str) -> Result<(i64, i64)> {
    let found = client.kv_client().get(key, None).await?;
    let found = found.kvs().first().context("the key is gone")?;
    Ok((found.create_revision(), found.mod_revision()))
}

/// Repeating `switch` with `--hold` must renew the leases of clients that have not moved yet.
async fn hold_for_late_clients(new: &Cluster, args: &[&str]) -> Result<()> {
    let hold = format!("--hold={}s", LEASE_TTL + 2);
    let held = command("switch", new, &[args, &[hold.as_str()]].concat()).await?;
    let client = new.client().await?;
    held.assert_success()?;
    let left = client.lease_client().time_to_live(LEASE, None).await?;
    ensure!(left.ttl() > 0, "{left:?}, {held:?}");
    Ok(())
}

/// Runs a switchover that is killed after each step, then a rejoin: the old primary becomes the
/// standby and resumes from its existing data.
async fn switch_and_rejoin(pair: &mut Pair, from: Version) -> Result<SitesFile> {
    let Pair { syncer, primary: old, standby: new } = pair;
    let directory = tempfile::tempdir()?;
    let old_client = old.client().await?;
    let options = LeaseGrantOptions::new().with_id(LEASE);
    old_client.lease_client().grant(LEASE_TTL, Some(options)).await?;
    let alive = keep_alive(old_client.clone());
    put_with_lease(&old_client, "held").await?;
    old_client.kv_client().put("old", "1", None).await?;
    let args = login_args(old, directory.path())?;
    let args = &as_strs(&args);
    let steps = run_killed_at_each_step("switch", new, args).await?;
    println!("{steps:#?}");
    ensure!(steps.len() > 8, "{steps:?}");
    alive.abort();
    let refused = old_client.kv_client().put("late", "", None).await;
    ensure!(refused.is_err(), "the old primary accepts writes");
    hold_for_late_clients(new, args).await?;
    // Log in again: replicating a user invalidates its tokens on the standby.
    let new_client = new.client().await?;
    let alive = keep_alive(new_client.clone());

    put_with_lease(&new_client, "lock").await?;
    new_client.kv_client().put("new", "1", None).await?;
    new_client.kv_client().delete("old", None).await?;
    eventually("the lease expires on the old primary", PATIENCE, async || {
        let left = old_client.lease_client().time_to_live(LEASE, None).await?;
        ensure!(left.ttl() <= 0, "{left:?}");
        Ok(())
    })
    .await?;
    syncer.kill()?;
    // The second part needs an old primary that only its rejoin freezes.
    let sites = SitesFile::write(old, new, Source::Raft, "fence-primary: false")?.started()?;
    let done = sites.rejoin(Paris, &["--yes"]).await?;
    println!("{done:#}");
    ensure!(done["saved"].is_null() && done["is_aligned"] == true, "{done}");
    ensure!(done["has_other_writers"] == false, "{done}");
    ensure!(done["users_without_password"] == json!([]), "{done}");
    wait_same_keys_and_values(new, old, PATIENCE).await?;
    // Before 3.6, users can still be changed on a frozen primary, so the rejoin compares everything.
    if from >= Version::V3_6 {
        ensure!(done["revisions"].as_u64() > Some(0), "{done}");
        let old_client = old.client().await?;
        let both =
            tokio::try_join!(revisions(&new_client, "lock"), revisions(&old_client, "lock"))?;
        ensure!(both.0 == both.1, "{both:?}");
    }
    alive.abort();
    Ok(sites)
}

/// Returns the keys without a lease, as leased keys may expire at any time.
async fn without_leases(client: &Client) -> Result<Keys> {
    let (_, mut keys) = read_keys(client).await?;
    keys.retain(|_, stored| stored.lease == 0);
    Ok(keys)
}

/// Fails over from the new primary, which then returns with unreplicated writes and is made a
/// standby.
async fn fail_over_and_rejoin(
    old: &Cluster,
    new: &mut Cluster,
    sites: &mut SitesFile,
) -> Result<()> {
    let new_client = new.client().await?;
    sites.instance()?.signal(Signal::STOP)?;
    new_client.kv_client().put("lost", "1", None).await?;
    new_client.kv_client().delete("new", None).await?;
    new.kill(0)?;
    let steps = sites.invocation().run_killed_at_each_step("promote --yes --to paris").await?;
    println!("{steps:#?}");
    ensure!(steps.len() > 6, "{steps:?}");
    let old_client = old.client().await?;
    old_client.kv_client().put("after", "1", None).await?;
    let before = without_leases(&old_client).await?;

    // Neither a resumed instance nor a late `replay` may write to the promoted cluster.
    sites.instance()?.signal(Signal::CONT)?;
    let data_dir = new.data_dir(0)?.display().to_string();
    let late = command("replay", old, &["--data-dir", &data_dir]).await?;
    let printed = &late.stderr;
    // The promotion has also removed the user with which `replay` logs in.
    let is_refused = matches!(error_id(printed), Some("standby-promoted" | "login-rejected"));
    ensure!(!late.is_success() && is_refused, "{printed}");
    eventually("the end of the stream", PATIENCE, async || {
        let status = sites.invocation().try_run("status --json").await?.json()?;
        ensure!(status["phase"] == "promoted", "{status}");
        Ok(())
    })
    .await?;
    ensure!(without_leases(&old_client).await? == before, "the promoted cluster was modified");

    new.spawn(0)?;
    new.wait_ready().await?;
    let rejoin = SitesFile::rejoin_words(Berlin, &["--yes"]);
    let steps = sites.invocation().run_killed_at_each_step(&rejoin).await?;
    println!("{steps:#?}");
    ensure!(steps.len() > 6, "{steps:?}");
    Ok(())
}

/// The writes that the rejoin overwrote must be recoverable from the snapshot that it saved.
async fn check_saved(sites: &SitesFile, old: &Cluster, version: Version) -> Result<()> {
    let file = sites.saved()?.first().context("nothing was saved")?.display().to_string();
    let empty = Cluster::builder(version).secured(Login::Passwords).start().await?;
    let id = format!("{:x}", old.cluster_id().await?);
    let args = ["--snapshot", &file, "--primary-cluster-id", &id];
    command("replay", &empty, &args).await?.assert_success()?;
    ensure!(
        count(&empty.client().await?, "lost").await? == 1,
        "the saved snapshot is missing the lost write"
    );
    Ok(())
}

/// After `remove`, a promoted cluster can be replicated like any other primary.
async fn attach_new_standby(old: &Cluster, version: Version) -> Result<()> {
    let empty = Cluster::builder(version).secured(Login::Passwords).start().await?;
    let _syncer = attach(old, &empty, &[]).await?;
    wait_same_keys_and_values(old, &empty, PATIENCE).await
}

async fn round_trip(from: Version, to: Version) -> Result<()> {
    println!("{from:?} -> {to:?}");
    let secured = |version| Cluster::builder(version).secured(Login::Passwords);
    let mut pair = Pair::start(secured(from), secured(to)).await?;
    let mut sites = Box::pin(switch_and_rejoin(&mut pair, from)).await?;
    let Pair { primary: mut old, standby: mut new, .. } = pair;
    Box::pin(fail_over_and_rejoin(&old, &mut new, &mut sites)).await?;
    wait_same_keys_and_values(&old, &new, PATIENCE).await?;
    ensure!(count(&new.client().await?, "lost").await? == 0);
    check_saved(&sites, &new, to).await?;
    drop(sites);

    // The login stays for as long as a learner may use it.
    let members = old.member_list().await?;
    let learners = members.iter().filter(|member| member.is_learner());
    for learner in learners {
        old.remove_member(learner.id()).await?;
    }
    let removed = command("remove", &old, &["--yes"]).await?;
    removed.assert_success()?;
    let client = old.client().await?;
    let (_, keys) = read_keys(&client).await?;
    let metadata = keys.keys().filter(|key| key.starts_with(META_PREFIX));
    ensure!(metadata.count() == 0, "{removed:?}");
    let users = client.auth_client().user_list().await?;
    ensure!(users.users() == ["root"], "{users:?}");
    attach_new_standby(&old, to).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_move_to_the_standby_and_fail_back() -> Result<()> {
    // etcd 3.4 is left out: it accepts no password hashes, so no user could log in after the move.
    let pairs = [
        (Version::V3_6, Version::V3_7),
        (Version::V3_5, Version::V3_6),
        (Version::V3_7, Version::V3_6),
    ];
    for (from, to) in cases(&pairs) {
        Box::pin(round_trip(*from, *to)).await?;
    }
    Ok(())
}

/// After an abort, the checkpoint has the learner's id, but not its URL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_from_another_host_frees_the_learner_slot_after_an_aborted_move() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.primary.client().await?.put("key", "", None).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    let args = pair.move_args(&["--force"])?;
    let fenced =
        run_until_step("promote", &pair.standby, &as_strs(&args), "standby-fenced").await?;
    fenced.kill().await?;
    pair.try_move("promote", &["--abort"]).await?.assert_success()?;
    pair.run_move("promote", &["--force"]).await?;
    let sites = SitesFile::write(&pair.primary, &pair.standby, Source::Raft, "")?.started()?;
    sites.rejoin(Paris, &["--yes"]).await?;
    let members = pair.primary.member_list().await?;
    ensure!(members.iter().all(|member| !member.is_learner()), "{members:?}");
    Ok(())
}
