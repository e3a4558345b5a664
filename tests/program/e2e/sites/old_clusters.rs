//! Takes etcd's Go clients from an old primary through a switchover, a rejoin, a failback and a
//! failover, by each way to a site. What they experience must be what etcd-syncer has announced.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::go_client::GoClient;
use etcd_syncer_harness::{
    Authority, Cluster, Login, NamedSites, PASSWORD, PATIENCE, Source, Syncer, Version, Way,
    clusters, eventually, on,
};
use serde_json::Value;

/// Lets a move freeze etcd 3.4 with auth.
const UNCHECKED_AUTH: &str = "accept-unchecked-auth: true";
const RESTART: &str = "RESTART THE CLIENTS THAT LOG IN WITH A PASSWORD";
const WOULD_HANG: &str = "would hang after a failover or a switchover";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tokens {
    Simple,
    Jwt,
}

/// The soak's part `ways` also runs the ignored cases, and each case on every version.
macro_rules! cases {
    ($($(#[$ignore:meta])? $name:ident: $way:ident, $tokens:ident, $version:ident;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        $(#[$ignore])?
        async fn $name() -> Result<()> {
            run(Version::$version, Way::$way, Tokens::$tokens).await
        }
    )*};
}

cases! {
    direct_with_simple_tokens: Direct, Simple, V3_5;
    balancer_with_jwt: Balancer, Jwt, V3_6;
    http_port_with_jwt: SeparateHttpPort, Jwt, V3_7;
    proxy_with_jwt: GrpcProxy, Jwt, V3_6;
    #[ignore = "soak"] direct_with_jwt: Direct, Jwt, V3_4;
    #[ignore = "soak"] balancer_with_simple_tokens: Balancer, Simple, V3_6;
    #[ignore = "soak"] http_port_with_simple_tokens: SeparateHttpPort, Simple, V3_7;
    #[ignore = "soak"] proxy_with_simple_tokens: GrpcProxy, Simple, V3_5;
}

struct Application {
    process: GoClient,
    has_password: bool,
}

struct Scene {
    applications: Vec<Application>,
    sites: NamedSites,
    way: Way,
    /// True if the tokens of paris would hang in berlin.
    tokens_hang: bool,
    /// True if neither site lets a client with an old token log in again.
    refuses_new_login: bool,
}

async fn run(version: Version, way: Way, tokens: Tokens) -> Result<()> {
    on(&[version], async |version| {
        if way == Way::SeparateHttpPort && version.is_3_4_before(25)? {
            return require_no_http_port(version).await;
        }
        let mut scene = Box::pin(Scene::start(version, way, tokens)).await?;
        Box::pin(scene.check_early_warnings()).await?;
        for to in [Berlin, Paris] {
            Box::pin(scene.move_clients("switch", to)).await?;
            Box::pin(scene.rejoin(to.other())).await?;
        }
        Box::pin(scene.move_clients("promote", Berlin)).await
    })
    .await
}

/// Shows that this patch of etcd cannot have a separate HTTP port.
async fn require_no_http_port(version: Version) -> Result<()> {
    let builder = Cluster::builder(version).reached(Way::SeparateHttpPort);
    let error = builder.start().await.err().context("etcd has started")?;
    let expected = "flag provided but not defined: -listen-client-http-urls";
    ensure!(format!("{error:#}").contains(expected), "{error:#}");
    Ok(())
}

async fn start_clusters(version: Version, way: Way, tokens: Tokens) -> Result<(Cluster, Cluster)> {
    let ca = Arc::new(Authority::new("CA of both sites")?);
    let mut builder = Cluster::builder(version).reached(way).signed_by(&ca);
    if tokens == Tokens::Jwt {
        builder = builder.with_jwt();
    }
    builder = match (way, version) {
        (Way::Direct | Way::SeparateHttpPort, _) => builder.secured(Login::Both),
        (Way::Balancer, _) => builder.members(2).secured(Login::Both),
        // With auth, later patches renew no lease through the proxy, which `endpoints` tests.
        (Way::GrpcProxy, Version::V3_4) if version.is_3_4_before(24)? => {
            builder.members(2).secured(Login::Passwords)
        }
        (Way::GrpcProxy, Version::V3_5) => builder.members(2).patch(21).secured(Login::Passwords),
        (Way::GrpcProxy, _) => builder.members(2),
    };
    clusters(builder.clone(), builder).await
}

fn address(cluster: &Cluster) -> Result<String> {
    let urls = cluster.public_endpoints();
    Ok(urls.rsplit('/').next().context("no URL")?.to_owned())
}

impl Application {
    async fn start(cluster: &Cluster, has_password: bool) -> Result<Self> {
        let mut args = vec![format!("-name=with-password-{has_password}")];
        args.extend(has_password.then(|| format!("-user=root:{PASSWORD}")));
        if let Some(security) = cluster.security() {
            let files = security.issue(if has_password { "no-user" } else { "root" })?;
            args.push(format!("-cacert={}", security.ca_file()));
            args.push(format!("-cert={}", files.cert.display()));
            args.push(format!("-key={}", files.key.display()));
        }
        args.push(address(cluster)?);
        let process = GoClient::start("clients/application", &args).await?;
        Ok(Self { process, has_password })
    }

    fn compare(&self, printed: &str, seen: &Value) -> Result<()> {
        let outcome = printed.lines().find(|line| line.starts_with("Clients:"));
        let outcome = outcome.context("no outcome")?;
        if self.has_password && outcome.contains(RESTART) {
            ensure!(seen["writer"] == "hangs");
            return Ok(());
        }
        ensure!(seen["writer"] == "works");
        let may_lose_locks = printed.contains("locks and elections");
        ensure!(seen["lock"] == "works" || seen["lock"] == "lost" && may_lose_locks);
        if seen["watch"] == "works" {
            ensure!(outcome.contains("everything continues") || outcome.contains("some or all"));
        } else {
            ensure!(outcome.contains("watches are cancelled"));
            ensure!(seen["watch"].to_string().contains("has been compacted"));
        }
        Ok(())
    }
}

impl Scene {
    async fn start(version: Version, way: Way, tokens: Tokens) -> Result<Self> {
        let both = start_clusters(version, way, tokens).await?;
        // A learner needs the list of members, which the proxy hides.
        let source = if way == Way::GrpcProxy { Source::Watch } else { Source::Raft };
        let mut sites = NamedSites::configure(both, source, UNCHECKED_AUTH)?;
        sites[Paris].make_old().await?;
        sites.protect_paris().await?;
        let login = sites[Paris].security().map(|security| security.login);
        let mut applications = Vec::new();
        if login != Some(Login::Passwords) {
            applications.push(Application::start(&sites[Paris], false).await?);
        }
        if login.is_some() {
            applications.push(Application::start(&sites[Paris], true).await?);
        }
        let refuses_new_login = login.is_some() && version.is_3_4_before(28)?;
        Ok(Self {
            applications,
            refuses_new_login,
            sites,
            way,
            tokens_hang: login.is_some() && tokens == Tokens::Simple || refuses_new_login,
        })
    }

    fn hides_writers(&self) -> bool {
        matches!(self.way, Way::SeparateHttpPort | Way::GrpcProxy)
    }

    async fn check_early_warnings(&self) -> Result<()> {
        let checks = self.sites.run("attach --dry-run --json").await?;
        ensure!(checks.contains(WOULD_HANG) == self.tokens_hang, "{checks}");
        ensure!(checks.contains("would go unnoticed") == self.hides_writers(), "{checks}");
        let is_expected = |status: &Value| match status["failover_risks"].to_string() {
            risks if self.tokens_hang => risks.contains(WOULD_HANG),
            risks => risks == "[]",
        };
        self.sites.wait_status("the risks", is_expected).await?;
        Ok(())
    }

    async fn move_clients(&mut self, verb: &str, to: Site) -> Result<()> {
        for application in &mut self.applications {
            let seen = application.process.send_command("check").await?;
            ensure!(works(&seen), "before {verb} to {to}: {seen}");
        }
        self.sites.wait_replicating(to.other()).await?;
        if verb == "promote" {
            self.sites[to.other()].kill_all()?;
        }
        let mut words = format!("{verb} --to {to}");
        if verb == "switch" && self.hides_writers() {
            eventually("the switchover refuses", PATIENCE, async || {
                self.sites.refusal(&format!("{words} --yes"), "clients-unknown").await
            })
            .await?;
            words += " --force";
        }
        let dry_run = eventually("the dry run passes", PATIENCE, async || {
            let output = self.sites.try_run(&format!("{words} --dry-run")).await?;
            output.assert_success()?;
            Ok(output.stderr)
        });
        let dry_run = dry_run.await?;
        let report = self.sites.move_ahead_of_clients(&words).await?;
        let command = format!("move {}", address(&self.sites[to])?);
        for application in &mut self.applications {
            application.process.send_command(&command).await?;
            let seen = application.process.send_command("check").await?;
            for printed in [&dry_run, &report] {
                let needs_restart = self.tokens_hang && to == Berlin || self.refuses_new_login;
                ensure!(printed.contains(RESTART) == needs_restart, "{printed}");
                let compared = application.compare(printed, &seen);
                compared.with_context(|| format!("{words}:\n{printed}\n{seen}"))?;
            }
            if !works(&seen) && verb == "switch" {
                application.process.send_command("restart").await?;
            }
        }
        Ok(())
    }

    async fn rejoin(&self, site: Site) -> Result<()> {
        let mut words = format!("rejoin {site} --yes");
        if self.hides_writers() {
            self.sites.refusal(&words, "clients-unknown").await?;
            ensure!(self.sites.put(site, "still frozen").await.is_err());
            words += " --force";
        }
        self.sites.run(&words).await?;
        self.sites.wait_replicating(site.other()).await
    }
}

fn works(seen: &Value) -> bool {
    ["writer", "watch", "lock"].iter().all(|client| seen[client] == "works")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_standby_is_refused_until_it_is_seeded() -> Result<()> {
    let mut sites = super::configured(Version::V3_6, Source::Watch).await?;
    sites[Paris].bump_revision(30_000_000).await?;
    let checks = sites.try_run("attach --to berlin --yes").await?;
    checks.assert_failure()?;
    ensure!(checks.printed().contains("seed.db"), "{}", checks.printed());

    let builder = Syncer::builder(&sites[Paris], &sites[Berlin])?.source(Source::Watch);
    let mut syncer = builder.spawn()?;
    let is_halted = |status: &Value| status["halted"].to_string().contains("seed.db");
    syncer.wait_status("the refusal", PATIENCE, is_halted).await?;
    ensure!(!sites.has(Berlin, "first").await?);
    syncer.kill()?;

    sites.protect_paris().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_revisions_are_known_beforehand_to_need_stopped_clients() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Watch, "revisions: any")?;
    sites[Paris].make_old().await?;
    let checks = sites.run("attach --to berlin --yes --json").await?;
    ensure!(checks.contains("ALL CLIENTS ARE STOPPED"), "{checks}");
    sites.restart_instance(0)?;
    sites.wait_protected(Paris).await?;
    let is_warned = |status: &Value| status["revision"]["is_too_far_below"] == true;
    sites.wait_status("the warning", is_warned).await?;
    sites.refusal("promote --to berlin --force --yes", "revision-out-of-reach").await?;
    let report = sites.report("promote --to berlin --force --clients-stopped").await?;
    ensure!(report["clients"] == "below" && report["tokens_hang"] == false, "{report}");
    ensure!(report["steps"].to_string().contains("raft-index-not-needed"), "{report}");

    sites.empty(Paris).await?;
    let summary = sites.try_run("rejoin paris --dry-run").await?.stderr;
    ensure!(summary.contains("Data loss:  unknown"), "{summary}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_passive_instance_warns_of_hanging_tokens_too() -> Result<()> {
    let both = start_clusters(Version::V3_6, Way::Direct, Tokens::Simple).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.configure_instance(Source::Raft, "")?;
    sites[Paris].make_old().await?;
    sites.protect_paris().await?;
    let warns = |status: &Value| {
        status["phase"] == "waiting" && status["failover_risks"].to_string().contains(WOULD_HANG)
    };
    sites.wait_status("the warning", warns).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_closes_a_small_gap_for_simple_tokens() -> Result<()> {
    for words in ["switch --to berlin", "promote --to berlin --force"] {
        let secured = Cluster::builder(Version::V3_6).secured(Login::Both);
        let both = clusters(secured.clone(), secured).await?;
        let mut sites = NamedSites::configure(both, Source::Raft, "")?;
        let mut paris = sites[Paris].client().await?;
        for _ in 0..400 {
            paris.put("early", "", None).await?;
        }
        sites.protect_paris().await?;
        let index = sites[Paris].status(0).await?.raft_index();
        ensure!(sites[Berlin].status(0).await?.raft_index() < index);
        let report = sites.report(words).await?;
        ensure!(report["tokens_hang"] == false, "{report}");
        ensure!(sites[Berlin].status(0).await?.raft_index() > index, "{report}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn early_patches_of_3_4_strand_password_clients_even_with_jwt() -> Result<()> {
    let both = start_clusters(Version::V3_4, Way::Direct, Tokens::Jwt).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, UNCHECKED_AUTH)?;
    sites.protect_paris().await?;
    let is_early = Version::V3_4.is_3_4_before(28)?;
    let warns =
        |status: &Value| status["failover_risks"].to_string().contains("3.4.28") == is_early;
    sites.wait_status("the warning", warns).await?;
    let report = sites.report("switch --to berlin").await?;
    ensure!(report["tokens_hang"] == is_early, "{report}");
    Ok(())
}
