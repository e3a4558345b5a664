//! Determines which cluster responds at the old primary's endpoints, and whether it accepts writes.
//! IO.

use tokio::sync::watch;
use tokio::time::Instant;

use super::Context;
use super::exit_condition::OldPrimaryFinding;
use crate::client::{Cluster, Failure};
use crate::command::freeze_alarms::nospace_lifts_corrupt;
use crate::command::primary_status::{Patience, PrimaryMembers, PrimaryStatus, Status};
use crate::config::ClusterConfig;
use crate::etcd::auth_session::AuthSession;
use crate::ledger::HistorySample;
use crate::ledger::checkpoint::StreamRecord;
use crate::pipeline::reserved;
use crate::standby::shared::stream_names;
use crate::status::Writability;

pub(super) struct OldPrimaryMembers {
    members: PrimaryMembers,
    session: AuthSession,
    /// Set while the old primary is frozen or writable.
    serving: watch::Sender<Option<ServingMember>>,
}

struct ServingMember {
    endpoint: String,
    revision: i64,
}

pub(super) struct Examination {
    pub(super) finding: OldPrimaryFinding,
    pub(super) writability: Writability,
    /// Why the old primary is unreachable or unverifiable.
    pub(super) detail: Option<String>,
}

impl OldPrimaryMembers {
    pub(super) fn new(primary: &ClusterConfig) -> Self {
        Self {
            members: PrimaryMembers::new(Some(primary), &PrimaryStatus::default()),
            session: primary.session.clone(),
            serving: watch::Sender::new(None),
        }
    }

    /// A member that had a quorum at the last examination.
    pub(super) fn serving(&self) -> Option<&Cluster> {
        self.members
            .client(&self.serving.borrow().as_ref()?.endpoint)
    }

    pub(super) fn revision(&self) -> Option<i64> {
        Some(self.serving.borrow().as_ref()?.revision)
    }

    pub(super) async fn examine(
        &self,
        context: &Context<'_>,
        sample: &HistorySample,
    ) -> Examination {
        let primary = self.members.poll(Patience::POLL, context.new_id).await;
        let serving = primary.serving();
        let client = serving.and_then(|(endpoint, _)| self.members.client(endpoint));
        let Some(((endpoint, status), client)) = serving.zip(client) else {
            self.serving.send_replace(None);
            // A simple token contains a raft index. A restored cluster blocks every request with
            // that token until it has reached the index.
            self.session.clear_token();
            return Examination::without_status(&primary);
        };
        let found = match primary.writability() == Writability::FROZEN {
            true => Ok(Examination::of_frozen(status)),
            false => Box::pin(identify(context, client, status, sample)).await,
        };
        let found = found.unwrap_or_else(|why| Examination::unverifiable(why.reason().to_owned()));
        self.serving
            .send_replace(found.writability.is_known().then(|| ServingMember {
                endpoint: endpoint.to_owned(),
                revision: status.revision,
            }));
        found
    }
}

impl Examination {
    const WRITABLE: Self = Self {
        finding: OldPrimaryFinding::Writable,
        writability: Writability::Writable,
        detail: None,
    };

    fn reused() -> Self {
        Self {
            finding: OldPrimaryFinding::Reused,
            writability: Writability::default(),
            detail: None,
        }
    }

    fn of_frozen(status: &Status) -> Self {
        let can_thaw = nospace_lifts_corrupt(&status.version);
        Self {
            finding: OldPrimaryFinding::Frozen { can_thaw },
            writability: Writability::FROZEN,
            detail: None,
        }
    }

    fn unverifiable(why: String) -> Self {
        Self {
            finding: OldPrimaryFinding::Unverifiable,
            writability: Writability::UNVERIFIABLE,
            detail: Some(why),
        }
    }

    fn without_status(primary: &PrimaryStatus) -> Self {
        if primary.writability() == Writability::UNVERIFIABLE {
            return Self::unverifiable(primary.problems());
        }
        let since = Instant::now();
        Self {
            finding: OldPrimaryFinding::Unreachable { since },
            writability: primary.writability(),
            detail: Some(primary.problems()),
        }
    }
}

/// Decides what a cluster that accepts writes is.
async fn identify(
    context: &Context<'_>,
    cluster: &Cluster,
    status: &Status,
    sample: &HistorySample,
) -> Result<Examination, Failure> {
    if has_rejoined(context, cluster).await? {
        return Ok(Examination::reused());
    }
    let has_old_data = cluster.is_old_primary(sample, context.last).await?;
    if status.cluster == context.last.primary {
        return Ok(if has_old_data {
            Examination::WRITABLE
        } else {
            Examination::reused()
        });
    }
    // A restore with a new cluster token changes the id. Another standby of the old primary and a
    // copy of the new primary have the same data, but also the records of a stream.
    if has_old_data && !sample.0.is_empty() && stream_names(cluster).await?.is_empty() {
        return Ok(Examination::WRITABLE);
    }
    Ok(Examination::unverifiable(format!(
        "{} belongs to another cluster, {}, which accepts writes",
        cluster.endpoint(),
        status.cluster
    )))
}

/// True if the cluster is a standby of the new primary, or has replaced it since.
async fn has_rejoined(context: &Context<'_>, cluster: &Cluster) -> Result<bool, Failure> {
    let stored = match cluster
        .read(&reserved::checkpoint_key(context.stream))
        .await
    {
        // A user without this permission cannot freeze the cluster either.
        Err(failure) if failure.is_permission_denied() => None,
        stored => stored?,
    };
    let record = stored.and_then(|stored| StreamRecord::decode(&stored.value).ok());
    Ok(
        match record.filter(|record| record.checkpoint().primary == context.new_id) {
            Some(StreamRecord::Following(_)) => true,
            Some(StreamRecord::Promoted(promotion)) => promotion.is_later_than(context.last),
            None => false,
        },
    )
}
