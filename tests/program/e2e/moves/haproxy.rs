//! Tests the configuration and routing script in `deploy/haproxy` with real HAProxy, TLS and auth.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{DeleteOptions, WatchStream};
use etcd_syncer_harness::Direction::{self, Forward, Reverse};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{
    Authority, BlockedCommand, Cluster, Haproxy, Installation, Login, META_PREFIX, NamedSites,
    PATIENCE, STREAM, Version, clusters, eventually, on,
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
    first_reaches(haproxy, id).await
}

async fn first_reaches(haproxy: &Haproxy, id: u64) -> Result<()> {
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
async fn lose_permission(sites: &NamedSites, haproxy: &Haproxy) -> Result<()> {
    let mut session = Session::open(haproxy).await?;
    // A client for all members may leave a handshake unfinished, which a member then ends while
    // this test waits for the checks.
    let mut root = sites[Paris].client_of(0).await?;
    haproxy.wait_for_checks([1, 1, 1]).await?;
    root.user_revoke_role("haproxy", "haproxy").await?;
    haproxy.wait_for_checks([0, 0, 1]).await?;
    eventually("the script reports the error", PATIENCE, async || {
        let log = haproxy.log();
        ensure!(log.contains("cannot query cluster a"), "{log}");
        Ok(())
    })
    .await?;
    ensure!(!session.closes_within(SEVERAL_POLLS).await, "the connection was closed");
    root.user_grant_role("haproxy", "haproxy").await?;
    eventually("the standby has the role again", PATIENCE, async || {
        let log = haproxy.log();
        ensure!(log.contains("cluster b responds again"), "{log}");
        Ok(())
    })
    .await
}

/// A member that accepts connections but serves no reads loses its clients, and only that member.
async fn pause_a_member(sites: &mut NamedSites, haproxy: &Haproxy) -> Result<()> {
    let follower = (sites[Paris].leader().await? + 1) % 3;
    let mut sessions = Vec::new();
    for _ in 0..3 {
        sessions.push(Session::open(haproxy).await?);
    }
    let logged = haproxy.log().len();
    sites[Paris].pause(follower)?;
    let server = format!("server a{}", follower + 1);
    wait_logged(haproxy, logged, &format!("dropping {server}")).await?;
    let mut closed = 0;
    for session in &mut sessions {
        closed += usize::from(session.closes_within(SEVERAL_POLLS).await);
    }
    ensure!(closed == 1, "{closed}: {}", haproxy.log());
    haproxy.reached().await?;
    sites[Paris].resume(follower)?;
    wait_logged(haproxy, logged, &format!("{server} gets clients again")).await
}

/// An operator sends the clients back while the new primary is down. They must stay when it returns.
async fn override_route(sites: &mut NamedSites, haproxy: &Haproxy) -> Result<()> {
    sites[Berlin].kill_all()?;
    std::fs::write(haproxy.state_file(), "a\n")?;
    haproxy.wait_for(&sites[Paris]).await?;
    let mut session = Session::open(haproxy).await?;
    let logged = haproxy.log().len();
    sites[Berlin].restart_all().await?;
    wait_logged(haproxy, logged, "cluster b responds again").await?;
    let is_closed = session.closes_within(SEVERAL_POLLS).await;
    ensure!(!is_closed, "{}", haproxy.log());

    // Both clusters now look as they would under another stream name.
    let records = DeleteOptions::new().with_prefix();
    let mut standby = sites[Berlin].client().await?;
    standby.delete(META_PREFIX, Some(records)).await?;
    wait_logged(haproxy, logged, "NEITHER CLUSTER HAS STREAM").await
}

async fn wait_logged(haproxy: &Haproxy, logged: usize, text: &str) -> Result<()> {
    eventually(text, PATIENCE, async || {
        let log = haproxy.log();
        ensure!(log[logged..].contains(text), "{log}");
        Ok(())
    })
    .await
}

/// Finishes a switchover that has frozen the primary. `session` must stay on that primary until the
/// standby opens, and then close.
async fn finish_switch(
    haproxy: &Haproxy,
    mut session: Session,
    switching: BlockedCommand,
    to: &Cluster,
) -> Result<()> {
    ensure!(!session.closes_within(SEVERAL_POLLS).await, "closed too early");
    switching.finish().await?.assert_success()?;
    ensure!(session.closes_within(PATIENCE).await, "{}", haproxy.log());
    haproxy.wait_for(to).await?;
    haproxy.client().await?.put("moved", "", None).await?;
    Ok(())
}

async fn switch(sites: &NamedSites, haproxy: &Haproxy, to: Site) -> Result<()> {
    let session = Session::open(haproxy).await?;
    let words = format!("switch --yes --to {to}");
    let switching = sites.run_until_step(&words, "primary-frozen").await?;
    finish_switch(haproxy, session, switching, &sites[to]).await
}

async fn rejoin_paris(sites: &NamedSites) -> Result<()> {
    sites.report("rejoin paris").await?;
    sites.wait_replicating(Berlin).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_switchover_and_a_failback() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let (mut sites, mut haproxy) = NamedSites::production(version).await?;
        restart_reaches(&mut haproxy, &sites[Paris]).await?;

        // A reload must close the old process's connections, which would otherwise miss the
        // switchover.
        let mut session = Session::open(&haproxy).await?;
        haproxy.reload()?;
        ensure!(session.closes_within(PATIENCE).await, "the connection outlived the reload");
        haproxy.wait_for(&sites[Paris]).await?;

        switch(&sites, &haproxy, Berlin).await?;

        // Simulate an HAProxy that was stopped during the switchover.
        haproxy.stop();
        std::fs::write(haproxy.state_file(), "a 0\n")?;
        restart_reaches(&mut haproxy, &sites[Berlin]).await?;

        sites[Berlin].kill_all()?;
        restart_refuses(&mut haproxy, Some("a 0\n"), "cluster a is frozen").await?;
        sites[Berlin].restart_all().await?;
        haproxy.wait_for(&sites[Berlin]).await?;

        let mut session = Session::open(&haproxy).await?;
        rejoin_paris(&sites).await?;
        ensure!(!session.closes_within(SEVERAL_POLLS).await, "closed by the rejoin");
        switch(&sites, &haproxy, Paris).await?;

        // Both clusters have the open key now.
        haproxy.stop();
        std::fs::remove_file(haproxy.state_file())?;
        restart_reaches(&mut haproxy, &sites[Paris]).await
    })
    .await
}

async fn switch_pair(
    pair: &Installation,
    haproxy: &Haproxy,
    direction: Direction,
    words: &str,
) -> Result<()> {
    let session = Session::open(haproxy).await?;
    let switching = pair.invocation(direction).run_stepwise(words)?;
    let switching = switching.until_step("primary-frozen").await?;
    finish_switch(haproxy, session, switching, pair.standby(direction)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_round_trip_with_a_flat_file() -> Result<()> {
    let ca = Arc::new(Authority::new("CA of both clusters")?);
    let site = |login| Cluster::builder(Version::V3_6).members(3).secured(login).signed_by(&ca);
    let (a, b) = clusters(site(Login::ProductionPrimary), site(Login::ProductionStandby)).await?;
    let mut haproxy = Haproxy::configure(&a, &b).await?;
    let mut pair = Installation::configure(a, b)?;
    pair.edit_files(|text| format!("{text}stream: {STREAM}\n"))?;
    pair.seed().await?;
    pair.attach().await?;
    restart_reaches(&mut haproxy, &pair.a).await?;
    switch_pair(&pair, &haproxy, Forward, "switch --yes").await?;

    let mut session = Session::open(&haproxy).await?;
    // A repeated move prints the way back again.
    let report = pair.run(Forward, "switch --yes").await?;
    let rejoin = pair.convert_as_printed(&report).await?;
    pair.run(Reverse, &rejoin).await?;
    pair.wait_status(Reverse).await?;
    ensure!(!session.closes_within(SEVERAL_POLLS).await, "closed by the rejoin");
    switch_pair(&pair, &haproxy, Reverse, "switch --yes --to site-a").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_follow_a_failover_and_never_fall_back() -> Result<()> {
    on(&[Version::V3_5], async |version| {
        let (mut sites, mut haproxy) = NamedSites::production(version).await?;
        lose_permission(&sites, &haproxy).await?;
        let follower = (sites[Paris].leader().await? + 1) % 3;
        sites[Paris].kill(follower)?;
        for _ in 0..6 {
            let reached = haproxy.reached().await;
            reached.context("one member of three is down")?;
        }

        sites[Paris].kill_all()?;
        let reason = "cluster a does not respond";
        restart_refuses(&mut haproxy, Some("a 0\n"), reason).await?;
        sites.report("promote --to berlin").await?;
        haproxy.wait_for(&sites[Berlin]).await?;

        // Nothing freezes the lost primary, so only HAProxy keeps clients away from it.
        sites.kill_instance(0);
        let mut session = Session::open(&haproxy).await?;
        sites[Paris].restart_all().await?;
        sites[Paris].client().await?.put("stray", "", None).await?;
        ensure!(
            !session.closes_within(SEVERAL_POLLS).await,
            "HAProxy routed back to the lost primary"
        );

        let logged = haproxy.log().len();
        sites[Berlin].kill_all()?;
        refuses_until(&haproxy, logged, "Server etcd/b3 is DOWN").await?;
        let state = std::fs::read_to_string(haproxy.state_file())?;
        let reason = "cluster b does not respond";
        restart_refuses(&mut haproxy, Some(&state), reason).await?;
        restart_refuses(&mut haproxy, None, "cannot tell").await?;

        sites[Berlin].restart_all().await?;
        restart_reaches(&mut haproxy, &sites[Berlin]).await?;
        Box::pin(override_route(&mut sites, &haproxy)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_do_not_follow_a_standby_that_has_a_copy_of_the_opening() -> Result<()> {
    let (mut sites, haproxy) = NamedSites::production(Version::V3_6).await?;
    pause_a_member(&mut sites, &haproxy).await?;
    switch(&sites, &haproxy, Berlin).await?;
    rejoin_paris(&sites).await?;
    let mut session = Session::open(&haproxy).await?;
    ensure!(!session.closes_within(SEVERAL_POLLS).await);

    // A backup of the primary brings this key, if it is restored between two polls.
    sites.kill_instance(0);
    let key = [META_PREFIX, STREAM.as_bytes(), b"/open"].concat();
    let found = sites[Berlin].client().await?.get(&*key, None).await?;
    let time = found.kvs().first().context("not open")?.value();
    sites[Paris].client().await?.put(key, time, None).await?;
    let is_closed = session.closes_within(3 * SEVERAL_POLLS).await;
    ensure!(!is_closed, "{}", haproxy.log());
    Ok(())
}

/// Edits the configuration as `deploy/runbooks/remove.md` says, with cluster `a` as the primary.
fn fix_route(haproxy: &Haproxy) -> Result<()> {
    let config = std::fs::read_to_string(haproxy.config_file())?;
    let config = config.replace("default-server disabled", "default-server");
    let lines = config.split_inclusive('\n');
    let kept: String = lines.filter(|line| !line.trim_start().starts_with("server b")).collect();
    Ok(std::fs::write(haproxy.config_file(), kept)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fixed_route_needs_nothing_of_etcd_syncer() -> Result<()> {
    let (mut sites, mut haproxy) = NamedSites::production(Version::V3_6).await?;
    let paris = sites[Paris].cluster_id().await?;
    fix_route(&haproxy)?;
    haproxy.restart_without_script()?;
    first_reaches(&haproxy, paris).await?;

    sites.kill_instance(0);
    let mut root = sites[Paris].client_of(0).await?;
    let records = DeleteOptions::new().with_prefix();
    root.delete(META_PREFIX, Some(records)).await?;
    root.user_delete("haproxy").await?;
    haproxy.restart_without_script()?;
    first_reaches(&haproxy, paris).await?;

    let logged = haproxy.log().len();
    sites[Paris].kill_all()?;
    refuses_until(&haproxy, logged, "has no server available").await
}
