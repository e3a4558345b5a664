//! Tests that etcd-syncer's client logs in again whenever etcd's own client would, that a password
//! takes precedence over a certificate, and that the logins outlast moves.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Direction::{Forward, Reverse};
use etcd_syncer_harness::{
    Cluster, HOST, Installation, Login, PASSWORD, PATIENCE, Pair, Version, as_strs, attach,
    clusters, command, error_id, program, wait_in_sync, wait_same_keys_and_values,
};

/// A simple token ends in a raft index, and etcd blocks a request until its log reaches that index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_from_before_a_restore_is_replaced() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let (primary, mut standby) = clusters(Version::V3_6, standby).await?;
    let mut client = standby.client().await?;
    for _ in 0..300 {
        client.delete("absent", None).await?;
    }
    let mut syncer = attach(&primary, &standby, &["--lock-ttl=1m"]).await?;
    primary.client().await?.put("a", "1", None).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup.db");
    let path = backup.to_str().context("a path that is not UTF-8")?;
    standby.etcdctl(&["snapshot", "save", path]).await?;
    standby.restore(&backup).await?;
    primary.client().await?.put("a", "2", None).await?;
    let same = wait_same_keys_and_values(&primary, &standby, PATIENCE).await;
    same.with_context(|| syncer.log().unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_is_used_although_the_certificate_names_another_user() -> Result<()> {
    let secured = || Cluster::builder(Version::V3_6).secured(Login::Both);
    let mut pair = Pair::start(secured(), secured()).await?;
    pair.wait_in_sync().await?;
    let Pair { syncer, primary, standby } = &mut pair;
    let security = primary.security().context("not secured")?;
    let files = security.issue("a-host-without-a-user")?;
    let directory = tempfile::tempdir()?;
    let password = directory.path().join("password");
    std::fs::write(&password, PASSWORD)?;
    let args = [
        format!("--primary-endpoints={}", primary.client_endpoints()[0]),
        format!("--primary-cacert={}", security.ca_file()),
        format!("--primary-cert={}", files.cert.display()),
        format!("--primary-key={}", files.key.display()),
        format!("--primary-password-file={}", password.display()),
        "--primary-user=root".to_owned(),
        "--dry-run".to_owned(),
    ];
    command("switch", standby, &as_strs(&args)).await?.assert_success()?;

    // A wrong password is reported as such, although etcd accepts the certificate.
    std::fs::write(&password, "wrong")?;
    let rejected = "cannot log in to the primary as \"root\"";
    let switched = command("switch", standby, &as_strs(&args)).await?;
    let text = &switched.stderr;
    ensure!(!switched.is_success() && text.contains(rejected), "{text}");
    syncer.respawn_with(&args[..args.len() - 1])?;
    let is_reported = |status: &serde_json::Value| status["primary_login_error"].is_string();
    syncer.wait_status("the login error", PATIENCE, is_reported).await?;
    syncer.wait_logged("primary-password-rejected").await.map(drop)
}

/// The restart of the standby ends every token that was issued for the old password.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_instance_reads_a_rotated_password_from_its_file() -> Result<()> {
    let secured = || Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let (primary, mut standby) = clusters(secured(), secured()).await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("password");
    std::fs::write(&file, PASSWORD)?;
    let option = format!("--standby-password-file={}", file.display());
    let mut syncer = attach(&primary, &standby, &[&option, "--lock-ttl=1m"]).await?;
    primary.client().await?.put("a", "1", None).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    let is_at_risk = |status: &serde_json::Value| {
        let mut risks = status["failover_risks"].as_array().into_iter().flatten();
        risks.any(|risk| risk["check"] == "standby_access")
    };
    std::fs::remove_file(&file)?;
    syncer.wait_status("a warning of the missing file", PATIENCE, is_at_risk).await?;
    std::fs::write(&file, PASSWORD)?;
    syncer.wait_status("no warning", PATIENCE, |status| !is_at_risk(status)).await?;
    std::fs::write(&file, "rotated\n")?;
    syncer.wait_status("a warning of the unfinished rotation", PATIENCE, is_at_risk).await?;
    let mut client = standby.client().await?;
    client.user_change_password("etcd-syncer", "rotated").await?;
    standby.stop(0).await?;
    standby.restart(0).await?;
    primary.client().await?.put("a", "2", None).await?;
    let same = wait_same_keys_and_values(&primary, &standby, PATIENCE).await;
    same.with_context(|| syncer.log().unwrap_or_default())
}

/// etcd accepts the certificate, and then denies the requests of the certificate's user.
#[tokio::test]
async fn a_wrong_password_for_the_standby_is_not_reported_as_a_missing_role() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).secured(Login::Both);
    let standby = standby.start().await?;
    let security = standby.security().context("not secured")?;
    let files = security.issue("a-host-without-a-user")?;
    let args = [
        "promote".to_owned(),
        "--dry-run".to_owned(),
        format!("--standby-endpoints={}", standby.endpoints()),
        format!("--standby-cacert={}", security.ca_file()),
        format!("--standby-cert={}", files.cert.display()),
        format!("--standby-key={}", files.key.display()),
        "--standby-user=root".to_owned(),
    ];
    let password = [("ETCD_SYNCER_STANDBY_PASSWORD", "wrong")];
    let output = program::run(&std::env::temp_dir(), &as_strs(&args), &password).await?;
    let text = output.stderr;
    ensure!(error_id(&text) == Some("login-rejected"), "{text}");
    Ok(())
}

/// The user of B's certificate does not exist, so only the right password gives access there.
#[tokio::test]
async fn logins_with_one_name_and_two_passwords_fail_back_twice() -> Result<()> {
    let secured = |login| Cluster::builder(Version::V3_6).secured(login);
    let (a, b) = clusters(secured(Login::Both), secured(Login::ProductionStandby)).await?;
    let mut site = Installation::configure(a, b)?;
    site.seed().await?;
    site.attach().await?;
    let report = site.run(Forward, "switch --yes").await?;
    site.convert_as_printed(&report).await?;
    for (direction, standby) in [(Reverse, "site-a"), (Forward, "site-b")].repeat(2) {
        site.run(direction, &format!("rejoin --yes {standby}")).await?;
        site.wait_replicating(direction).await?;
        site.run(direction, "check").await?;
        site.run(direction, &format!("switch --yes --to {standby}")).await?;
    }
    Ok(())
}

/// The certificate's user has been replicated to the standby, where it could fence the stream.
#[tokio::test]
async fn a_rejected_password_stops_a_move_before_its_first_change() -> Result<()> {
    let mut site = Installation::production(Version::V3_6).await?;
    std::fs::write(site.directory().join("standby-password"), "wrong")?;
    for words in ["switch --yes", "promote --force --yes", "drill"] {
        site.try_run(Forward, words).await?.assert_error(22, "login-rejected")?;
    }
    site.a.client().await?.put("later", "", None).await?;
    Box::pin(wait_same_keys_and_values(&site.a, &site.b, PATIENCE)).await?;

    site.adopt_sites()?;
    let checked = site.try_run(Forward, "check").await?;
    let text = checked.printed();
    ensure!(text.contains("sites.b.password-file"), "{text}");
    Ok(())
}

#[tokio::test]
async fn the_certificate_is_used_once_no_user_has_the_password() -> Result<()> {
    let site = Installation::production(Version::V3_6).await?;
    site.run(Forward, "switch --yes").await?;
    let mut root = site.b.client().await?;
    root.user_delete("etcd-syncer-promoted").await?;
    let users = root.user_list().await?;
    ensure!(users.users() == [HOST, "root"], "{users:?}");
    site.try_run(Forward, "promote --dry-run --stream=other")
        .await?
        .assert_error(1, "no-such-stream")
}

#[tokio::test]
async fn remove_deletes_the_users_of_the_password_and_of_the_certificate() -> Result<()> {
    let site = Installation::production(Version::V3_6).await?;
    site.run(Forward, "switch --yes").await?;
    site.run(Forward, "remove --yes").await?;
    let users = site.b.client().await?.user_list().await?;
    ensure!(users.users() == ["root"], "{users:?}");
    let repeated = site.try_run(Forward, "remove --yes").await?;
    ensure!(repeated.printed().contains("it has deleted this login"), "{repeated:?}");
    Ok(())
}
