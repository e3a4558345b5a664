//! Prevents split brain: `promote` calls this to refuse a failover while there is evidence that the
//! primary accepts writes.

use std::time::Duration;

use tokio::time::Instant;

use crate::command::primary_status::PrimaryStatus;
use crate::command::switchover::context::clusters::Clusters;
use crate::exit::{Cause, Fatal};
use crate::replica::Signal;
use crate::standby::{EtcdStandby, Leases as _};
use crate::text::{Command, message};
use crate::tls::is_certificate_error;

const POLL_EVERY: Duration = Duration::from_millis(50);
/// Added to the signal's TTL: etcd revokes an expired lease within half a second, and a leader that
/// has lost its quorum keeps sending heartbeats for up to two election timeouts.
const MARGIN: Duration = Duration::from_secs(2);

const WRITABLE: &str = "the primary accepts writes, so clients would write to both clusters (split \
                        brain); hint: stop its members, or pass --force and lose all later writes \
                        to the primary";

/// Fails if a member accepts writes, or a running instance stays in contact with a leader.
pub(crate) async fn check_primary_is_lost(
    clusters: &Clusters,
    primary: &PrimaryStatus,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    if clusters.force {
        return Ok(());
    }
    if primary.accepts_writes() {
        return Err(Fatal::new(Cause::Failed, WRITABLE));
    }
    let mut errors = primary.members.iter().filter_map(|it| it.1.as_ref().err());
    if let Some(error) = errors.find(|it| is_certificate_error(it))
        && !primary.has_response()
    {
        let message = format!(
            "the primary is running and may accept writes (split brain), but it {error}; hint: \
             correct the certificate, stop the primary's members, or pass --force"
        );
        return Err(Fatal::new(Cause::Failed, message).with_id("primary-certificate-error"));
    }
    // A primary with a quorum that rejects writes is frozen, and its leader still sends heartbeats.
    if primary.has_quorum() || !has_leader_contact(standby, &clusters.stream).await? {
        return Ok(());
    }
    let endpoints = match primary.members.is_empty() {
        true => "",
        false => {
            ", although no member with a quorum responds at --primary-endpoints (are those URLs \
             outdated?)"
        }
    };
    let message = message![
        "the primary accepts writes: a running etcd-syncer is in contact with its \
         leader{endpoints}. Clients would write to both clusters (split brain); hint: for a \
         planned switchover, use ",
        Command::syncer("switch"),
        "; hint: for a failover, stop the primary's members, or pass --force and lose all later \
         writes to the primary"
    ];
    Err(Fatal::new(Cause::Failed, message))
}

/// True if the leader-contact signal outlives its TTL, which means that an instance renewed it.
async fn has_leader_contact(standby: &mut EtcdStandby, stream: &str) -> Result<bool, Fatal> {
    let (started, lease) = (Instant::now(), Signal::LeaderContact.lease(stream));
    while let Some(Some(signal)) = standby.query_leases(&[lease]).await?.pop() {
        if started.elapsed() > Duration::from_secs(signal.ttl.unsigned_abs()) + MARGIN {
            return Ok(true);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(false)
}
