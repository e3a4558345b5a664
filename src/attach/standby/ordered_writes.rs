//! The check of `attach` for ordered writes: tests the standby's peer port.

use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Message, message, shell_word};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::Contact;
use etcd_syncer_replica::standby::PeerPort;
use itertools::Itertools as _;

use crate::checklist::{Checklist, joined};

const WHAT: &str = "ordered writes";
const REACH_PEER_PORT: &str = "open the standby's peer port to this host. With TLS, \
                               --standby-peer-cert-file must be signed by the standby's peer CA, \
                               contain this host's address, and have a common name that the \
                               members' --peer-cert-allowed-cn accepts";

/// Reports at most a warning, because the client API is enough. Returns true if ordered writes work
/// with every leader.
pub(super) async fn check(
    standby: &ClusterConfig,
    contact: &Contact,
    members: &[Member],
    report: &mut Checklist<'_>,
) -> Result<bool, Fatal> {
    let voters = members.iter().filter(|member| !member.is_learner);
    let advertised: Vec<&String> = voters.filter_map(|voter| voter.peer_urls.first()).collect();
    let option = format!("--standby-peer-urls={}", shell_word(&advertised.iter().join(",")));
    let Some(port) = &standby.peer_port else {
        return Ok(false);
    };
    let unreachable = port.unreachable(contact.cluster).await;
    let urls = port.urls().known();
    let is_advertised = |url: &&String| urls.contains(&canonical(url));
    let remedy = if advertised.iter().all(is_advertised) {
        REACH_PEER_PORT.to_owned()
    } else {
        format!("the standby's members advertise {option}")
    };
    let failure = if unreachable.is_empty() {
        test(standby, port).await?
    } else {
        Some(joined(&unreachable))
    };
    if let Some(failure) = failure {
        let found = message!["writes would fall back to the client API: ", failure];
        report.warning(WHAT, found, Some(remedy.into()));
    } else if urls.iter().unique().count() < advertised.len() {
        let found = "available only while a member in --standby-peer-urls is the leader";
        report.warning(WHAT, found, Some(remedy.into()));
    } else {
        report.ok(WHAT, "the standby's leader accepts ordered writes on its peer port");
        return Ok(true);
    }
    Ok(false)
}

/// Sends test proposals, and returns the reason if they fail.
async fn test(standby: &ClusterConfig, port: &PeerPort) -> Result<Option<Message>, Fatal> {
    standby.open().test_ordered_writes().await?;
    Ok(port.status().fallback)
}
