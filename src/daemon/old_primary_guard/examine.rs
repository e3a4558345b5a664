//! Determines which cluster responds at the old primary's endpoints, and whether it accepts writes.
//! IO.

use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::old_primary::identity_and_leases::{Identity, Replaced, UNKNOWN_CLUSTER};
use etcd_syncer_command::old_primary::primary_status::{
    Patience, PrimaryMembers, PrimaryStatus, ReportedStatus, Status,
};
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::HistorySample;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_roles::Survey;
use etcd_syncer_status::Writability;
use tokio::sync::watch;

use super::GuardContext;
use super::duties::OldPrimaryFinding;

pub(super) struct OldPrimaryMembers {
    members: PrimaryMembers,
    session: AuthSession,
    /// Reads the old primary as the source, and the new primary as the target.
    pub(super) surveyor: Surveyor,
    /// Set while a cluster that may be the old primary has a quorum.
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
    pub(super) detail: Option<Message>,
}

impl OldPrimaryMembers {
    pub(super) fn new(primary: &ClusterConfig, surveyor: Surveyor) -> Self {
        Self {
            surveyor,
            members: PrimaryMembers::new(Some(primary), &PrimaryStatus::default()),
            session: primary.session.clone(),
            serving: watch::Sender::new(None),
        }
    }

    /// A member that had a quorum at the last examination.
    pub(super) fn serving(&self) -> Option<&Cluster> {
        self.members.client(&self.serving.borrow().as_ref()?.endpoint)
    }

    pub(super) fn revision(&self) -> Option<i64> {
        Some(self.serving.borrow().as_ref()?.revision)
    }

    /// `None` if the old primary accepts writes because it `is_rejoining`.
    pub(super) async fn examine(
        &self,
        context: &GuardContext<'_>,
        sample: &HistorySample,
        is_rejoining: impl Future<Output = bool>,
    ) -> Option<Examination> {
        let primary = self.members.poll(Patience::POLL, context.new_id).await;
        let serving = primary.serving();
        let client = serving.and_then(|member| self.members.client(member.endpoint));
        let Some((ReportedStatus { endpoint, status }, client)) = serving.zip(client) else {
            self.serving.send_replace(None);
            // A simple token contains a raft index. A restored cluster blocks every request with
            // that token until it has reached the index.
            self.session.forget_login();
            return Some(Examination::without_status(&primary));
        };
        let mut is_excused = false;
        let found = if primary.writability() == Writability::FROZEN {
            Ok(Examination::FROZEN)
        } else {
            // A rejoin ends its signal after it has written the records, so they are read last.
            is_excused = is_rejoining.await;
            identify(context, &self.surveyor.read().await, client, status, sample).await
        };
        let found = found.unwrap_or_else(|why| Examination::unverifiable(why.detail()));
        let may_have_clients = found.finding != OldPrimaryFinding::Reused;
        self.serving.send_replace(
            may_have_clients.then(|| ServingMember {
                endpoint: endpoint.to_owned(),
                revision: status.revision,
            }),
        );
        (!is_excused || found.finding != OldPrimaryFinding::Writable).then_some(found)
    }
}

impl Examination {
    const WRITABLE: Self = Self {
        finding: OldPrimaryFinding::Writable,
        writability: Writability::Writable,
        detail: None,
    };

    const FROZEN: Self =
        Self { finding: OldPrimaryFinding::Frozen, writability: Writability::FROZEN, detail: None };

    fn reused() -> Self {
        Self {
            finding: OldPrimaryFinding::Reused,
            writability: Writability::default(),
            detail: None,
        }
    }

    pub(super) fn unverifiable(why: Message) -> Self {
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
        Self {
            finding: OldPrimaryFinding::Unreachable,
            writability: primary.writability(),
            detail: Some(primary.problems()),
        }
    }
}

/// Decides whether a cluster that accepts writes is still the old primary.
async fn identify(
    context: &GuardContext<'_>,
    survey: &Survey,
    cluster: &Cluster,
    status: &Status,
    sample: &HistorySample,
) -> Result<Examination, Failure> {
    let replaced = Replaced { survey, last: context.last, sample };
    Ok(match replaced.identify(cluster, status).await? {
        Identity::OldPrimary => Examination::WRITABLE,
        Identity::Rejoined | Identity::Empty => Examination::reused(),
        Identity::Unknown => {
            Examination::unverifiable(message![cluster.endpoint(), " ", UNKNOWN_CLUSTER])
        }
    })
}
