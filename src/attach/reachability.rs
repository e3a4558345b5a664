//! The reachability check of `attach`: opens the peer port temporarily, before a learner exists,
//! and verifies that the primary's members can connect to it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, Message, ToMessage, message};
use etcd_syncer_config::RaftSettings;
use etcd_syncer_net::peer::reachability::ReachabilityProbe;
use etcd_syncer_net::peer::{self, Transport};
use etcd_syncer_net::tls::{HttpServer, Target};
use tokio::net::{TcpListener, lookup_host};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::check_rules;
use super::checklist::{Check, Checklist, joined};
use super::primary::{PrimaryMembers, RESPONSE_TIMEOUT, Voter};

/// How long to wait for a member's connection. A member abandons a connection attempt after two
/// seconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_EVERY: Duration = Duration::from_millis(50);
const CONNECTIONS_MAX: usize = 64;

/// A temporary listener on the peer port, closed on drop. It rejects the members' requests in a way
/// that does not harm them.
pub(super) struct TestListener {
    transport: Transport,
    port: Arc<HttpServer>,
    _stop_on_drop: DropGuard,
}

impl TestListener {
    fn open(peers: &RaftSettings, listener: TcpListener) -> Self {
        let tls = peers.tls.clone().filter(|_| peers.listens_with_tls);
        let port = HttpServer::new("--listen-peer-url", listener, tls, CONNECTIONS_MAX);
        // An old primary still connects to its learner's URL, and may not trust this certificate.
        let port = Arc::new(port.without_warnings());
        // No raft messages arrive before the learner exists.
        let (transport, _inbox) = Transport::new(peer::TransportConfig {
            tls: peers.tls.clone(),
            ..peer::TransportConfig::default()
        });
        let stop = CancellationToken::new();
        tokio::spawn({
            let transport = transport.clone();
            let port = Arc::clone(&port);
            let stop = stop.clone();
            async move { transport.run(port, stop).await }
        });
        Self { transport, port, _stop_on_drop: stop.drop_guard() }
    }

    /// Waits until each member in `wanted` has connected after `since`. Returns those that have
    /// not.
    pub(super) async fn wait_for<'a>(&self, wanted: &'a [Voter], since: Instant) -> Vec<&'a Voter> {
        let until = Instant::now() + CONNECT_TIMEOUT;
        loop {
            let times = self.transport.last_request_times();
            let is_missing =
                |voter: &&Voter| times.get(&voter.member.id).is_none_or(|at| *at < since);
            let missing: Vec<_> = wanted.iter().filter(is_missing).collect();
            if missing.is_empty() || Instant::now() >= until {
                return missing;
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// The reasons why connections were refused.
    fn refusals(&self) -> Message {
        let refusals = self.port.refusals();
        if refusals.is_empty() {
            return "no connection arrived".into();
        }
        joined(&refusals)
    }
}

/// Checks that the members can reach the advertised URL, before anything is added. Returns `None`
/// if a waiting `etcd-syncer run` already listens at one of the learner's URLs.
/// With `may_be_remote`, that instance may also run on another host with its port closed, as it
/// does until it has a standby.
pub(super) async fn check(
    peers: &RaftSettings,
    may_be_remote: bool,
    primary: &PrimaryMembers,
    report: &mut Checklist<'_>,
) -> Result<Option<TestListener>, Check> {
    check_url(peers, primary).await?;
    if let Some(tls) = &peers.tls
        && let Some(fault) = tls.check_own_certificate(None).await
    {
        return Err(Check::error("certificate", fault, None));
    }
    let probe = ReachabilityProbe {
        tls: peers.tls.as_ref(),
        cluster: primary.cluster,
        url: &peers.advertise,
        limit: RESPONSE_TIMEOUT,
    };
    let waiting = |url| format!("`etcd-syncer run` is listening at {url}, waiting to be added");
    // The members will connect to the active instance, which need not be the one on this host.
    for url in &peers.learner_urls {
        if (ReachabilityProbe { url, ..probe }).is_waiting().await {
            report.ok("peer port", waiting(url));
            return Ok(None);
        }
    }
    let address = peers.listen;
    let listener = match TcpListener::bind(address).await {
        Ok(listener) => listener,
        Err(error) if may_be_remote => {
            report.warning(
                "peer port",
                format!("not tested, as an instance may be using {address}: {error}"),
                None,
            );
            return Ok(None);
        }
        Err(error) => {
            let found = format!("--listen-peer-url {address}: {error}");
            let remedy = "free the address, or specify a different one";
            return Err(Check::error("peer port", found, Some(remedy.into())));
        }
    };
    let listener = TestListener::open(peers, listener);
    let is_own_url = check_self_reachable(&listener, &probe, address, report).await?;
    if may_be_remote && !is_own_url {
        return Ok(None);
    }
    probe_voters(&listener, &probe, primary, is_own_url, report).await;
    Ok(Some(listener))
}

/// Checks that the members can use the advertised URL: its syntax, its host and its scheme.
async fn check_url(peers: &RaftSettings, primary: &PrimaryMembers) -> Result<(), Check> {
    let url = &peers.advertise;
    let malformed = |why: &dyn ToMessage| {
        Check::error("our URL", message!["--advertise-peer-url {url}: ", why], None)
    };
    if let Some(why) = check_rules::malformed(url) {
        return Err(malformed(&why));
    }
    let host = Target::parse(url).map_err(|why| malformed(&why))?.host;
    let mut addresses = lookup_host((host.as_str(), 0)).await.map_err(|error| {
        let found = format!("--advertise-peer-url: cannot resolve {host}: {error}");
        Check::error(
            "our URL",
            found,
            Some("use a host name that both this host and the members can resolve".into()),
        )
    })?;
    let is_local = |url: &String| {
        let target = Target::parse(url).ok();
        target.is_some_and(|target| {
            let address = target.host.parse::<std::net::IpAddr>();
            target.host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        })
    };
    let mut members = primary.voters.iter().map(|voter| &voter.url);
    if addresses.all(|address| address.ip().is_loopback()) && !members.all(is_local) {
        let found = format!(
            "--advertise-peer-url {url} is a loopback address, which members on other hosts \
             cannot reach"
        );
        let remedy = "specify the address at which the members reach this host";
        return Err(Check::error("our URL", found, Some(remedy.into())));
    }
    let is_protected = primary.voters.iter().any(|voter| voter.url.starts_with("https:"));
    if is_protected && !url.starts_with("https:") {
        let found = format!(
            "the members use TLS between each other, but --advertise-peer-url {url} does not: \
             every value would cross the network in clear text, and unauthenticated clients \
             could write to the standby"
        );
        let remedy =
            "use https:// in --advertise-peer-url and --listen-peer-url, and set --peer-cert-file";
        return Err(Check::error("our URL", found, Some(remedy.into())));
    }
    Ok(())
}

/// Returns whether the advertised URL leads to this listener from this host. Fails if it leads to
/// another process: the members must not be sent there, because an unexpected response can crash a
/// member.
async fn check_self_reachable(
    listener: &TestListener,
    probe: &ReachabilityProbe<'_>,
    address: SocketAddr,
    report: &mut Checklist<'_>,
) -> Result<bool, Check> {
    let probe_id = MemberId(fastrand::u64(1..));
    let now = Instant::now();
    let connected = probe.connect_to_self(probe_id).await;
    if listener.transport.last_request_times().get(&probe_id).is_some_and(|at| *at >= now) {
        report.ok("peer port", format!("{} reaches this host", probe.url));
        return Ok(true);
    }
    match connected {
        Ok(()) => {
            let found = format!(
                "another server responds at {}, while etcd-syncer listens at {address}",
                probe.url
            );
            let remedy = "set --advertise-peer-url to this host's address";
            Err(Check::error("peer port", found, Some(remedy.into())))
        }
        Err(error) => {
            let found =
                message!["cannot reach ", probe.url, " from this host: ", error.with_causes()];
            let remedy = "unless the instance runs on another host, check the address, and that \
                          its port is the port of --listen-peer-url or is forwarded to it";
            report.warning("peer port", found, Some(remedy.into()));
            Ok(false)
        }
    }
}

/// Makes each voter connect to the advertised URL. Unless `is_own_url` confirms that the URL leads
/// to this listener, stops at the first failure, so that at most one member is put at risk.
async fn probe_voters(
    listener: &TestListener,
    probe: &ReachabilityProbe<'_>,
    primary: &PrimaryMembers,
    is_own_url: bool,
    report: &mut Checklist<'_>,
) {
    let mut reached = 0;
    for voter in &primary.voters {
        let since = Instant::now();
        let Voter { member, url, version, .. } = voter;
        let callback = probe.request_callback(member.id, url, *version).await;
        let why = match callback {
            Err(error) => {
                message!["the request for a test connection failed: ", error.with_causes()]
            }
            Ok(()) if listener.wait_for(std::slice::from_ref(voter), since).await.is_empty() => {
                reached += 1;
                continue;
            }
            Ok(()) => listener.refusals(),
        };
        let found = message![member.name.escaped(), " cannot reach ", probe.url, ": ", why];
        let remedy = "check firewalls, how the member resolves the host name, and the member's log";
        report.error("members reach us", found, Some(remedy.into()));
        if !is_own_url {
            return;
        }
    }
    if reached == primary.voters.len() {
        let found = format!("{} connected to {}", pluralize(reached, "voter"), probe.url);
        report.ok("members reach us", found);
    }
}
