//! Implements `promote --forget`: removes etcd-syncer's keys and user from a promoted cluster.

use std::collections::BTreeSet;

use etcd_client::{Compare, CompareOp, DeleteOptions, Txn, TxnOp, TxnOpResponse};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, Side};
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_command::stream::standby_login::StandbyConnection;
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, Owners, ROOT};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::User;
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_replica::standby::shared::stream_names;
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, Guard};
use etcd_syncer_replica::{
    LeaseSignal, LedgerParts, Promoting, StoredRecord, is_replaceable,
    mark_streams_of_former_primary, promoted_user, read_guard_policy, state_at, update_owners,
};
use etcd_syncer_roles::{End, Roles};
use itertools::Itertools as _;

use super::context::clusters::Clusters;
use super::context::streams::{Streams, Wanted, list_of_streams, with_stream_name};
use super::preflight::remaining_clients::{find_renewals, leases_in_scope};
use super::report::step_timings::{FinishedStep, StepLog};

/// The streams to forget: that of `--stream`, or with `is_all` every stream from etcd.
async fn selected(base: &Clusters, is_all: bool) -> Result<Vec<Clusters>, Fatal> {
    // Without any stream, an interrupted command may still have left the user.
    if !is_all || stream_names(base.standby().await?.cluster()).await?.is_empty() {
        return Ok(vec![base.clone()]);
    }
    Ok(Streams::select(base, Wanted::All).await?.selected)
}

/// Removes the streams' records, and etcd-syncer's user once no stream is left. Without the
/// records, `rejoin` can no longer reuse the old primary by writing only the differences.
pub async fn forget(
    base: &Clusters,
    is_all: bool,
    mut show: impl FnMut(&FinishedStep),
) -> Result<(), Fatal> {
    let mut steps = StepLog::new(&mut show);
    let StandbyConnection { config, mut standby, .. } = base.connect_standby().await?;
    let cluster = config.connect(Role::STANDBY.with_name("promoted cluster")).await?;
    let mut users = BTreeSet::from_iter(base.user().map(promoted_user));
    let mut count = 0;
    for clusters in selected(base, is_all).await? {
        let stored = finished_promotion(&clusters, &mut standby).await?;
        if let Some(StoredRecord { record, .. }) = &stored {
            let primary = record.checkpoint.primary;
            let stream = &clusters.stream;
            mark_streams_of_former_primary(&mut standby, stream, &record.checkpoint).await?;
            update_owners(&cluster, |owners| owners.release(primary, stream)).await?;
            // The promotion has kept the stream's user if other streams still needed it.
            let is_own = !record.checkpoint.scope.mode.is_shared();
            let kept = base.user().filter(|_| is_own).map(str::to_owned);
            users.extend(Some(record.user.clone()).filter(|user| !user.is_empty()).or(kept));
        }
        let guard = stored.map(|stored| stored.guard);
        // A running instance would otherwise take the deletion for an accident.
        let signal = LeaseSignal::Forgetting.raise(&mut standby, &clusters.stream);
        match signal.await {
            // A full cluster grants no lease, but still deletes keys.
            Ok(()) | Err(Failure::NoSpace(_)) => {}
            Err(failure) => return Err(failure.into()),
        }
        count += delete_records(&clusters, &cluster, guard).await?;
    }
    let keys = pluralize(count, "key");
    steps.progress("metadata-deleted", format!("deleted {keys} of replication metadata"));
    if base.standby.topology().is_pair() {
        return Ok(());
    }
    let others = stream_names(&cluster).await?;
    if !others.is_empty() {
        let what = format!("kept etcd-syncer's user for {}", list_of_streams(&others));
        if base.user().is_some() {
            steps.progress("user-kept", what);
        }
        return Ok(());
    }
    update_owners(&cluster, |owners| *owners = Owners::default()).await?;
    // A user that deletes itself can send no further requests, so it is deleted last.
    let login = config.session.credentials().map(|login| &login.name);
    for user in users.iter().sorted_by_key(|user| Some(*user) == login) {
        remove_user(&mut standby, user, &mut steps).await?;
    }
    Ok(())
}

/// The stream's promotion, or `None` if the standby has no record of the stream.
async fn finished_promotion(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<Option<StoredRecord<Promotion>>, Fatal> {
    let Some(stored) = clusters.stored_record(standby).await? else {
        return Ok(None);
    };
    let promotion = stored.promotion().ok_or_else(|| not_promoted(clusters))?;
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

fn not_promoted(clusters: &Clusters) -> Fatal {
    let stream = &clusters.stream;
    fatal![Cause::Failed, "stream {stream:?} is not promoted: this cluster is still a standby"]
}

/// Fails if one of the streams must not be forgotten.
pub async fn check_forget(base: &Clusters, is_all: bool) -> Result<(), Fatal> {
    if base.standby.topology().is_pair() {
        let survey = base.surveyor().read().await;
        let is_primary = match survey.roles() {
            Roles::Protected(primary) | Roles::Replaced(primary) => primary == End::Target,
            Roles::Presumed(primary) => primary == End::Target && base.force,
            Roles::Undecided => survey.serves_alone(End::Target),
            Roles::Rejoining(_) | Roles::Moving(_) => false,
        };
        let hint = "if a site is permanently lost, pass --force";
        survey.require(is_primary, "remove the records").map_err(|error| error.with_hint(hint))?;
    }
    for clusters in selected(base, is_all).await? {
        check_root_login(&clusters).await?;
        check_no_clients_remain(&clusters).await?;
    }
    Ok(())
}

/// Fails while the guard, which ends with the records, protects a client's lock.
async fn check_no_clients_remain(clusters: &Clusters) -> Result<(), Fatal> {
    let StandbyConnection { mut standby, cluster: new_primary, .. } =
        clusters.connect_standby().await?;
    let Some(promotion) = finished_promotion(clusters, &mut standby).await? else {
        return Ok(());
    };
    if clusters.force || read_guard_policy(&mut standby, &clusters.stream).await?.is_none() {
        return Ok(());
    }
    let mut primary = PrimaryStatus::query(clusters.primary.as_ref()).await;
    primary.disregard_new_primary(new_primary);
    let Some(member) = primary.serving() else {
        return Ok(());
    };
    let last = &promotion.record.checkpoint;
    let state = state_at(&mut standby, &clusters.stream, last, LedgerParts::Everything).await?;
    let leases = leases_in_scope(&state, &last.checked_scope()?);
    let old = clusters.connect_primary().await?.member(member.endpoint);
    let Some(renewals) = find_renewals(&old, &leases).await? else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        "{renewals}",
        hint = "move those clients, or stop the old primary's members",
        hint = "with --force, their locks can get two owners"
    ]
    .with_id("clients-left-behind"))
}

/// Fails if etcd-syncer's user may be the only one with role root that can log in.
async fn check_root_login(clusters: &Clusters) -> Result<(), Fatal> {
    let mut standby = clusters.standby().await?;
    let promotion = finished_promotion(clusters, &mut standby).await?;
    let Some(open) = promotion.filter(|_| !clusters.force && clusters.user().is_some()) else {
        return Ok(());
    };
    if !is_replaceable(&mut standby, &clusters.standby.user).await? {
        return Ok(());
    }
    // Resuming a finished promotion only reads.
    let promoted = Promoting::resume(standby, &clusters.stream, open, fastrand::u64(1..)).await?;
    let mut admins = promoted.state().auth().users().iter();
    let locked_out = promoted.unreplicated_passwords();
    let can_log_in = |(name, user): (&String, &User)| {
        let is_own = *name == clusters.standby.user;
        user.roles.iter().any(|role| role == ROOT) && !locked_out.contains(name) && !is_own
    };
    if !locked_out.contains(ROOT) || admins.any(can_log_in) {
        return Ok(());
    }
    let login = &clusters.standby.user;
    let change = Command::etcdctl(Side::Standby, "user passwd root");
    Err(fatal![
        Cause::Failed,
        "the password of user root was not replicated, and --forget removes the only other user \
         with role root",
        hint = "first run ",
        clusters.standby.connection_flags.connect_as(Some(login), change),
        ", then run this command again with --force"
    ])
}

/// A site keeps its name and the time of its choice, so that no older backup can pass for later.
fn deletions(clusters: &Clusters) -> Vec<TxnOp> {
    let stream = &clusters.stream;
    let all = reserved::stream_prefix(stream);
    let mut start = all.clone().into_bytes();
    let mut deletions = Vec::new();
    if clusters.standby.topology().is_pair() {
        for kept in [reserved::open_key(stream), reserved::site_key(stream)] {
            deletions.push(TxnOp::delete(start, Some(DeleteOptions::new().with_range(&*kept))));
            start = [&kept[..], b"\0"].concat();
        }
    }
    let end = format!("{}0", all.trim_end_matches('/'));
    deletions.push(TxnOp::delete(start, Some(DeleteOptions::new().with_range(end))));
    deletions
}

async fn delete_records(
    clusters: &Clusters,
    cluster: &Cluster,
    promotion: Option<Guard>,
) -> Result<i64, Fatal> {
    // A missing key has mod revision 0.
    let written = match promotion {
        Some(Guard::WrittenAt(revision)) => revision,
        Some(_) | None => 0,
    };
    let checkpoint = reserved::checkpoint_key(&clusters.stream);
    let delete = Txn::new()
        .when([Compare::mod_revision(checkpoint.as_ref(), CompareOp::Equal, written)])
        .and_then(deletions(clusters));
    let response = cluster
        .txn(&delete)
        .await
        .map_err(|failure| cluster.fatal("delete the replication metadata from", &failure))?;
    if !response.succeeded() {
        return Err(not_promoted(clusters));
    }
    let deleted = response.op_responses().into_iter().map(|response| match response {
        TxnOpResponse::Delete(response) => response.deleted(),
        TxnOpResponse::Get(_) | TxnOpResponse::Put(_) | TxnOpResponse::Txn(_) => 0,
    });
    Ok(deleted.sum())
}

async fn remove_user(
    standby: &mut EtcdStandby,
    name: &str,
    steps: &mut StepLog<'_>,
) -> Result<(), Fatal> {
    if !is_replaceable(standby, name).await?
        || !standby.users().await?.iter().any(|user| user == name)
    {
        return Ok(());
    }
    let remove = AuthCall::DeleteUser { name: name.to_owned() };
    match standby.change_auth(&[remove]).await.pop() {
        Some(Err(failure)) => Err(failure.into()),
        Some(Ok(())) | None => {
            steps.progress(
                "user-removed",
                format!("removed etcd-syncer's user {}", name.in_quotes()),
            );
            Ok(())
        }
    }
}
