//! Tests that both instances of a stream report the same state and next step in each emergency, with
//! TLS and auth.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use etcd_syncer_harness::{
    Capture as _, CertificateSpec, Cluster, LEARNER, Login, PASSWORD, PATIENCE, SYNCER, Syncer,
    SyncerBuilder, Version, as_strs, attach_both, binary, bound, clusters, command, eventually,
    free_port, primary_args, report, run_quoted_commands, run_until_step, step_ids, wait_phase,
};
use serde_json::Value;

struct Stream {
    primary: Cluster,
    standby: Cluster,
    instances: [Syncer; 2],
}

async fn start(
    primary: (Version, usize),
    login: Login,
    change: impl Fn(SyncerBuilder) -> Result<SyncerBuilder>,
) -> Result<Stream> {
    start_with(primary, [login, Login::Certificates], change).await
}

async fn start_with(
    (version, members): (Version, usize),
    [login, standby_login]: [Login; 2],
    change: impl Fn(SyncerBuilder) -> Result<SyncerBuilder>,
) -> Result<Stream> {
    let primary = Cluster::builder(version).secured(login).members(members);
    let standby = Cluster::builder(Version::V3_6).secured(standby_login);
    let (primary, standby) = clusters(primary, standby).await?;
    primary.client_of(0).await?.put("a", "1", None).await?;
    let builder = || {
        let builder = Syncer::builder(&primary, &standby)?.args(primary_args(&primary)?);
        let mut builder = builder.args(["--lock-ttl=2s", "--fence-primary"]);
        for (side, login) in [("PRIMARY", login), ("STANDBY", standby_login)] {
            if login != Login::Certificates {
                builder = builder.env(format!("ETCD_SYNCER_{side}_PASSWORD"), PASSWORD);
            }
        }
        change(builder)
    };
    let instances = attach_both(&primary, [builder()?, builder()?]).await?;
    Ok(Stream { primary, standby, instances })
}

fn risks(status: &Value) -> Vec<&str> {
    let risks = status["failover_risks"].as_array().into_iter().flatten();
    risks.filter_map(|risk| risk["check"].as_str()).collect()
}

impl Stream {
    async fn statuses(&self) -> Result<[Value; 2]> {
        let [one, two] = &self.instances;
        Ok([one.status().await?, two.status().await?])
    }

    async fn wait_healthy(&self) -> Result<()> {
        self.wait("in_sync", &[], PATIENCE).await.map(drop)
    }

    /// Both instances must report `state` and `expected` risks within ten seconds.
    async fn expect(&self, state: &str, expected: &[&str]) -> Result<[Value; 2]> {
        self.wait(state, expected, bound(Duration::from_secs(10))).await
    }

    async fn wait(&self, state: &str, expected: &[&str], within: Duration) -> Result<[Value; 2]> {
        let agreeing = eventually(state, within, async || {
            let statuses = self.statuses().await?;
            for (status, instance) in statuses.iter().zip(&self.instances) {
                let is_expected = status["verdict"]["state"] == state && risks(status) == expected;
                ensure!(is_expected, "{status}");
                check_other_views(instance, state, expected).await?;
            }
            let [one, two] = &statuses;
            ensure!(one["verdict"] == two["verdict"], "{one}\n{two}");
            ensure!(one["commands"] == two["commands"], "{one}\n{two}");
            Ok(statuses)
        });
        Box::pin(agreeing).await
    }

    fn cluster_of(&mut self, outage: &str) -> &mut Cluster {
        match outage.starts_with("primary") {
            true => &mut self.primary,
            false => &mut self.standby,
        }
    }

    fn lock_acquisitions(&self) -> Result<usize> {
        let [one, two] = &self.instances;
        Ok(one.events("lock-acquired")?.len() + two.events("lock-acquired")?.len())
    }
}

/// The probe, the metrics and the command agree with `/status`.
async fn check_other_views(instance: &Syncer, state: &str, risks: &[&str]) -> Result<()> {
    let is_in_sync = state == "in_sync";
    let probe = instance.get("/insync").await?;
    ensure!((probe.status == 200) == is_in_sync, "{probe:?}");
    let risks = risks.iter().map(|check| format!("failover_risk{{check=\"{check}\"}}"));
    for series in risks.clone().chain([format!("state{{state=\"{state}\"}}")]) {
        ensure!(instance.metric(&format!("etcd_syncer_{series}")).await? > 0.0, "{series}");
    }
    let mut command = tokio::process::Command::new(binary());
    let command = command.args(["status", "--listen-status", &instance.status_address()]);
    let output = command.capture().await?;
    let text = &output.stdout;
    ensure!(output.is_success() == (is_in_sync && !text.contains("WARNING")), "{text}");
    ensure!(text.matches("WARNING").count() >= risks.count(), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_suggest_the_failover_for_a_lost_primary() -> Result<()> {
    let mut stream = Box::pin(start((Version::V3_6, 3), Login::Certificates, Ok)).await?;
    stream.wait_healthy().await?;
    let acquisitions = stream.lock_acquisitions()?;
    stream.primary.kill(0)?;
    stream.primary.kill(1)?;
    let [without_quorum, _] = stream.expect("primary_without_quorum", &[]).await?;
    stream.primary.kill(2)?;
    let statuses = stream.expect("primary_unreachable", &[]).await?;
    for status in &statuses {
        ensure!(status["loss"]["unknown"].is_null(), "{status}");
        ensure!(status["commands"] == without_quorum["commands"], "{status}");
    }
    // Longer than the active instance waits before it would yield the lock.
    let is_long_silent =
        |status: &Value| status["raft"]["last_heard_seconds"].as_f64() > Some(12.0);
    let [active, _] = &mut stream.instances;
    active.wait_status("a long silence", PATIENCE, is_long_silent).await?;
    ensure!(stream.lock_acquisitions()? == acquisitions);

    let promote = statuses[1]["commands"][0].as_str().context("no command")?;
    run_quoted_commands(&format!("`{promote} --yes`")).await?;
    for status in stream.expect("promoted", &[]).await? {
        ensure!(status["promotion"]["keeps_frozen"] == true, "{status}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_that_start_after_the_loss_of_the_primary_notice_the_promotion() -> Result<()> {
    let mut stream = Box::pin(start((Version::V3_6, 1), Login::Certificates, Ok)).await?;
    stream.wait_healthy().await?;
    stream.primary.kill(0)?;
    for instance in &mut stream.instances {
        instance.respawn()?;
    }
    let [lost, _] = stream.wait("primary_unreachable", &[], PATIENCE).await?;
    let promote = lost["commands"][0].as_str().context("no command")?;
    run_quoted_commands(&format!("`{promote} --yes`")).await?;
    stream.expect("promoted", &[]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_report_a_standby_that_is_dead_or_full() -> Result<()> {
    let mut stream = Box::pin(start((Version::V3_5, 1), Login::Passwords, Ok)).await?;
    stream.wait_healthy().await?;
    let mut alarm = AlarmOptions::new();
    alarm.with_member(stream.standby.member_id(0)?);
    let mut client = stream.standby.client().await?;
    client.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(alarm)).await?;
    let [full, _] = stream.expect("standby_full", &[]).await?;
    let disarm = full["commands"][0].as_str().context("no command")?;
    run_quoted_commands(&format!("`{disarm}`")).await?;
    stream.wait_healthy().await?;

    stream.standby.kill(0)?;
    let [dead, _] = stream.expect("standby_unavailable", &[]).await?;
    ensure!(dead["commands"][0].is_null(), "{dead}");
    stream.standby.restart(0).await?;
    stream.wait_healthy().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_is_not_taken_for_a_wrong_password() -> Result<()> {
    for login in [Login::Passwords, Login::Both] {
        let mut stream = Box::pin(start_with((Version::V3_6, 1), [login; 2], Ok)).await?;
        stream.wait_healthy().await?;
        stream.primary.kill(0)?;
        stream.wait("primary_unreachable", &[], PATIENCE).await?;
        let mut args = primary_args(&stream.primary)?;
        args.extend(["--yes", "--fence-primary"].map(str::to_owned));
        let args = as_strs(&args);
        // The instances log in before the promotion replaces their user.
        drop(run_until_step("promote", &stream.standby, &args, "standby-fenced").await?);
        for instance in &mut stream.instances {
            wait_phase(instance, "promoting").await?;
        }
        report("promote", &stream.standby, &args).await?;
        stream.wait("promoted", &[], PATIENCE).await?;
        for instance in &stream.instances {
            let log = instance.log()?;
            ensure!(!log.contains("password is wrong"), "{log}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_leaves_no_warning_about_access() -> Result<()> {
    let mut stream = Box::pin(start((Version::V3_6, 1), Login::Passwords, Ok)).await?;
    for outage in ["standby_unavailable", "primary_unreachable"] {
        stream.wait_healthy().await?;
        stream.cluster_of(outage).kill(0)?;
        stream.wait(outage, &[], PATIENCE).await?;
        // Long enough for two checks of the access to fail.
        tokio::time::sleep(Duration::from_secs(5)).await;
        stream.cluster_of(outage).restart(0).await?;
        let mut warned = BTreeSet::new();
        eventually("in sync again", PATIENCE, async || {
            let statuses = stream.statuses().await?;
            warned.extend(statuses.iter().flat_map(risks).map(str::to_owned));
            ensure!(statuses.iter().all(|status| status["verdict"]["state"] == "in_sync"));
            Ok(())
        })
        .await?;
        ensure!(!warned.iter().any(|risk| risk.ends_with("_access")), "{warned:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_warn_of_a_learner_port_that_members_cannot_reach() -> Result<()> {
    let closed =
        |it: SyncerBuilder| Ok(it.advertise(format!("https://127.0.0.1:{}", free_port()?)));
    let stream = Box::pin(start((Version::V3_7, 1), Login::Certificates, closed)).await?;
    stream.expect("in_sync", &["peer_port"]).await?;
    stream.instances[0].wait_logged("failover-at-risk").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_warn_of_logins_that_a_failover_could_not_use() -> Result<()> {
    let stream = Box::pin(start((Version::V3_4, 1), Login::Passwords, Ok)).await?;
    stream.wait_healthy().await?;
    let mut primary = stream.primary.client().await?;
    primary.user_change_password(SYNCER, "another").await?;
    let statuses = eventually("both warn", bound(Duration::from_secs(10)), async || {
        let statuses @ [one, two] = &stream.statuses().await?;
        ensure!(statuses.iter().all(|status| risks(status) == ["primary_access"]), "{one}\n{two}");
        ensure!(one["verdict"] == two["verdict"], "{one}\n{two}");
        Ok(statuses.clone())
    });
    for status in statuses.await? {
        let text = status["failover_risks"][0]["text"].to_string();
        ensure!(text.contains("password is wrong") && !text.contains("role"), "{text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_rejects_the_certificates_is_not_taken_for_lost() -> Result<()> {
    let mut stream = Box::pin(start((Version::V3_6, 1), Login::Certificates, Ok)).await?;
    stream.wait_healthy().await?;
    let args = primary_args(&stream.primary)?;
    let security = stream.primary.security().context("not secured")?;
    for name in [SYNCER, LEARNER] {
        let mut spec = CertificateSpec::new(name, &["127.0.0.1"]);
        spec.until = SystemTime::now() - Duration::from_secs(1);
        security.issue_like(&spec, name)?;
    }
    for instance in &mut stream.instances {
        instance.respawn()?;
    }
    for instance in &mut stream.instances {
        let is_explained = |it: &Value| it["not_in_sync_id"] == "primary-certificate-error";
        let status = instance.wait_status("the cause", PATIENCE, is_explained).await?;
        ensure!(
            status["verdict"]["state"] == "disconnected" && status["commands"][0].is_null(),
            "{status}"
        );
    }
    let args = [as_strs(&args), vec!["--yes"]].concat();
    command("promote", &stream.standby, &args).await?.assert_error(1, "primary-certificate-error")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_does_not_hide_the_wrong_password_of_a_passive_instance() -> Result<()> {
    let logins = [Login::Certificates, Login::Both];
    let mut stream = Box::pin(start_with((Version::V3_6, 1), logins, Ok)).await?;
    stream.wait_healthy().await?;
    let [active, passive] = &mut stream.instances;
    let file = passive.data_dir().with_extension("password");
    std::fs::write(&file, "wrong")?;
    passive.add_arg(format!("--standby-password-file={}", file.display()));
    passive.respawn()?;
    passive
        .wait_status("the cause", PATIENCE, |status| {
            risks(status) == ["takeover", "standby_access"]
        })
        .await?;
    active.wait_status("the risk", PATIENCE, |status| risks(status) == ["takeover"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_that_a_restart_of_the_standby_revives_is_not_believed() -> Result<()> {
    let mut stream = Box::pin(start((Version::V3_6, 1), Login::Certificates, Ok)).await?;
    stream.wait_healthy().await?;
    stream.standby.stop(0).await?;
    let [active, passive] = &mut stream.instances;
    active.pause()?;
    passive
        .wait_status("the outage", PATIENCE, |status| {
            status["verdict"]["state"] == "standby_unavailable"
        })
        .await?;
    stream.standby.restart(0).await?;
    let status =
        passive.wait_status("in sync", PATIENCE, |status| status["not_in_sync"].is_null()).await?;
    ensure!(status["phase"] == "streaming", "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_resumes_once_a_revoked_role_is_granted_again() -> Result<()> {
    let logins = [Login::Passwords; 2];
    let mut stream = Box::pin(start_with((Version::V3_6, 1), logins, Ok)).await?;
    stream.wait_healthy().await?;
    stream.standby.client().await?.user_revoke_role(SYNCER, "root").await?;
    stream.primary.client().await?.put("b", "2", None).await?;
    stream.instances[0].wait_logged("root-role-missing").await?;
    stream.standby.client().await?.user_grant_role(SYNCER, "root").await?;
    stream.instances[0].wait_logged("access-regained").await?;
    stream.wait_healthy().await?;
    ensure!(stream.standby.client().await?.get("b", None).await?.count() == 1);

    for instance in &mut stream.instances {
        instance.terminate()?;
        instance.wait_exit(PATIENCE).await?;
    }
    stream.primary.kill(0)?;
    let mut args = primary_args(&stream.primary)?;
    args.extend(["--yes", "--fence-primary"].map(str::to_owned));
    let report = report("promote", &stream.standby, &as_strs(&args)).await?;
    ensure!(step_ids(&report).contains(&"no-active-instance"), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_halt_while_the_standby_rejects_their_password() -> Result<()> {
    let logins = [Login::Passwords; 2];
    let mut stream = Box::pin(start_with((Version::V3_6, 1), logins, Ok)).await?;
    stream.wait_healthy().await?;
    let mut standby = stream.standby.client().await?;
    standby.user_change_password(SYNCER, "another").await?;
    for status in stream.expect("halted", &[]).await? {
        ensure!(status["halted"]["id"] == "login-rejected", "{status}");
    }
    for instance in &stream.instances {
        instance.wait_logged("login-rejected").await?;
    }
    stream.primary.client().await?.put("b", "2", None).await?;
    let [_, stopped] = &mut stream.instances;
    stopped.terminate()?;
    ensure!(stopped.wait_exit(PATIENCE).await? == Some(22));

    let mut standby = stream.standby.client().await?;
    standby.user_change_password(SYNCER, PASSWORD).await?;
    stopped.respawn()?;
    stream.wait_healthy().await?;
    ensure!(stream.standby.client().await?.get("b", None).await?.count() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_warn_of_a_missing_role_and_an_expired_certificate() -> Result<()> {
    let mut stream = Box::pin(start((Version::V3_5, 1), Login::Certificates, Ok)).await?;
    stream.wait_healthy().await?;
    let mut spec = CertificateSpec::new(SYNCER, &["127.0.0.1"]);
    spec.until = SystemTime::now() + Duration::from_secs(6);
    let security = stream.primary.security().context("not secured")?;
    security.issue_like(&spec, SYNCER)?;
    tokio::time::sleep(Duration::from_secs(6)).await;
    stream.expect("in_sync", &["primary_access", "certificate"]).await?;

    security.issue_like(&CertificateSpec::new(SYNCER, &["127.0.0.1"]), SYNCER)?;
    let mut primary = stream.primary.client().await?;
    primary.user_revoke_role(SYNCER, "root").await?;
    // A new process checks the role at once.
    for instance in &mut stream.instances {
        instance.respawn()?;
    }
    stream.wait("in_sync", &["primary_role"], PATIENCE).await.map(drop)
}
