//! Keeps the users, and etcd-syncer's own logins, correct across moves.

use anyhow::{Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Capture as _, Cluster, HOST, Login, NamedSites, Source, Version, clusters,
};
use serde_json::Value;

/// Berlin has a password of its own.
async fn secured(paris: Login) -> Result<NamedSites> {
    let cluster = |login| Cluster::builder(Version::V3_6).secured(login);
    let both = clusters(cluster(paris), cluster(Login::ProductionStandby)).await?;
    NamedSites::configure(both, Source::Raft, "")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_round_trip_leaves_no_stray_user_or_password() -> Result<()> {
    let mut sites = secured(Login::ProductionPrimary).await?;
    let mut paris = sites[Paris].client().await?;
    paris.user_add("app", "right", None).await?;
    sites.protect_paris().await?;
    let mut berlin = sites[Berlin].client().await?;
    berlin.user_change_password("app", "stray").await?;
    sites.refusal("switch --yes --to berlin", "standby-users-changed").await?;
    let mut check = sites.subcommand("check --json");
    let output = check.env("TMPDIR", sites.path("missing")).capture().await?;
    output.assert_code(2)?;
    let report = output.json()?;
    ensure!(!report["passwords_not_compared"].is_null(), "{report}");

    let output = sites.subcommand("check --max-rate=1GiB").capture().await?;
    output.assert_code(2)?;
    ensure!(output.stdout.contains("PASSWORDS WERE NOT COMPARED"), "{}", output.stdout);
    sites.subcommand("check --quick").capture().await?.assert_code(1)?;

    // A running instance could delete this user at any time.
    sites.kill_instance(0);
    berlin.user_add("stray", "stray", None).await?;
    let forecast = sites.run("promote --to berlin --force --dry-run --json").await?;
    ensure!(forecast.contains("is only in the standby"), "{forecast}");
    sites.restart_instance(0)?;
    sites.wait_protected(Paris).await?;
    sites.run("check --repair").await?;
    sites[Berlin].etcdctl(&["--user=app:right", "user", "get", "app"]).await?;

    for to in [Berlin, Paris] {
        sites.report(&format!("switch --to {to}")).await?;
        let mut frozen = sites[to.other()].client().await?;
        frozen.user_change_password("app", "stray").await?;
        sites.report(&format!("rejoin {}", to.other())).await?;
        sites.wait_protected(to).await?;
        sites[to.other()].etcdctl(&["--user=app:right", "user", "get", "app"]).await?;
    }
    let users = sites[Paris].client().await?.user_list().await?;
    ensure!(users.users() == ["app", HOST, "root"], "{users:?}");
    let users = sites[Berlin].client().await?.user_list().await?;
    ensure!(users.users() == ["app", "etcd-syncer", HOST, "root"], "{users:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_as_a_login_and_a_guard_without_its_role_are_reported() -> Result<()> {
    let mut sites = secured(Login::ProductionPrimary).await?;
    sites.put(Paris, "first").await?;
    sites.seed(Berlin).await?;
    sites.run("attach --yes").await?;
    sites[Berlin].client().await?.user_change_password("root", "only-for-berlin").await?;
    let file = sites.path("instance-0.yaml");
    let text = std::fs::read_to_string(&file)?;
    std::fs::write(file, text.replace("  berlin:\n", "  berlin:\n    user: root\n"))?;
    sites.refusal("attach --yes", "site-login-is-root").await?;
    sites.restart_instance(0)?;
    sites.wait_protected(Paris).await?;
    let skips_root = |status: &Value| status["standby_users"]["our_name_is_taken"] == true;
    sites.wait_status("root is skipped", skips_root).await?;
    let forecast = sites.run("switch --to berlin --dry-run --json").await?;
    ensure!(forecast.contains("ROOT'S PASSWORD"), "{forecast}");

    sites.report("switch --to berlin").await?;
    let mut paris = sites[Paris].client().await?;
    paris.user_revoke_role(HOST, "root").await?;
    // A new instance checks at once.
    sites.restart_instance(0)?;
    let is_denied = |status: &Value| status["promotion"]["login_error"].is_string();
    sites.wait_status("the denial", is_denied).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auth_can_be_enabled_after_a_move() -> Result<()> {
    let mut sites = secured(Login::Both).await?;
    sites[Paris].client().await?.auth_disable().await?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    let mut berlin = sites[Berlin].client().await?;
    berlin.auth_enable().await?;
    sites.run("rejoin paris --dry-run").await?;

    berlin.user_delete("etcd-syncer").await?;
    let printed = sites.refusal("rejoin paris --yes", "roles-undecided").await?;
    ensure!(printed.contains("user add etcd-syncer"), "{printed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remove_keeps_the_last_administrator_after_a_way_back_to_3_4() -> Result<()> {
    let cluster = |version| Cluster::builder(version).secured(Login::Both);
    let both = clusters(cluster(Version::V3_4), cluster(Version::V3_7)).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "accept-unchecked-auth: true")?;
    sites.protect_paris().await?;
    sites.report("switch --to berlin").await?;
    sites[Berlin].client().await?.user_change_password("root", "changed").await?;
    // paris gets a random password in place of the hash, and then passes it on to berlin.
    for to in [Paris, Berlin] {
        sites.report(&format!("rejoin {to}")).await?;
        sites.wait_replicating(to.other()).await?;
        sites.report(&format!("switch --to {to} --force")).await?;
        sites.refusal("remove --yes", "root-locked-out").await?;
    }
    Ok(())
}
