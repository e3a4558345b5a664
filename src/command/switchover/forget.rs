//! Implements `promote --forget`: removes etcd-syncer's keys and user from a promoted cluster.

use etcd_client::{Compare, CompareOp, DeleteOptions, Txn, TxnOp, TxnOpResponse};

use super::clusters::Clusters;
use super::step_timings::{FinishedStep, Steps};
use crate::client::{Cluster, Role};
use crate::etcd::plural::pluralize;
use crate::exit::{Cause, Fatal};
use crate::pipeline::plan::auth::{AuthCall, ROOT};
use crate::pipeline::reserved;
use crate::pipeline::resolve::User;
use crate::replica::{Promoting, is_replaceable, promoted_user};
use crate::standby::{Auth as _, EtcdStandby, Guard};
use crate::text::{Command, Escape as _, Side, message};

/// Removes the stream's records and etcd-syncer's user. Without the records, `switch --back` can no
/// longer make the old primary a standby by writing only the differences.
pub async fn forget(clusters: &Clusters, mut show: impl FnMut(&FinishedStep)) -> Result<(), Fatal> {
    let mut steps = Steps::new(&mut show);
    let (client, mut standby, _) = clusters.connect_standby().await?;
    let (record, guard) = clusters.promotion(&mut standby).await?.unzip();
    if record.as_ref().is_some_and(|record| !record.is_open()) {
        let message = message![
            "the promotion is not finished; hint: run ",
            Command::syncer("promote"),
            " again, or roll back with --abort"
        ];
        return Err(Fatal::new(Cause::Failed, message));
    }
    let recorded = record.map(|record| record.user);
    let recorded = recorded.filter(|user| !user.is_empty());
    let user = recorded.or_else(|| clusters.user().map(promoted_user));
    let login = client
        .session
        .credentials()
        .map(|credentials| &credentials.name);
    let is_login = login == user.as_ref();
    // A user that deletes itself can send no further requests, so in that case it is deleted last.
    if !is_login {
        remove_user(&mut standby, user.as_deref(), &mut steps).await?;
    }
    let cluster = client
        .connect(Role::STANDBY.with_name("promoted cluster"))
        .await?;
    let count = delete_records(clusters, &cluster, guard).await?;
    steps.progress(
        "metadata-deleted",
        format!(
            "deleted {} of replication metadata",
            pluralize(count, "key")
        ),
    );
    if is_login {
        remove_user(&mut standby, user.as_deref(), &mut steps).await?;
    }
    Ok(())
}

/// Fails if etcd-syncer's user may be the only one with role root that can log in.
pub async fn check_forget(clusters: &Clusters) -> Result<(), Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let promotion = clusters.promotion(&mut standby).await?;
    let Some(open) = promotion.filter(|(record, _)| record.is_open() && !clusters.force) else {
        return Ok(());
    };
    if open.0.user.is_empty() {
        return Ok(());
    }
    // Resuming a finished promotion only reads.
    let resuming = Promoting::resume(standby, &clusters.stream, open, fastrand::u64(1..));
    let promoted = Box::pin(resuming).await?;
    let mut admins = promoted.state().auth().users().iter();
    let locked_out = promoted.not_carried();
    let can_log_in = |(name, user): (&String, &User)| {
        let is_ours = *name == clusters.standby.user;
        user.roles.iter().any(|role| role == ROOT) && !locked_out.contains(name) && !is_ours
    };
    if !locked_out.contains(ROOT) || admins.any(can_log_in) {
        return Ok(());
    }
    let login = &clusters.standby.user;
    let change = Command::etcdctl(Side::Standby, "user passwd root");
    let message = message![
        "the password of user root was not replicated, and --forget removes the only other user \
         with role root; hint: first run ",
        clusters
            .standby
            .connection_flags
            .connect_as(Some(login), change),
        ", then run this command again with --force"
    ];
    Err(Fatal::new(Cause::Failed, message))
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
    let all = DeleteOptions::new().with_prefix();
    let delete = Txn::new()
        .when([Compare::mod_revision(
            checkpoint.as_ref(),
            CompareOp::Equal,
            written,
        )])
        .and_then([TxnOp::delete(
            reserved::stream_prefix(&clusters.stream),
            Some(all),
        )]);
    let response = cluster.txn(&delete).await;
    let response = response
        .map_err(|failure| cluster.fatal("delete the replication metadata from", &failure))?;
    if !response.succeeded() {
        let message = format!(
            "stream {:?} is not promoted: this cluster is still a standby",
            clusters.stream
        );
        return Err(Fatal::new(Cause::Failed, message));
    }
    let deleted = response
        .op_responses()
        .into_iter()
        .map(|response| match response {
            TxnOpResponse::Delete(response) => response.deleted(),
            TxnOpResponse::Get(_) | TxnOpResponse::Put(_) | TxnOpResponse::Txn(_) => 0,
        });
    Ok(deleted.sum())
}

async fn remove_user(
    standby: &mut EtcdStandby,
    name: Option<&str>,
    steps: &mut Steps<'_>,
) -> Result<(), Fatal> {
    let Some(name) = name else {
        return Ok(());
    };
    if !is_replaceable(standby, name).await? {
        return Ok(());
    }
    let remove = AuthCall::DeleteUser {
        name: name.to_owned(),
    };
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
