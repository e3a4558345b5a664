//! Reads from an old primary: whether a cluster has its data, and how its leases stand. The cluster
//! id proves nothing: an emptied cluster gets its old id again, and a restored one may get another.

use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId};
use etcd_syncer_model::ledger::HistorySample;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::history::SharedPast;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::DigestKey;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::key_meta;
use etcd_syncer_replica::standby::Standby;
use etcd_syncer_replica::standby::shared::stream_names;
use etcd_syncer_roles::{Contents, End, Roles, Survey};
use tokio::time::Instant;

use super::lease_renewal_inference::Observation;
use super::primary_status::Status;

/// What a cluster at the old primary's endpoints is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// The old primary, or a cluster that was restored from its backup.
    OldPrimary,
    /// A standby of the new primary, or a cluster that has replaced the new primary since.
    Rejoined,
    /// No key was ever written to the cluster.
    Empty,
    /// The cluster may be unrelated, or the old primary without any of the sampled keys.
    Unknown,
}

/// What the new primary records about the cluster that it has replaced.
pub struct Replaced<'a> {
    /// From the old primary to the new one.
    pub survey: &'a Survey,
    pub last: &'a Checkpoint,
    pub sample: &'a HistorySample,
}

impl Replaced<'_> {
    /// Identifies the cluster that has reported `status`.
    pub async fn identify(&self, cluster: &Cluster, status: &Status) -> Result<Identity, Failure> {
        if status.revision <= 1 {
            return Ok(Identity::Empty);
        }
        if let Some(identity) = self.by_records() {
            return Ok(identity);
        }
        let has_old_id = status.cluster == self.last.primary;
        let is_old_primary = if self.survey.topology.is_pair() {
            // The name stands unless both the id and the keys are known to be others.
            has_old_id
                || self.last.primary == ClusterId::default()
                || is_old_primary(cluster, self.sample, self.last).await?
        } else {
            // A restore with a new cluster token changes the id. Another standby of the old primary
            // and a copy of the new primary have the same data, but also the records of a stream.
            is_old_primary(cluster, self.sample, self.last).await?
                && (has_old_id
                    || !self.sample.0.is_empty() && stream_names(cluster).await?.is_empty())
        };
        Ok(if is_old_primary { Identity::OldPrimary } else { Identity::Unknown })
    }

    /// `None` for a cluster without records, whose addresses may have been reused.
    fn by_records(&self) -> Option<Identity> {
        let old = self.survey.contents(End::Source);
        match self.survey.roles() {
            _ if self.survey.is_standby(End::Source) => Some(Identity::Rejoined),
            Roles::Protected(_)
            | Roles::Rejoining(_)
            | Roles::Moving(_)
            | Roles::Replaced(End::Source) => Some(Identity::Rejoined),
            // The new primary is frozen, so a later switchover has left it.
            Roles::Undecided
                if self.survey.state(End::Target).is_some_and(|new| new.is_frozen()) =>
            {
                Some(Identity::Rejoined)
            }
            Roles::Replaced(End::Target) | Roles::Presumed(_) | Roles::Undecided => {
                (old == Some(Contents::Promoted)).then_some(Identity::OldPrimary)
            }
        }
    }
}

/// Completes a sentence about the endpoint of an [unknown](Identity::Unknown) cluster.
pub const UNKNOWN_CLUSTER: &str =
    "accepts writes, and may belong to the old primary or to another cluster";

/// Reads the sample that the stream's promotion stored. Empty after a promotion by version 0.2 or
/// earlier.
pub async fn read_sample(
    new_primary: &mut impl Standby,
    stream: &str,
) -> Result<HistorySample, Failure> {
    let stored = new_primary.read(&reserved::sample_key(stream)).await?;
    Ok(stored.map_or_else(HistorySample::default, |stored| HistorySample::decode(stored.value)))
}

/// One observation for each lease; `None` for a lease that does not exist.
pub async fn observe_leases(
    cluster: &Cluster,
    leases: &[LeaseId],
) -> Result<Vec<Option<Observation>>, Failure> {
    let sent = Instant::now();
    let ttls = cluster.remaining_ttls(leases).await?;
    let received = Instant::now();
    let observations = ttls.into_iter().map(|ttl| {
        ttl.map(|ttl| Observation {
            sent,
            received,
            remaining: ttl.seconds,
            granted: ttl.granted,
            term: ttl.term,
        })
    });
    Ok(observations.collect())
}

/// True if the cluster has one of the sample's keys, or had one at the last revision that the
/// standby received. A cluster that was restored from a backup of the old primary counts too.
pub async fn is_old_primary(
    cluster: &Cluster,
    sample: &HistorySample,
    last: &Checkpoint,
) -> Result<bool, Failure> {
    if sample.0.is_empty() {
        return Ok(cluster.try_status().await?.revision.0 > 1);
    }
    let digests = DigestKey::new(&last.ledger.digest_key);
    let mut search = SharedPast::default();
    for revision in [0, last.revision.0] {
        for (key, sampled) in sample.keys() {
            let options = GetOptions::new().with_revision(revision);
            let found = match cluster.get_large(key, options).await {
                Ok(found) => found,
                // An emptied cluster has no users that could be denied.
                Err(failure) if failure.is_permission_denied() => return Ok(true),
                // The revision is compacted, or in the future.
                Err(Failure::AlreadyDone(_) | Failure::Refused(_)) if revision > 0 => break,
                Err(failure) => return Err(failure),
            };
            let found = found.kvs().first().map(|found| key_meta(found, &digests));
            if found.is_some_and(|found| search.is_shown_by(&sampled, &found)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
