//! The deployment of a fault schedule (source, proxies, auth and member replacement), and the
//! additional faults that it allows. Pure.

use etcd_syncer_harness::{Login, Proxy, Source};
use fastrand::Rng;

use super::plan::{Fault, Process, Side, pick};
use crate::fault_proxy::Route;

/// The environment in which the instances run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deployment {
    pub(super) source: Source,
    /// Enables TLS and auth on both clusters, and user changes.
    pub(super) login: Option<Login>,
    pub(super) primary_proxy: Option<Proxy>,
    pub(super) standby_proxy: Option<Proxy>,
    /// Whether members are replaced: the primary's, and the standby's if it is behind a proxy.
    pub(super) replaces_members: bool,
}

impl Deployment {
    pub(super) const PLAIN: Self = Self {
        source: Source::Raft,
        login: None,
        primary_proxy: None,
        standby_proxy: None,
        replaces_members: false,
    };

    pub(super) fn draw(source: Source, rng: &mut Rng) -> Self {
        let balancer = Some(Proxy::Balancer);
        let grpc_proxy = Some(Proxy::GrpcProxy);
        let primary_proxy = pick(rng, [None, balancer, grpc_proxy]);
        // With `Both`, etcd-syncer logs in by password, and the test's clients by certificate.
        let login =
            pick(rng, [None, Some(Login::Certificates), Some(Login::Both), Some(Login::Both)]);
        Self {
            source,
            // grpc-proxy does not forward client certificates, and cannot open a watch after a
            // token has expired.
            login: login.filter(|_| primary_proxy != grpc_proxy),
            primary_proxy,
            standby_proxy: pick(rng, [None, balancer, balancer]),
            replaces_members: rng.u8(..4) > 0,
        }
    }

    pub(super) fn proxy(self, side: Side) -> Option<Proxy> {
        match side {
            Side::Primary => self.primary_proxy,
            Side::Standby => self.standby_proxy,
        }
    }

    pub(super) fn replaces(self, side: Side) -> bool {
        self.replaces_members && (side == Side::Primary || self.standby_proxy.is_some())
    }

    /// Whether the watch source has to follow the member list, and therefore connects directly to
    /// the members.
    pub(super) fn watches_members(self) -> bool {
        self.source == Source::Watch && self.replaces_members && self.primary_proxy.is_none()
    }

    /// One of each fault that applies only to this deployment.
    pub(super) fn faults(self, rng: &mut Rng) -> Vec<Fault> {
        let mut faults = Vec::from_iter(self.login.map(|_| Fault::ChangeUsers(rng.u64(..))));
        for side in [Side::Primary, Side::Standby] {
            faults.extend(self.proxy(side).map(|_| Fault::KillProxy(side)));
            if self.replaces(side) {
                faults.push(Fault::ReplaceMembers(side, rng.u8(..8)));
            }
        }
        faults
    }

    /// Replaces a fault that would have no effect in this deployment with the most similar
    /// effective one.
    pub(super) fn adapt(self, fault: Fault, has_voter_links: bool) -> Fault {
        let Fault::Link(route, direction, condition) = fault else {
            let has_no_learner = fault == Fault::ReplaceLearner && self.source == Source::Watch;
            return if has_no_learner { Fault::Compact } else { fault };
        };
        let is_peer = matches!(route, Route::ToPrimaryPeers | Route::ToSyncer(_));
        let route = if self.source == Source::Watch && (is_peer || route == Route::ToPrimaryClients)
        {
            match self.watches_members() {
                true if has_voter_links => Route::BetweenVoters,
                true => return Fault::Stop(Process::Member(Side::Primary, 0)),
                false => Route::ToPrimaryClients,
            }
        } else if route == Route::ToPrimaryPeers {
            self.peer_route()
        } else {
            route
        };
        Fault::Link(route, direction, condition)
    }

    /// The route to the primary's peer ports. With TLS, a proxy cannot distinguish voters from
    /// etcd-syncer.
    pub(super) fn peer_route(self) -> Route {
        self.login.map_or(Route::ToPrimaryPeers, |_| Route::BetweenVoters)
    }

    /// The deployment's labels in the tally.
    pub(super) fn kinds(self) -> [String; 4] {
        let source = self.source;
        [
            format!("setup: {source:?}, login {:?}", self.login),
            format!("setup: {source:?}, primary behind {:?}", self.primary_proxy),
            format!("setup: {source:?}, standby behind {:?}", self.standby_proxy),
            format!("setup: {source:?}, members replaced: {}", self.replaces_members),
        ]
    }
}
