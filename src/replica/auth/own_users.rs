//! Remembers whether the standby had users of its own at the first contact. Later, they could not
//! be told from those that an interrupted instance has replicated.

use bytes::Bytes;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::plan::auth::{check_own_names, names_of};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure};

use crate::standby::read_users_of;
use crate::{ReplicaOptions, promoted_user};

/// The record to write with the first checkpoint, if the standby has such users or roles.
pub(crate) async fn first_record(
    standby: &Cluster,
    options: &ReplicaOptions,
) -> Result<Option<Write>, Failure> {
    let names = match read_users_of(standby).await {
        // A login without role root cannot delete any user either.
        Err(failure) if failure.is_permission_denied() => return Ok(None),
        store => names_of(&store?.to_state()),
    };
    let logins = [options.user.clone(), promoted_user(&options.user)];
    let record = Write::put(reserved::own_users_key(&options.stream), Bytes::new());
    Ok(check_own_names(names, &logins).is_err().then_some(record))
}

pub(crate) async fn is_recorded(standby: &Cluster, stream: &str) -> Result<bool, Failure> {
    Ok(standby.read(&reserved::own_users_key(stream)).await?.is_some())
}
