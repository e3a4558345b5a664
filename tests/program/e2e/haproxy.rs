//! Tests the configuration and routing script in `deploy/haproxy` with real HAProxy, TLS and auth.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{DeleteOptions, WatchStream};
use etcd_syncer_harness::{
    Cluster, Haproxy, META_PREFIX, PATIENCE, STREAM, Sites, Version, as_strs, eventually, on,
    run_until_step,
};
use tokio::time::{sleep, timeout};

/// Several polls of the routing script, during which a connection must stay open.
const SEVERAL_POLLS: Duration = Duration::from_millis(1_500);

/// A connection through HAProxy that does not reconnect when it is closed.
struct Session(WatchStream);

impl Session {
    async fn open(haproxy: &Haproxy) -> Result<Self> {
        let opening = async {
            let mut client = haproxy.client().await?;
            let mut stream = client.watch("never written", None).await?;
            stream.message().await?.context("no watch was created")?;
            anyhow::Ok(Self(stream))
        };
        opening.await.with_context(|| haproxy.log())
    }

    async fn closes_within(&mut self, time: Duration) -> bool {
        matches!(timeout(time, self.0.message()).await, Ok(Err(_) | Ok(None)))
    }
}

/// Restarts HAProxy and connects every 10 ms. The first connection that succeeds must reach
/// `cluster`.
async fn restart_reaches(haproxy: &mut Haproxy, cluster: &Cluster) -> Result<()> {
    let id = cluster.cluster_id().await?;
    haproxy.restart()?;
    let started = Instant::now();
    while started.elapsed() < PATIENCE {
        if let Ok(reached) = haproxy.reached().await {
            ensure!(reached == id, "wrong cluster: {}", haproxy.log());
            return Ok(());
        }
        sleep(Duration::from_millis(10)).await;
    }
    bail!("no route: {}", haproxy.log())
}

/// Asserts that no connection succeeds until `text` appears in the log after the offset `logged`.
async fn refuses_until(haproxy: &Haproxy, logged: usize, text: &str) -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < PATIENCE {
        let is_logged = haproxy.log()[logged..].contains(text);
        let reached = haproxy.reached().await;
        ensure!(reached.is_err(), "{reached:x?}: {}", haproxy.log());
        if is_logged {
            return Ok(());
        }
        sleep(Duration::from_millis(20)).await;
    }
    bail!("no {text:?} in {}", haproxy.log())
}

/// Restarts HAProxy with the given state file, or none. HAProxy must route to no cluster, and
/// log `reason`.
async fn restart_refuses(haproxy: &mut Haproxy, state: Option<&str>, reason: &str) -> Result<()> {
    haproxy.stop();
    match state {
        Some(state) => std::fs::write(haproxy.state_file(), state)?,
        None => std::fs::remove_file(haproxy.state_file())?,
    }
    let logged = haproxy.log().len();
    haproxy.restart()?;
    refuses_until(haproxy, logged, &format!("routing to none: {reason}")).await
}

/// If the script loses its read permission, it must report the error and keep the current route.
async fn lose_permission(sites: &Sites) -> Result<()> {
    let mut session = Session::open(&sites.haproxy).await?;
    // A client for all members may leave a handshake unfinished, which a member then ends while
    // this test waits for the checks.
    let mut root = sites.primary.client_of(0).await?;
    sites.haproxy.wait_for_checks([1, 1, 1]).await?;
    root.user_revoke_role("haproxy", "haproxy").await?;
    sites.haproxy.wait_for_checks([0, 0, 1]).await?;
    eventually("the script reports the error", PATIENCE, async || {
        let log = sites.haproxy.log();
        ensure!(log.contains("cannot query cluster a"), "{log}");
        Ok(())
    })
    .await?;
    ensure!(!session.closes_within(SEVERAL_POLLS).await, "the connection was closed");
    root.user_grant_role("haproxy", "haproxy").await?;
    eventually("the standby has the role again", PATIENCE, async || {
        let log = sites.haproxy.log();
        ensure!(log.contains("cluster b responds again"), "{log}");
        Ok(())
    })
    .await
}

/// A member that accepts connections but serves no reads loses its clients, and only that member.
async fn pause_a_member(sites: &mut Sites) -> Result<()> {
    let follower = (sites.primary.leader().await? + 1) % 3;
    let mut sessions = Vec::new();
    for _ in 0..3 {
        sessions.push(Session::open(&sites.haproxy).await?);
    }
    let logged = sites.haproxy.log().len();
    sites.primary.pause(follower)?;
    let server = format!("server a{}", follower + 1);
    wait_logged(&sites.haproxy, logged, &format!("dropping {server}")).await?;
    let mut closed = 0;
    for session in &mut sessions {
        closed += usize::from(session.closes_within(SEVERAL_POLLS).await);
    }
    ensure!(closed == 1, "{closed}: {}", sites.haproxy.log());
    sites.haproxy.reached().await?;
    sites.primary.resume(follower)?;
    wait_logged(&sites.haproxy, logged, &format!("{server} gets clients again")).await
}

/// An operator sends the clients back while the new primary is down. They must stay when it returns.
async fn override_route(sites: &mut Sites) -> Result<()> {
    sites.standby.kill_all()?;
    std::fs::write(sites.haproxy.state_file(), "a\n")?;
    sites.haproxy.wait_for(&sites.primary).await?;
    let mut session = Session::open(&sites.haproxy).await?;
    let logged = sites.haproxy.log().len();
    sites.standby.restart_all().await?;
    wait_logged(&sites.haproxy, logged, "cluster b responds again").await?;
    let is_closed = session.closes_within(SEVERAL_POLLS).await;
    ensure!(!is_closed, "{}", sites.haproxy.log());

    // Both clusters now look as they would under another stream name.
    let records = DeleteOptions::new().with_prefix();
    let mut standby = sites.standby.client().await?;
    standby.delete(META_PREFIX, Some(records)).await?;
    wait_logged(&sites.haproxy, logged, "NEITHER CLUSTER HAS STREAM").await
}

async fn wait_logged(haproxy: &Haproxy, logged: usize, text: &str) -> Result<()> {
    eventually(text, PATIENCE, async || {
        let log = haproxy.log();
        ensure!(log[logged..].contains(text), "{log}");
        Ok(())
    })
    .await
}

/// Runs a switchover. Connections must stay on the frozen primary until the standby opens, then
/// close.
async fn switch(sites: &Sites) -> Result<()> {
    let mut session = Session::open(&sites.haproxy).await?;
    let args = sites.args()?;
    let args = as_strs(&args);
    let switching = run_until_step("switch", &sites.standby, &args, "primary-frozen").await?;
    ensure!(!session.closes_within(SEVERAL_POLLS).await, "closed too early");
    let (is_done, output) = switching.finish().await?;
    ensure!(is_done, "{output}");
    ensure!(session.closes_within(PATIENCE).await, "{}", sites.haproxy.log());
    sites.haproxy.wait_for(&sites.standby).await?;
    sites.haproxy.client().await?.put("moved", "", None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_switchover_and_a_failback() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let mut sites = Box::pin(Sites::start(version, &[])).await?;
        restart_reaches(&mut sites.haproxy, &sites.primary).await?;

        // A reload must close the old process's connections, which would otherwise miss the
        // switchover.
        let mut session = Session::open(&sites.haproxy).await?;
        sites.haproxy.reload()?;
        ensure!(session.closes_within(PATIENCE).await, "the connection outlived the reload");
        sites.haproxy.wait_for(&sites.primary).await?;

        switch(&sites).await?;

        // Simulate an HAProxy that was stopped during the switchover.
        sites.haproxy.stop();
        std::fs::write(sites.haproxy.state_file(), "a 0\n")?;
        restart_reaches(&mut sites.haproxy, &sites.standby).await?;

        sites.standby.kill_all()?;
        restart_refuses(&mut sites.haproxy, Some("a 0\n"), "cluster a is frozen").await?;
        sites.standby.restart_all().await?;
        sites.haproxy.wait_for(&sites.standby).await?;

        let mut session = Session::open(&sites.haproxy).await?;
        Box::pin(sites.reverse_direction()).await?;
        ensure!(!session.closes_within(SEVERAL_POLLS).await, "closed by --back");
        switch(&sites).await?;

        // Both clusters have the open key now.
        sites.haproxy.stop();
        std::fs::remove_file(sites.haproxy.state_file())?;
        restart_reaches(&mut sites.haproxy, &sites.standby).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_failover_and_never_fall_back() -> Result<()> {
    on(&[Version::V3_5], async |version| {
        let mut sites = Box::pin(Sites::start(version, &[])).await?;
        lose_permission(&sites).await?;
        let follower = (sites.primary.leader().await? + 1) % 3;
        sites.primary.kill(follower)?;
        for _ in 0..6 {
            let reached = sites.haproxy.reached().await;
            reached.context("one member of three is down")?;
        }

        sites.primary.kill_all()?;
        let reason = "cluster a does not respond";
        restart_refuses(&mut sites.haproxy, Some("a 0\n"), reason).await?;
        sites.run("promote", &[]).await?;
        sites.haproxy.wait_for(&sites.standby).await?;

        // Nothing freezes the lost primary, so only HAProxy keeps clients away from it.
        sites.syncer.kill()?;
        let mut session = Session::open(&sites.haproxy).await?;
        sites.primary.restart_all().await?;
        sites.primary.client().await?.put("stray", "", None).await?;
        ensure!(
            !session.closes_within(SEVERAL_POLLS).await,
            "HAProxy routed back to the lost primary"
        );

        let logged = sites.haproxy.log().len();
        sites.standby.kill_all()?;
        refuses_until(&sites.haproxy, logged, "Server etcd/b3 is DOWN").await?;
        let state = std::fs::read_to_string(sites.haproxy.state_file())?;
        let reason = "cluster b does not respond";
        restart_refuses(&mut sites.haproxy, Some(&state), reason).await?;
        restart_refuses(&mut sites.haproxy, None, "cannot tell").await?;

        sites.standby.restart_all().await?;
        restart_reaches(&mut sites.haproxy, &sites.standby).await?;
        Box::pin(override_route(&mut sites)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_do_not_follow_a_standby_that_has_a_copy_of_the_opening() -> Result<()> {
    let mut sites = Box::pin(Sites::start(Version::V3_6, &[])).await?;
    pause_a_member(&mut sites).await?;
    switch(&sites).await?;
    Box::pin(sites.reverse_direction()).await?;
    let mut session = Session::open(&sites.haproxy).await?;
    ensure!(!session.closes_within(SEVERAL_POLLS).await);

    // A backup of the primary brings this key, if it is restored between two polls.
    sites.syncer.kill()?;
    let key = [META_PREFIX, STREAM.as_bytes(), b"/open"].concat();
    let found = sites.primary.client().await?.get(&*key, None).await?;
    let time = found.kvs().first().context("not open")?.value();
    sites.standby.client().await?.put(key, time, None).await?;
    let is_closed = session.closes_within(3 * SEVERAL_POLLS).await;
    ensure!(!is_closed, "{}", sites.haproxy.log());
    Ok(())
}

/// Edits the configuration as `deploy/runbooks/remove.md` says, with cluster `a` as the primary.
fn fix_route(haproxy: &Haproxy) -> Result<()> {
    let config = std::fs::read_to_string(haproxy.config_file())?;
    let (before, program) = config.split_once("program etcd-route").context("no program")?;
    let section_end = program.find(".endif").context("the section has no end")?;
    let config = [before, &program[section_end..]].concat();
    let config = config.replace("default-server disabled", "default-server");
    let lines = config.split_inclusive('\n');
    let kept: String = lines.filter(|line| !line.trim_start().starts_with("server b")).collect();
    Ok(std::fs::write(haproxy.config_file(), kept)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fixed_route_needs_nothing_of_etcd_syncer() -> Result<()> {
    let mut sites = Box::pin(Sites::start(Version::V3_6, &[])).await?;
    fix_route(&sites.haproxy)?;
    restart_reaches(&mut sites.haproxy, &sites.primary).await?;

    sites.syncer.kill()?;
    let mut root = sites.primary.client_of(0).await?;
    let records = DeleteOptions::new().with_prefix();
    root.delete(META_PREFIX, Some(records)).await?;
    root.user_delete("haproxy").await?;
    restart_reaches(&mut sites.haproxy, &sites.primary).await?;

    let logged = sites.haproxy.log().len();
    sites.primary.kill_all()?;
    refuses_until(&sites.haproxy, logged, "has no server available").await
}
