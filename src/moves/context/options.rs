//! The options of a move, other than its clusters and its streams.

use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_config::{ApplicationEndpoint, ArchiveUrl, Fencing, Hook, UncheckedAuth};
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::scope::Prefixes;

/// What a promotion must spare in a standby that others use.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sharing {
    /// Streams outside the command still replicate, and may need its login.
    pub has_other_streams: bool,
    /// A stream of the command has `--compaction=none`.
    pub keeps_history: bool,
}

/// The actions that accompany the opening of the standby.
#[derive(Clone, Debug, Default)]
pub struct Handover {
    pub on_open: Option<Hook>,
    pub application_endpoint: Option<ApplicationEndpoint>,
    /// Whether to freeze the primary if it accepts writes, now or later.
    pub fencing: Fencing,
    pub unchecked_auth: UncheckedAuth,
    /// Switch over even if clients would be locked out or could stay behind unnoticed, the
    /// standby's etcd version rules out a rejoin, or the primary has keys in the v2 API.
    pub forces_switchover: bool,
    /// The operator has confirmed that no client runs, so the move cannot mislead any.
    pub are_clients_stopped: bool,
    /// The operator has confirmed that the clients get the standby's address and TLS settings.
    pub are_clients_reconfigured: bool,
    /// The operator has confirmed that no client relies on the keys' revisions and versions.
    pub are_numbers_unused: bool,
    /// The operator accepts that watches on the standby are not cancelled.
    pub accepts_watches: bool,
}

impl Handover {
    pub(crate) fn accepts_inexact_keys(&self) -> bool {
        self.are_clients_stopped || self.are_numbers_unused
    }

    /// The time that the operator allows for moving the clients.
    pub(crate) fn time_limit(&self) -> Duration {
        let hook = self.on_open.iter().map(|hook| hook.timeout);
        let route = self.application_endpoint.iter().map(|route| route.timeout);
        hook.chain(route).sum()
    }

    pub(crate) fn guard_policy(&self, scope: &Prefixes) -> GuardPolicy {
        if self.fencing.applies_to(scope) { GuardPolicy::Freeze } else { GuardPolicy::Alert }
    }
}

/// How a failover recovers unreplicated entries from a lost primary.
#[derive(Clone, Debug, Default)]
pub struct RecoveryOptions {
    /// Data directories of stopped members.
    pub data_dirs: Vec<PathBuf>,
    /// Promote without the entries that only reachable members, or the archive, have.
    pub accepts_loss: bool,
    pub archive: Option<ArchiveUrl>,
}
