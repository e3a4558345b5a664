//! Reads what a stream must know about the others in its standby before it claims that standby, and
//! prepares the records that go with its first checkpoint.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_net::client::{Cluster, Failure};

use super::auth::own_users;
use super::inspect::{StandbyRetry, contact_error};
use super::{ReplicaOptions, ReplicaStatus, StoredOptions, Tenancy, inherit};
use crate::standby::{Standby, claim_lease_id};

#[derive(Clone, Copy)]
pub(super) struct Start {
    primary: ClusterId,
    /// The standby has no checkpoint of this stream.
    is_first: bool,
    /// The stream has yet to replicate its first user, and no overwrite has been confirmed.
    spares_own_users: bool,
}

impl Start {
    pub(super) fn of(
        options: &ReplicaOptions,
        is_first: bool,
        checkpoint: &Checkpoint,
        state: &PrimaryState,
    ) -> Self {
        let is_confirmed = !options.is_configured || checkpoint.is_by_content();
        let spares_own_users = options.has_users() && !is_confirmed && !state.auth().is_used();
        Self { primary: checkpoint.primary, is_first, spares_own_users }
    }
}

#[derive(Default)]
pub(super) struct TenantSetup {
    /// `None` if the stream owns the whole standby.
    pub(super) tenancy: Option<Box<Tenancy>>,
    /// The standby has users that the primary's must not replace.
    pub(super) has_own_users: bool,
    /// An instance's options if they differ from the stored ones. For a shared stream also its
    /// mark, and its ownership record if its scope may have keys without an owner.
    pub(super) records: Vec<Write>,
}

/// Retries while the standby is unavailable. A command gets the stream's stored options.
pub(super) async fn read_tenancy(
    standby: &mut impl Standby,
    options: &mut ReplicaOptions,
    start: Start,
    status: &ReplicaStatus,
) -> Result<TenantSetup, Fatal> {
    let mut retry = StandbyRetry::default();
    let show = |error: Message| drop(status.write_error.send_replace(Some(error.into())));
    loop {
        let Some(cluster) = standby.client() else {
            return Ok(TenantSetup::default());
        };
        let wait = match read(cluster, options, start).await {
            Ok(read) => {
                status.write_error.send_replace(None);
                return Ok(read);
            }
            Err(failure) => retry.after(contact_error(failure), standby, show)?,
        };
        tokio::time::sleep(wait).await;
    }
}

async fn read(
    cluster: &Cluster,
    options: &mut ReplicaOptions,
    Start { primary, is_first, spares_own_users }: Start,
) -> Result<TenantSetup, Failure> {
    let mut setup = TenantSetup::default();
    if spares_own_users && is_first {
        // The users are an earlier process's if it has claimed the standby with a lease.
        let claim = cluster.describe_leases(&[claim_lease_id(&options.stream, primary)]).await?;
        let is_claimed = claim.iter().any(Option::is_some);
        let record = own_users::first_record(cluster, options).await?.filter(|_| !is_claimed);
        setup.has_own_users = record.is_some();
        setup.records.extend(record);
    } else if spares_own_users {
        setup.has_own_users = own_users::is_recorded(cluster, &options.stream).await?;
    }
    if options.scope.is_whole() {
        return Ok(setup);
    }
    let stored = StoredOptions::read(cluster, &options.stream).await?;
    let users = stored.selection(options, is_first);
    let own = StoredOptions { users, compaction: options.compaction };
    if options.is_configured && own != stored {
        setup.records.push(own.to_write(&options.stream));
    }
    options.users = Some(users);
    setup.tenancy = Tenancy::new(cluster, options, primary).map(Box::new);
    // The first copy would hide the latest writes of other clients.
    if is_first
        && options.has_users()
        && let Some(tenancy) = &mut setup.tenancy
    {
        tenancy.neighbours().await?;
    }
    if options.scope.is_shared() {
        setup.records.push(inherit::next_mark(cluster, &options.stream, &options.scope).await?);
    }
    if is_first && options.scope.is_shared() {
        setup.records.extend(inherit::first_record(cluster, options).await?);
    }
    Ok(setup)
}
