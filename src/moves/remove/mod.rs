//! Implements `etcd-syncer remove`: deletes the learner, and etcd-syncer's keys and users in the
//! cluster that has the clients. The other cluster keeps its data, and its freeze.

mod risks;
mod users;

use etcd_client::{Compare, CompareOp, DeleteOptions, GetOptions, Txn, TxnOp};
use etcd_syncer_attach::{DetachOptions, FoundLearner};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Escape as _, Message, message};
use etcd_syncer_command::stream::standby_login::StandbyConnection;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_model::pipeline::plan::auth::Owners;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::standby::shared::stream_names;
use etcd_syncer_replica::standby::{EtcdStandby, Guard};
use etcd_syncer_replica::{
    LeaseSignal, StoredRecord, mark_streams_of_former_primary, update_owners,
};

use crate::context::clusters::Clusters;
use crate::context::streams::{Streams, Wanted, list_of_streams, with_stream_name};

/// A removal that has passed its checks, and has changed nothing yet. The cluster that remains is
/// the "standby" of its `Clusters`, as after a move.
pub(crate) struct Removal {
    pub(crate) plan: Plan,
    connection: StandbyConnection,
    streams: Vec<RemovedStream>,
    /// The cluster that has the plan's learner.
    learner_cluster: Option<DetachOptions>,
    /// False if other streams have records in the cluster.
    is_last: bool,
}

#[derive(Debug, Default, serde::Serialize)]
pub(crate) struct Plan {
    pub(crate) learner: Option<FoundLearner>,
    /// The number of keys to delete.
    pub(crate) keys: i64,
    pub(crate) users: Vec<String>,
    pub(crate) warnings: Vec<Message>,
    /// False if the other cluster still serves keys that were never replicated.
    #[serde(skip)]
    pub(crate) retires_other: bool,
}

struct RemovedStream {
    clusters: Clusters,
    /// `None` in an original primary, and after an interrupted removal.
    promotion: Option<StoredRecord<Promotion>>,
}

impl Plan {
    pub(crate) fn is_empty(&self) -> bool {
        self.learner.is_none() && self.keys == 0 && self.users.is_empty()
    }
}

impl Removal {
    /// Plans the removal of the stream in `base`, or of every stream from etcd. `None` if the
    /// cluster no longer has the user that a removal deletes last.
    pub(crate) async fn check(
        base: &Clusters,
        is_all: bool,
        learner_url: Option<&str>,
    ) -> Result<Option<Self>, Fatal> {
        let connection = match base.connect_standby().await {
            Ok(connection) => connection,
            Err(Failure::Refused(_)) if users::is_login_deleted(&base.standby).await => {
                return Ok(None);
            }
            Err(refusal @ Failure::Refused(_)) => {
                let hint = "if an earlier `remove` has succeeded, it has deleted this login";
                return Err(Fatal::from(refusal).with_hint(hint));
            }
            Err(failure) => return Err(failure.into()),
        };
        let mut removal = Self {
            plan: Plan::default(),
            connection,
            streams: Vec::new(),
            learner_cluster: None,
            is_last: false,
        };
        if let Some(url) = learner_url {
            removal.find_learner(base, url).await?;
        }
        removal.find_records(base, is_all).await?;
        if !removal.plan.is_empty() {
            let warnings = risks::check(base, &removal).await?;
            removal.plan.warnings.extend(warnings);
        }
        Ok(Some(removal))
    }

    async fn find_records(&mut self, base: &Clusters, is_all: bool) -> Result<(), Fatal> {
        let standby = &mut self.connection.standby;
        let mut others = stream_names(standby.cluster()).await?;
        // Without any stream, an interrupted command may still have left the users.
        let selected = if is_all && !others.is_empty() {
            Streams::select(base, Wanted::All).await?.selected
        } else {
            vec![base.clone()]
        };
        for clusters in selected {
            others.retain(|name| *name != clusters.stream);
            let prefix = reserved::stream_prefix(&clusters.stream);
            let counted = GetOptions::new().with_prefix().with_count_only();
            self.plan.keys += standby.cluster().get(prefix.as_bytes(), counted).await?.count();
            let promotion = finished_promotion(&clusters, standby).await?;
            self.streams.push(RemovedStream { clusters, promotion });
        }
        let mut is_whole_cluster = base.standby.topology().is_pair();
        self.plan.retires_other = is_whole_cluster;
        for stored in self.streams.iter().flat_map(|stream| &stream.promotion) {
            let last = &stored.record.checkpoint;
            is_whole_cluster |= last.checked_scope()?.is_whole();
            self.plan.retires_other |= last.scope.has_all_keys();
        }
        self.is_last = others.is_empty();
        if self.is_last {
            let own_learner = self.plan.learner.as_ref().map(|learner| learner.member);
            let members = standby.cluster().member_list().await?;
            let mut learners = members.iter().filter(|member| member.is_learner);
            let is_alone = is_whole_cluster && learners.all(|other| Some(other.id) == own_learner);
            let found = users::find(base, standby.cluster(), is_alone).await?;
            self.plan.users = found.own;
            self.plan.warnings.extend(found.warnings);
        } else if base.standby.session.has_user() {
            let others = list_of_streams(&others);
            self.plan.warnings.push(message!["etcd-syncer's user is kept for {others}"]);
        }
        Ok(())
    }

    /// The learner is in the old primary after a move, and otherwise in the remaining cluster.
    async fn find_learner(&mut self, base: &Clusters, url: &str) -> Result<(), Fatal> {
        let in_cluster = |cluster: &ClusterConfig| DetachOptions {
            primary: cluster.clone(),
            member: None,
            url: Some(url.to_owned()),
        };
        let is_own = |learner: &FoundLearner| learner.is_certain;
        let mut options = in_cluster(&self.connection.config);
        let mut learner = options.find().await?.filter(is_own);
        if let Some(other) = base.primary.as_ref().filter(|_| learner.is_none()) {
            options = in_cluster(other);
            match options.find().await {
                Ok(found) => learner = found.filter(is_own),
                Err(error) => self.plan.warnings.push(message![
                    "the other cluster may still have the learner: ",
                    error.message.cause()
                ]),
            }
        }
        self.learner_cluster = learner.is_some().then_some(options);
        self.plan.learner = learner;
        Ok(())
    }

    /// For an empty plan: an instance may still guard the old primary, if a client has deleted the
    /// records.
    pub(crate) async fn announce(&mut self) -> Result<(), Fatal> {
        for stream in &self.streams {
            stream.announce(&mut self.connection.standby).await?;
        }
        Ok(())
    }

    /// Deletes the users last, so that an interrupted removal can log in again.
    pub(crate) async fn execute(&mut self) -> Result<(), Fatal> {
        if let Some((cluster, learner)) =
            self.learner_cluster.as_ref().zip(self.plan.learner.as_ref())
        {
            cluster.remove(learner).await?;
        }
        let StandbyConnection { config, standby, .. } = &mut self.connection;
        for stream in &self.streams {
            stream.delete_records(standby).await?;
        }
        if self.is_last {
            update_owners(standby.cluster(), |owners| *owners = Owners::default()).await?;
        }
        users::delete(standby, &self.plan.users, config.session.user()).await
    }
}

impl RemovedStream {
    /// A running instance would otherwise take the missing records for an accident.
    async fn announce(&self, standby: &mut EtcdStandby) -> Result<(), Fatal> {
        match LeaseSignal::Removing.raise(standby, &self.clusters.stream).await {
            // A full cluster grants no lease, but still deletes keys.
            Ok(()) | Err(Failure::NoSpace(_)) => Ok(()),
            Err(failure) => Err(failure.into()),
        }
    }

    async fn delete_records(&self, standby: &mut EtcdStandby) -> Result<(), Fatal> {
        let stream = &self.clusters.stream;
        if let Some(StoredRecord { record, .. }) = &self.promotion {
            let primary = record.checkpoint.primary;
            mark_streams_of_former_primary(standby, stream, &record.checkpoint).await?;
            update_owners(standby.cluster(), |owners| owners.release(primary, stream)).await?;
        }
        self.announce(standby).await?;
        // A missing key has mod revision 0.
        let written = match self.promotion.as_ref().map(|stored| stored.guard) {
            Some(Guard::WrittenAt(revision)) => revision,
            Some(_) | None => 0,
        };
        let checkpoint = reserved::checkpoint_key(stream);
        let all = DeleteOptions::new().with_prefix();
        let delete = Txn::new()
            .when([Compare::mod_revision(checkpoint.as_ref(), CompareOp::Equal, written)])
            .and_then([TxnOp::delete(reserved::stream_prefix(stream), Some(all))]);
        let cluster = standby.cluster();
        let response = cluster
            .txn(&delete)
            .await
            .map_err(|failure| cluster.fatal("delete the replication metadata from", &failure))?;
        if response.succeeded() {
            return Ok(());
        }
        Err(fatal![
            Cause::Failed,
            format!("the records of stream {} have changed since the checks", stream.in_quotes()),
            hint = "run this command again"
        ])
    }
}

/// The stream's promotion, or `None` if the cluster has no record of the stream.
async fn finished_promotion(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<Option<StoredRecord<Promotion>>, Fatal> {
    let Some(stored) = clusters.stored_record(standby).await? else {
        return Ok(None);
    };
    let Some(promotion) = stored.promotion() else {
        let stream = clusters.stream.in_quotes();
        return Err(fatal![
            Cause::Failed,
            "stream {stream} is not promoted: this cluster is still a standby",
            hint = "to give up the standby, stop etcd-syncer, and remove any learner with ",
            Command::syncer("detach"),
            hint = "if others use this cluster, cancel the move as multiple-streams.md describes"
        ]);
    };
    if promotion.record.is_open() {
        return Ok(Some(promotion));
    }
    Err(with_stream_name(
        clusters,
        fatal![
            Cause::Failed,
            "the promotion is not finished",
            hint = "run ",
            Command::syncer("promote"),
            " again, or roll back with --abort"
        ],
    ))
}
