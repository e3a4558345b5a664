//! Derives the flags of a new standby's members from the primary's settings, for `seed`. With them,
//! the standby passes the checks of its limits.

use std::time::Duration;

use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::Role;

use super::limits::{self, RequestLimits};
use super::primary_flags::{compaction_flags, needed_txn_ops, shows_settings};
use crate::check_rules::{REQUEST_BYTES, TXN_OPS, advised_request_bytes};

/// The settings of those members of the primary that respond.
#[derive(Debug, Default)]
pub struct PrimarySettings(Vec<RequestLimits>);

#[derive(Clone, Debug, serde::Serialize)]
pub struct NeededFlags {
    pub flags: Vec<String>,
    /// False if the primary may have further settings, which it does not show.
    pub are_flags_complete: bool,
}

impl PrimarySettings {
    pub async fn query(primary: &ClusterConfig) -> Self {
        Self(limits::at_endpoints(&primary.cluster(Role::PRIMARY, Duration::ZERO)).await)
    }

    /// `None` if the quota is disabled, or cannot be read.
    pub fn quota_bytes(&self) -> Option<u64> {
        self.0.iter().filter_map(|member| member.quota_bytes).max()
    }

    pub fn for_standby(&self, quota_bytes: u64, exchanges_roles: bool) -> NeededFlags {
        let members = &self.0;
        let largest = members.iter().map(|member| member.request_bytes).max();
        let request_bytes =
            advised_request_bytes(largest.unwrap_or(REQUEST_BYTES), exchanges_roles);
        let mut flags = vec![
            format!("--quota-backend-bytes={quota_bytes}"),
            format!("--max-request-bytes={request_bytes}"),
        ];
        let txn_ops = needed_txn_ops(members);
        if txn_ops > TXN_OPS {
            flags.push(format!("--max-txn-ops={txn_ops}"));
        }
        let compaction = members.iter().find_map(|member| compaction_flags(&member.flags));
        flags.extend(compaction.into_iter().flatten());
        let are_flags_complete = members.iter().any(|member| shows_settings(&member.flags));
        NeededFlags { flags, are_flags_complete }
    }
}
